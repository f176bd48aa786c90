// Tests which of the agent's states make an app unhealthy for a drain.
import { expect, test } from "bun:test";
import { err, ok } from "#agent/base/result.ts";
import { type DrainReportDeps, reportApps } from "./drain-reports.ts";

const report = (certificate: object, notReady?: string) =>
  reportApps({
    threads: { all: [{ queries: { query: async () => ok({ result: [] }) } }] },
    source: { notReadyReason: () => notReady },
    gateways: { value: { notReadyReason: "no listener" } },
    clock: { wallMs: () => 10 },
    identities: () => [{ identity: "shop", notAfterMs: 20, ...certificate }],
    workloads: () => [{ namespace: "default", name: "shop", identity: "shop", ports: [] }],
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
