// Tests which of the agent's states make an app unhealthy for a drain.
import { expect, test } from "bun:test";
import { err, ok } from "#agent/base/result.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { type DrainReportDeps, reportApps } from "./drain-reports.ts";

const report = (certificate: object, notReady?: string, more = {}) =>
  reportApps({
    threads: { all: [{ queries: { query: async () => ok({ result: [] }) } }] },
    source: { notReadyReason: () => notReady },
    gateways: { value: { notReadyReason: "no listener" } },
    clock: { wallMs: () => 10 },
    identities: () => [{ identity: "shop", notAfterMs: 20, ...certificate }],
    workloads: () => [{ namespace: "default", name: "shop", identity: "shop", ports: [] }],
    recentEdges: () => [],
    ...more,
  } as unknown as DrainReportDeps);

test.each([
  ["is revoked", { isRevoked: true }],
  ["has expired", { notAfterMs: 5 }],
])("an app is unhealthy if its certificate %s", async (text, certificate) => {
  expect(await report(certificate)).toMatchObject(
    ok([{ problem: `the mesh certificate of shop ${text}` }]),
  );
});

test("an unready agent affects its apps, but an unready gateway does not", async () => {
  expect(await report({}, "stopping")).toEqual(err("stopping"));
  expect(await report({}, "no listener")).toMatchObject(ok([{ problem: undefined }]));
});

test("an app's report counts the calls that it has served, by outcome", async () => {
  const failedResponses = [
    { status: 0, flags: "DC", count: 2 },
    { status: 403, flags: "-", count: 4 },
  ];
  const edge = sample("web", "shop", { requests: 15, failed: 1, failedResponses });
  const recentEdges = () => [edge, { ...edge, reporter: "destination" }];
  expect(await report({}, undefined, { recentEdges })).toMatchObject(
    ok([{ recentCalls: [{ succeeded: 8, faults: 3, rejected: 4 }] }]),
  );
});
