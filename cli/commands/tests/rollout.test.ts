// Tests `meshctl rollout` against a real server without agents.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-rollout-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const meshctl = (...words: string[]) => runMeshctl(words, { env });
const rollout = (name: string, namespace = "default") => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Rollout",
  metadata: { name, namespace },
  spec: { from: { host: "page.default" }, to: { host: "next.default" }, steps: [5, 50] },
});

let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.declare("web", "page", "next");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test("rollout status suggests a next step if there is no Rollout, and lists Rollouts for a wrong name", async () => {
  expect((await meshctl("rollout", "status")).out).toContain("no rollouts: apply a Rollout");
  await mesh.apply([rollout("page")]);
  const unknown = await meshctl("rollout", "status", "pages");
  expect(unknown.exitCode).toBe(1);
  expect(unknown.err).toContain("there is no Rollout pages; there are default/page");
  const steered = await meshctl("rollout", "pause", "pages");
  expect(steered.exitCode).toBe(1);
  expect(steered.err).toContain("there is no Rollout default/pages");
  expect(steered.err).toContain("meshctl rollout status");
});

test("pause, promote and abort change a Rollout's state and report it", async () => {
  const { out } = await meshctl("rollout", "status", "page");
  for (const part of [
    "default/page",
    "running",
    "5 %",
    "waits for requests: no agent has reported any",
  ])
    expect(out).toContain(part);
  const runVerb = async (verb: string) => {
    const { exitCode, out: stdout, err } = await meshctl("rollout", verb, "page");
    return `${exitCode} ${stdout}${err}`;
  };
  expect(await runVerb("pause")).toMatch(/^0 default\/page is paused: paused by \S+ at 5 %/);
  expect(await runVerb("pause")).toMatch(/^1 .*it is already paused/);
  expect(await runVerb("promote")).toMatch(/^0 default\/page is running: 50 % to next.default/);
  expect(await runVerb("abort")).toMatch(/^0 default\/page is rolled_back: aborted by \S+ at 50 %/);
  expect(await runVerb("status")).toMatch(/^3 .*rolled_back/s);
  expect(await runVerb("abort")).toMatch(/^1 .*the old version has all requests already/);
  expect(await runVerb("promote")).toMatch(/^0 default\/page is running: 5 % to next.default/);
  await runVerb("promote");
  expect(await runVerb("promote")).toMatch(
    /^0 default\/page is promoted: all requests go to next.default/,
  );
  expect(await runVerb("pause")).toMatch(/^1 .*it is promoted/);
  expect((await meshctl("get", "rollout", "page")).out).toContain("100 %, promoted");
});

test("the output of `meshctl get -o yaml` can be applied again, and changes nothing", async () => {
  const { out } = await meshctl("get", "rollout", "page", "-o", "yaml");
  const file = join(directory, "again.yaml");
  await Bun.write(file, out);
  const applied = await meshctl("apply", "-f", file);
  expect(`${applied.exitCode} ${applied.out}${applied.err}`).toMatch(/^0 .*unchanged/s);
  expect((await meshctl("rollout", "status")).out).toContain("promoted");
});

test("an abort fails while the old version is drained, and is stored", async () => {
  await mesh.join("web", "10.0.0.1", "page", "next");
  await meshctl(..."host drain web --workload default/page --skip-check --no-wait".split(" "));
  const { exitCode, err } = await meshctl("rollout", "abort", "page");
  expect(`${exitCode} ${err}`).toMatch(/^1 .*the old version has no ready endpoint/);
  expect((await meshctl("rollout", "status")).out).toMatch(
    /rolled_back +100 % .*aborted by .*the old version has no ready endpoint/,
  );
});

test("the last promotion fails while the new version is drained", async () => {
  await mesh.request("POST", "/v1/hosts/web/undrain", { workload: "default/page", isForced: true });
  await meshctl(..."host drain web --workload default/next --skip-check --no-wait".split(" "));
  for (const expected of [0, 0, 1])
    expect((await meshctl("rollout", "promote", "page")).exitCode).toBe(expected);
  expect((await meshctl("rollout", "status")).out).toMatch(
    /promoted +0 % .*the new version has no ready endpoint/,
  );
});

test("a Rollout to an undeclared subset shows that the subset gets no request", async () => {
  const spec = { from: { host: "next.default" }, to: { host: "page.default", subset: "v9" } };
  await mesh.apply([{ ...rollout("absent"), spec }]);
  expect((await meshctl("rollout", "status", "absent")).out).toMatch(
    /running +0 % .*or its subset/s,
  );
});

test("an abort names a host that has not received it", async () => {
  mesh.agent("web").socket.terminate();
  expect((await meshctl("rollout", "abort", "page")).err).toMatch(/disconnected .*: web$/);
});
