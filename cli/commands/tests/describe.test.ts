// Tests `meshctl describe` and kubectl's short names against a real config server.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { KIND_NAMES, KINDS } from "#agent/api/kinds.ts";
import { parseKind } from "#cli/commands/kinds.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { gateway, HTTP, namespace, rules, to } from "#test/support/gateway/gateway-api-yaml.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-describe-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const run = (command: string, stdin = "") => meshctl(command.split(" "), { env, stdin });
let mesh: ReportingMesh;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await run(`auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile}`);
  await mesh.declare("vm1", "web2");
  await mesh.declare("vm1", "web");
  await mesh.declare("vm2", "shop");
  await mesh.join("vm1", "10.0.0.1", "web", "web2");
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

test("describe shows a resource's spec, and only its own changes", async () => {
  const { exitCode, out } = await run("describe wl/web");
  expect(exitCode).toBe(0);
  expect(out).toMatch(/^kind +Workload \(ironmesh\.dev\/v1\)$/m);
  expect(out).toContain("\n  serviceAccount: web\n");
  expect(out).toContain("Warnings:\n  none");
  const { changes } = JSON.parse((await run("describe workload web -o json")).out);
  expect(changes).toMatchObject([{ action: "apply Workload default/web" }]);
});

test("describe shows the server's current warnings", async () => {
  expect((await run("describe workload shop")).out).toMatch(
    /Warnings:\n.*vm2, which has not joined/,
  );
});

test("describe names a working command if the resource or its name is missing", async () => {
  for (const command of ["describe wl nope", "describe wl", "describe svc nope", "delete wl"]) {
    const { exitCode, err } = await run(command);
    expect(exitCode).not.toBe(0);
    const next = /`meshctl (.*)`/.exec(err)?.[1] ?? "";
    expect(await run(next)).toMatchObject({ exitCode: 0, out: expect.stringContaining("web") });
  }
});

test("get svc lists the services, and describe svc shows one", async () => {
  const { out } = await run("get svc");
  expect(out).toMatch(/^default +web +1 /m);
  expect(out).toMatch(/^default +shop +0 /m);
  expect(JSON.parse((await run("get service/web -o json")).out)).toMatchObject([{ name: "web" }]);
  expect((await run("get svc -n other")).out).toStartWith("no services");
  expect((await run("describe svc web")).out).toMatch(/^endpoints +1$/m);
});

test("get endpoints lists each endpoint's state and reason", async () => {
  const entry = `{ apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: { name: old },
    spec: { hosts: [old.test], resolution: STATIC, ports: [{ number: 80, name: http, protocol: HTTP }],
      endpoints: [{ address: 192.0.2.10 }, { address: 192.0.2.9 }] } }`;
  expect((await run("apply -f - --now --yes", entry)).exitCode).toBe(0);
  expect((await run("get ep old.test")).out).toMatch(
    /^old.test +192.0.2.9 +- +unknown +no HealthCheck probes it\nold.test +192.0.2.10 /m,
  );
  expect(JSON.parse((await run("get endpoints/web -o json")).out)).toMatchObject([
    { service: "web.default.mesh", host: "vm1", workload: "default/web", state: "unknown" },
  ]);
  expect((await run("get endpoints shop")).out).toStartWith("no endpoints");
  expect((await run("get endpoints nope")).err).toContain("there is no such service");
});

test("get and describe show the conditions of Gateways and routes, and apply accepts that output", async () => {
  await run("apply -f -", gateway(HTTP) + rules(to("web", "absent")));
  expect((await run("get gtw")).out).toContain(
    "Accepted, Programmed=False (NoResources), ResolvedRefs",
  );
  expect((await run("get httproutes")).out).toContain(
    "Accepted, ResolvedRefs=False (BackendNotFound)",
  );
  expect((await run("describe httproute web")).out).toMatch(
    /Conditions:\n.*\n.*\n +Gateway public +ResolvedRefs +False +BackendNotFound +spec.rules\[0\].backendRefs\[1\]/,
  );
  expect((await run("describe gtw public")).out).toMatch(
    /listener http \(routes: 1\) +Accepted +True/,
  );
  const { out: yaml } = await run("get httproute web -o yaml");
  expect(yaml).toContain("status:\n  parents:");
  expect((await run("apply -f -", yaml)).out).toContain("unchanged");
  await mesh.declare("vm1", "absent");
  expect((await run("get httproutes")).out).toMatch(/Accepted, ResolvedRefs$/m);
});

test("a Namespace is applied, listed, described and deleted by its name alone", async () => {
  expect((await run("apply -f -", namespace("team", "tier: web"))).out).toMatch(
    /Namespace +team +team +created/,
  );
  expect((await run("get ns")).out).toContain("tier=web");
  expect((await run("describe ns team")).out).toMatch(/^labels +tier=web$/m);
  expect((await run("apply -f -", (await run("get ns team -o yaml")).out)).out).toContain(
    "unchanged",
  );
  expect((await run("delete ns team")).exitCode).toBe(0);
  expect((await run("get namespaces")).out).toStartWith("no resources");
});

test("every short name in the table of kinds selects its kind", () => {
  for (const kind of KIND_NAMES)
    for (const name of KINDS[kind].shortNames) expect(parseKind(name)).toBe(kind);
});

test("kubectl's names for other objects lead to a command that works", async () => {
  for (const word of ["no", "po", "deploy", "sa", "secrets", "ev", "ing"]) {
    const { exitCode, err } = await run(`get ${word}`);
    const next = /`meshctl (.*)`/.exec(err)?.[1] ?? "";
    expect([word, exitCode, (await run(next)).exitCode]).toEqual([word, 2, 0]);
  }
});

test("an operator with the role read can describe resources and hosts", async () => {
  const { url, caSha256 } = mesh.registry;
  const token = (await run("auth operator create viewer --role read")).out;
  await run(`auth login ${url} --ca-sha256 ${caSha256} --context viewer`, token);
  for (const command of ["describe wl web", "describe svc web", "host describe vm1", "host list"])
    expect(await run(`${command} --context viewer`)).toMatchObject({ exitCode: 0 });
});
