// Group tokens, host selectors and the removal of absent hosts, against a real config server.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApplyResponse, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import type { CertificateResponse } from "#agent/api/session/session.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { apiRequest, type Credentials } from "#test/support/server/config-server-client.ts";
import { GroupServer, TRUST_DOMAIN } from "#test/support/server/group-server.ts";

let directory: string;
let server: GroupServer;

beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), "ironmesh-groups-"));
  server = await GroupServer.start(directory);
  server.logIn();
});
afterEach(async () => {
  await server.close();
  rmSync(directory, { recursive: true });
});

const apply = (name: string, where: object) => {
  const services = [{ name, ports: [{ port: 80, protocol: "HTTP" }] }];
  const spec = { ...where, serviceAccount: name, process: { user: name }, services };
  const document = { apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata: { name }, spec };
  return server.operate<ApplyResponse>("POST", "/v1/apply?now=1", { documents: [document] });
};
const withRole = (role: string) => ({ hostSelector: { matchLabels: { role } } });
const statusOf = async (host: Credentials): Promise<number> =>
  (await apiRequest(server.registry, "GET", "/v1/self", undefined, { host })).status;
const warnings = async () =>
  (await server.operate<MeshStatus>("GET", "/v1/status")).body.groupWarnings;
const ONE_HOST = { group: undefined, labels: undefined };

test("an agent gets the Workload that selects its host, and labels that the host claims are ignored", async () => {
  const { own } = await server.join(await server.token(), "web-1", { labels: { role: "db" } });
  const { agent } = await server.connect("web-1", own);
  const applied = await apply("web", withRole("web")); // The old agent does not cause a rejection.
  expect(applied.status).toBe(200);
  const sent = (await agent.manifest()).bodies.join();
  expect(sent).toContain('"hosts":["web-1"]');
  expect(sent).not.toContain("hostSelector");
  expect((await apply("db", withRole("db"))).body.warnings).toMatchObject([
    { path: "spec.hostSelector", reason: expect.stringContaining("matches no host") },
  ]);
  const own2 = (await server.join(await server.token(), "web-2")).own;
  const units = (await server.connect("web-2", own2)).bodies.map((body) => JSON.parse(body));
  expect(units.flatMap((unit) => unit.resource?.spec ?? [])).toMatchObject([
    { hosts: ["web-1", "web-2"], serviceAccount: "web" },
  ]);
  // A service without hosts keeps its name and address.
  expect(units.find((unit) => unit.service?.name === "db").service.vip4).toStartWith("240.");
  const change = { labels: { role: "db" }, isDryRun: false };
  const path = "/v1/hosts/web-1/settings";
  expect((await apiRequest(server.registry, "POST", path, change, { host: own })).status).toBe(401);
});

test("a group token cannot take a name that a host has, a Workload lists or another token reserves", async () => {
  const token = await server.token();
  await server.join(await server.token({ ...ONE_HOST, host: "web-off" }), "web-off");
  await server.token({ ...ONE_HOST, host: "web-invited" });
  await apply("admin", { hosts: ["web-listed"] });
  const metadata = { name: "team", namespace: "team" };
  const spec = { hosts: ["web-delegated"], users: ["team"] };
  const documents = [{ apiVersion: "ironmesh.dev/v1", kind: "Delegation", metadata, spec }];
  await server.operate("POST", "/v1/apply?now=1", { documents });
  for (const name of ["web-off", "web-invited", "web-listed", "web-delegated"])
    expect((await server.join(token, name)).outcome).toBe("name_taken");
  expect((await server.join(token, "db-1")).outcome).toBe("token_wrong_host");
  // A server without group tokens compares name and pattern literally, and then needs a CSR for
  // that name.
  const files = new CaFiles(directory);
  const issuer = await Issuer.open(TRUST_DOMAIN, { files, nowMs: Date.now });
  const { csrPem } = await createCsr(hostIdentity(TRUST_DOMAIN, "web-*"));
  expect((await issuer.issue(csrPem, { name: "web-*", serviceAccounts: [] })).ok).toBe(false);
});

test("a group token works only from its address blocks", async () => {
  const from = (block: string) => ({ group: { name: "web", hostsMax: 3, from: [block] } });
  const outcomeFrom = async (block: string) =>
    (await server.join(await server.token(from(block)), "web-1")).outcome;
  expect(await outcomeFrom("10.0.0.0/8")).toBe("token_wrong_address");
  expect(await outcomeFrom("127.0.0.0/8")).toBe("ok");
});

test("an absent host is removed, its name is freed, and its certificates stay invalid when the name is reused", async () => {
  const token = await server.token({ removeAfterSeconds: 120 });
  const first = await server.join(token, "web-1");
  await server.connect("web-2", (await server.join(token, "web-2")).own);
  const csrs = [(await createCsr(hostIdentity(TRUST_DOMAIN, "web-1"))).csrPem];
  const renew = (host: Credentials) =>
    apiRequest<CertificateResponse>(
      server.registry,
      "POST",
      "/v1/certificates",
      { csrs },
      { host },
    );
  await server.pass(120_000);
  expect(await server.names()).toEqual(["web-1", "web-2"]);
  await server.pass(10_000);
  expect(await server.names()).toEqual(["web-2"]);
  expect(await statusOf(first.own)).toBe(401);
  const second = await server.join(token, "web-1");
  expect([await statusOf(first.own), await statusOf(second.own)]).toEqual([401, 200]);
  expect([(await renew(first.own)).status, (await renew(second.own)).status]).toEqual([401, 200]);
  const audit = await server.operate("GET", "/v1/audit");
  expect(JSON.stringify(audit.body)).toContain("remove host web-1: away for 120 s");
});

test("a certificate of another membership is denied even if it is newer, as a partitioned server would issue it", async () => {
  await server.join(await server.token(), "web-1");
  const pet = await server.join(await server.token({ ...ONE_HOST, host: "pet" }), "pet");
  const files = new CaFiles(directory);
  const issuer = await Issuer.open(TRUST_DOMAIN, { files, nowMs: () => Date.now() + 60_000 });
  const statusWith = async (name: string, group?: { readonly membership: string }) => {
    const { csrPem, keyPem: key } = await createCsr(hostIdentity(TRUST_DOMAIN, name));
    const issued = await issuer.issue(csrPem, { name, serviceAccounts: [], group });
    return statusOf({ cert: issued.ok ? issued.value.certificates.join("") : "", key });
  };
  const earlier = { membership: "0".repeat(20) };
  expect([await statusWith("web-1", earlier), await statusWith("web-1")]).toEqual([401, 401]);
  expect([await statusWith("pet", earlier), await statusOf(pet.own)]).toEqual([401, 200]);
});

test("a host that delays the body of a renewal until it is removed gets no certificate", async () => {
  const { own } = await server.join(await server.token(), "web-1");
  const body = JSON.stringify({
    csrs: [(await createCsr(`spiffe://${TRUST_DOMAIN}/ns/default/sa/web`)).csrPem],
  });
  const { url, trustBundle } = server.registry;
  const headers = { "content-length": body.length, expect: "100-continue" };
  const slow = request(`${url}/v1/certificates`, {
    method: "POST",
    agent: false,
    ca: [...trustBundle],
    ...own,
    headers,
  });
  const status = new Promise((resolve) =>
    slow.on("response", (one) => resolve(one.resume().statusCode)),
  );
  await new Promise((resolve) => slow.on("continue", resolve).flushHeaders());
  await server.operate("DELETE", "/v1/hosts/web-1");
  slow.end(body);
  expect(await status).toBe(401);
});

test("while most hosts are absent none is removed, status warns, and a new host can still join", async () => {
  const token = await server.token({ removeAfterSeconds: 60 });
  for (const name of ["web-1", "web-2", "web-3"]) await server.join(token, name);
  expect((await server.join(token, "web-4")).outcome).toBe("group_full");
  await server.pass(600_000);
  expect(await server.names()).toHaveLength(3);
  expect(await warnings()).toEqual([
    expect.stringContaining("group web is full"),
    expect.stringContaining("the removal of 3 is deferred"),
  ]);
  const other = await server.token({ group: { name: "other", hostsMax: 3 } });
  expect((await server.join(other, "web-1")).outcome).toBe("name_taken");
  expect((await server.join(token, "web-4")).outcome).toBe("ok");
  expect(await server.names()).toEqual(["web-2", "web-3", "web-4"]);
  const pruned = await server.operate("DELETE", "/v1/overdue-hosts");
  expect(pruned.body).toMatchObject({ removed: ["web-2", "web-3"] });
  expect(await warnings()).toBeUndefined();
});
