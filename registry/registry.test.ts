// Tests the whole config server over real sockets on loopback. A host joins, gets certificates,
// opens its session and receives changes.
import { afterAll, beforeAll, expect, test } from "bun:test";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SUPPORTED_KINDS } from "#agent/api/kinds.ts";
import { CSRS_PER_REQUEST_MAX } from "#agent/api/messages/host-requests.ts";
import type { ApplyResponse, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity, serverIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import {
  type CertificateResponse,
  CLONE_CLOSE_CODE,
  type JoinResponse,
  type SelfResponse,
} from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { isSignedBy } from "#agent/pki/signature.ts";
import { verifyChain } from "#agent/pki/verify-chain.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";
import { CERTIFICATES } from "./http/limits.ts";
import { type Registry, startRegistry } from "./registry.ts";

const TRUST_DOMAIN = "mesh.test";
const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-registry-"));
let registry: Registry;
let operatorToken: string;

const DRAFTS = ["operator-token.1.draft", "ca/root-private.pem.1.draft"].map((name) =>
  join(stateDir, name),
);

beforeAll(async () => {
  mkdirSync(join(stateDir, "ca"));
  for (const path of DRAFTS) writeFileSync(path, "left by a crash");
  registry = await startRegistry(
    {
      stateDir,
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN,
    },
    {
      clock: systemClock(),
      timers: systemTimers(),
      log: SILENT_LOG,
    },
  );
  operatorToken = readFileSync(registry.operatorTokenFile, "utf8").trim();
});
afterAll(async () => {
  await registry.close();
  rmSync(stateDir, { recursive: true });
});

test.each([
  ["127.0.0.1", "EADDRINUSE; another process"],
  ["192.0.2.99", "use an address of this host"],
])("a first start that cannot listen on %s creates no state", async (address, message) => {
  const listen = { address, port: registry.port };
  const config = { stateDir: join(stateDir, "new"), listen, advertise: [], trustDomain: "typo" };
  const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
  await expect(startRegistry(config, deps)).rejects.toThrow(message);
  expect(existsSync(config.stateDir)).toBe(false);
});

const operate = <T>(method: string, path: string, body?: unknown) =>
  apiRequest<T>(registry, method, path, body, { operator: operatorToken });

async function tokenFor(host: string, serviceAccounts: readonly string[]) {
  const made = await operate<{ token: string }>("POST", "/v1/tokens", {
    host,
    serviceAccounts,
    ttlSeconds: 600,
    address: "10.0.0.7",
  });
  expect(made.status).toBe(200);
  const parsed = parseJoinToken(made.body.token);
  if (!parsed.ok) throw new Error(parsed.error);
  return parsed.value;
}

async function joined(host: string, serviceAccounts: readonly string[]): Promise<Credentials> {
  const token = await tokenFor(host, serviceAccounts);
  const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, host));
  const { secret } = token;
  const response = await apiRequest<JoinResponse>(registry, "POST", "/v1/join", {
    secret,
    host,
    csr: csrPem,
    wallMs: Date.now(),
  });
  expect(response.status).toBe(200);
  return { cert: response.body.certificates.join(""), key: keyPem };
}

const workload = (name: string, host: string) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", labels: { app: name } },
  spec: {
    hosts: [host],
    serviceAccount: name,
    process: { user: name },
    services: [{ name, ports: [{ port: 80, protocol: "HTTP" }] }],
  },
});

test("keys and secrets in the state directory are readable only by its owner", () => {
  for (const path of ["operator-token", "ca/root-private.pem", "ca/intermediate.pem"]) {
    expect(statSync(join(stateDir, path)).mode & 0o777).toBe(0o600);
  }
  expect(statSync(stateDir).mode & 0o777).toBe(0o700);
});

test("the start removes copies of keys and tokens that a crash left", () => {
  expect(DRAFTS.filter((path) => existsSync(path))).toEqual([]);
});

test("a host joins, gets its workload's certificate, and receives changes as signed manifests", async () => {
  const credentials = await joined("vm-1", ["default/reviews"]);
  const identity = "spiffe://mesh.test/ns/default/sa/reviews";
  const csr = await createCsr(identity);
  const certified = await apiRequest<CertificateResponse>(
    registry,
    "POST",
    "/v1/certificates",
    { csrs: [csr.csrPem] },
    { host: credentials },
  );
  expect(certified.body.issued[0]?.identity).toBe(identity);
  const trust = { trustDomain: TRUST_DOMAIN, roots: certified.body.trust.roots };
  const chain = certified.body.issued[0]?.certificates ?? [];
  expect(await verifyChain(chain, trust, Date.now())).toEqual({ ok: true, value: identity });

  const agent = new TestAgent(registry, credentials);
  await agent.opened();
  agent.hello("vm-1");
  const first = await agent.manifest();
  expect(first.manifest.host).toBe("vm-1");
  const { epoch, version } = first.manifest;
  agent.send({ type: "ack", epoch, version });

  const applied = await operate<{ version: number }>("POST", "/v1/apply?now=1", {
    documents: [workload("reviews", "vm-1")],
  });
  expect(applied.status).toBe(200);
  const second = await agent.manifest();
  expect(second.manifest.version).toBe(applied.body.version);
  expect(second.bodies.map((body) => JSON.parse(body).is).sort()).toEqual([
    "endpoints",
    "resource",
    "service",
  ]);
  const endpoints = second.bodies.map((body) => JSON.parse(body)).find((b) => b.is === "endpoints");
  expect(endpoints.endpoints[0]).toMatchObject({ address: "10.0.0.7", host: "vm-1" });

  const { payload, signature, certificates } = second.signed;
  expect(await verifyChain(certificates, trust, Date.now())).toEqual({
    ok: true,
    value: serverIdentity(TRUST_DOMAIN),
  });
  expect(await isSignedBy(certificates[0] ?? "", payload, signature)).toBe(true);
  expect(await isSignedBy(certificates[0] ?? "", `${payload} `, signature)).toBe(false);

  agent.send({ type: "nack", epoch, version: second.manifest.version, reasons: ["no slots left"] });
  const refused = await operate<MeshStatus>("GET", "/v1/status");
  expect(refused.body.hosts.find((host) => host.name === "vm-1")).toMatchObject({
    isConnected: true,
    ackedVersion: version,
    nack: { version: second.manifest.version, reasons: ["no slots left"] },
  });
  agent.socket.close();
});

test("an up-to-date agent that reconnects receives only later changes", async () => {
  const credentials = await joined("vm-resume", ["default/a"]);
  const agent = new TestAgent(registry, credentials);
  await agent.opened();
  agent.hello("vm-resume");
  const { manifest } = await agent.manifest();
  agent.socket.close();
  const again = new TestAgent(registry, credentials);
  await again.opened();
  const { epoch, version, units } = manifest;
  again.hello("vm-resume", { epoch, version, units });
  await operate("POST", "/v1/apply?now=1", { documents: [workload("resumed", "vm-resume")] });
  const next = await again.manifest();
  expect(next.bodies).toHaveLength(3);
  expect(next.manifest.version).toBe(version + 1);
  again.socket.close();
});

// push/hub.test.ts shows on virtual time that the push does not wait.
test("each change is pushed to a connected agent as the next version", async () => {
  const agent = new TestAgent(registry, await joined("vm-fast", []));
  await agent.opened();
  agent.hello("vm-fast");
  const { manifest } = await agent.manifest();
  agent.send({ type: "ack", epoch: manifest.epoch, version: manifest.version });
  for (let i = 0; i < 10; i++) {
    const applied = operate("POST", "/v1/apply?now=1", {
      documents: [workload(`fast-${i}`, "vm-fast")],
    });
    const { manifest: next } = await agent.manifest();
    expect(next.version).toBe(manifest.version + i + 1);
    agent.send({ type: "ack", epoch: next.epoch, version: next.version });
    await applied;
  }
  agent.socket.close();
});

test("a reused token, another host's token and a wrong identity are rejected", async () => {
  const token = await tokenFor("vm-2", ["default/details"]);
  const { secret } = token;
  const other = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-1"));
  const wrong = await apiRequest(registry, "POST", "/v1/join", {
    secret,
    host: "vm-2",
    csr: other.csrPem,
    wallMs: Date.now(),
  });
  expect([wrong.status, wrong.body.error.code]).toEqual([403, "identity_not_granted"]);
  const wrongHost = await apiRequest(registry, "POST", "/v1/join", {
    secret,
    host: "vm-1",
    csr: other.csrPem,
    wallMs: Date.now(),
  });
  expect(wrongHost.body.error.code).toBe("token_wrong_host");
  const { csrPem } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-2"));
  expect(
    (
      await apiRequest(registry, "POST", "/v1/join", {
        secret,
        host: "vm-2",
        csr: csrPem,
        wallMs: Date.now(),
      })
    ).status,
  ).toBe(200);
  // The token is checked before anything is signed, so a bad token is reported even if the CSR is
  // also invalid.
  const unsigned = { secret: "x".repeat(43), host: "vm-2", csr: "no request", wallMs: Date.now() };
  const unknown = await apiRequest(registry, "POST", "/v1/join", unsigned);
  expect([unknown.status, unknown.body.error.code]).toEqual([403, "token_unknown"]);
  const { csrPem: csr } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-2"));
  const twice = await apiRequest(registry, "POST", "/v1/join", {
    secret,
    host: "vm-2",
    csr,
    wallMs: Date.now(),
  });
  expect([twice.status, twice.body.error.code]).toEqual([403, "token_used"]);
  expect(twice.body.error.hint).toContain("meshctl host token create");
});

test("a CSR is denied outside the host's grant, or without the host's own certificate", async () => {
  const host = await joined("vm-3", ["default/ratings"]);
  const requestCertificates = async (identity: string, as: { host?: Credentials }) => {
    const { csrPem } = await createCsr(identity);
    return apiRequest(registry, "POST", "/v1/certificates", { csrs: [csrPem] }, as);
  };
  for (const identity of [
    "spiffe://mesh.test/ns/default/sa/reviews",
    "spiffe://mesh.test/ns/other/sa/ratings",
    "spiffe://elsewhere/ns/default/sa/ratings",
    hostIdentity(TRUST_DOMAIN, "vm-1"),
    serverIdentity(TRUST_DOMAIN),
  ]) {
    const refused = await requestCertificates(identity, { host });
    expect([refused.status, refused.body.error.code]).toEqual([403, "identity_not_granted"]);
  }
  const granted = "spiffe://mesh.test/ns/default/sa/ratings";
  expect((await requestCertificates(granted, {})).body.error.code).toBe("not_a_host");
  const { csrPem, keyPem } = await createCsr(granted);
  const issued = await apiRequest<CertificateResponse>(
    registry,
    "POST",
    "/v1/certificates",
    { csrs: [csrPem] },
    { host },
  );
  const cert = issued.body.issued[0]?.certificates.join("") ?? "";
  const asWorkload = await requestCertificates(granted, { host: { cert, key: keyPem } });
  expect([asWorkload.status, asWorkload.body.error.code]).toEqual([401, "not_a_host"]);
});

test("a session needs a member's certificate, and cannot claim another host's name", async () => {
  const anonymous = new TestAgent(registry, { cert: "", key: "" });
  expect(await anonymous.next()).toBeUndefined();
  const agent = new TestAgent(registry, await joined("vm-4", []));
  await agent.opened();
  agent.hello("vm-1");
  expect(await agent.next()).toBeUndefined();
  expect(agent.closed).toMatchObject({ code: 4403 });
});

test("a clone of a host is denied a session while the original responds, and accepted once it is gone", async () => {
  const credentials = await joined("vm-twin", []);
  const first = new TestAgent(registry, credentials);
  await first.opened();
  first.hello("vm-twin");
  await first.manifest();
  const second = new TestAgent(registry, credentials);
  await second.opened();
  second.hello("vm-twin");
  expect(await second.next()).toBeUndefined();
  expect(second.closed?.code).toBe(CLONE_CLOSE_CODE);
  expect(first.closed).toBeUndefined();
  first.socket.terminate();
  const third = new TestAgent(registry, credentials);
  await third.opened();
  third.hello("vm-twin");
  expect((await third.manifest()).manifest.host).toBe("vm-twin");
  third.socket.close();
});

test("a host that floods certificate requests gets 429 with Retry-After, and other hosts are unaffected", async () => {
  const [greedy, other] = [await joined("vm-greedy", []), await joined("vm-modest", [])];
  const requestCertificates = (host: Credentials, csrs: readonly string[]) =>
    apiRequest(registry, "POST", "/v1/certificates", { csrs }, { host });
  const nonsense = Array.from({ length: CSRS_PER_REQUEST_MAX }, () => "no request");
  let response = await requestCertificates(greedy, nonsense);
  for (let i = 0; i <= CERTIFICATES.burst / CSRS_PER_REQUEST_MAX && response.status === 403; i++)
    response = await requestCertificates(greedy, nonsense);
  expect([response.status, response.body.error.code]).toEqual([429, "too_many_requests"]);
  expect(response.body.error.message).toMatch(/^vm-greedy asked for too many .* retry in \d+ s$/);
  expect(Number(response.headers["retry-after"])).toBeGreaterThan(0);
  const { csrPem } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-modest"));
  expect((await requestCertificates(other, [csrPem])).status).toBe(200);
});

test("an agent that floods its session is disconnected", async () => {
  const agent = new TestAgent(registry, await joined("vm-noisy", []));
  await agent.opened();
  agent.hello("vm-noisy");
  await agent.manifest();
  while (agent.closed === undefined) {
    for (let i = 0; i < 1_000; i++) agent.socket.ping();
    await new Promise((resolve) => setImmediate(resolve));
  }
  expect(agent.closed).toEqual({ code: 1008, reason: "the agent exceeded its message rate limit" });
});

test("an apply with one invalid document changes nothing and reports every problem", async () => {
  const stored = async () => (await operate<{ version: number }>("GET", "/v1/resources")).body;
  const before = await stored();
  const broken = { ...workload("broken", "vm-1"), spec: { hosts: [], surprise: 1 } };
  const response = await operate("POST", "/v1/apply?now=1", {
    documents: [workload("fine", "vm-1"), broken],
  });
  expect([response.status, response.body.error.code]).toEqual([400, "invalid_resource"]);
  const paths = response.body.error.problems?.map(({ path }) => path) ?? [];
  expect(paths).toContain("spec.surprise");
  expect(paths).toContain("spec.hosts");
  expect(await stored()).toEqual(before);
});

test("a dry run reports the changes and stores nothing; a resource is deleted by its URL", async () => {
  const documents = [workload("deleted", "vm-1")];
  const dry = await operate<{ results: unknown[] }>("POST", "/v1/apply?dryRun=1", { documents });
  expect(dry.body.results).toEqual([
    { ref: "ironmesh.dev/Workload/default/deleted", change: "created" },
  ]);
  const path = "/v1/resources/ironmesh.dev%2Fv1/Workload/default/deleted?now=1";
  expect((await operate("DELETE", path)).status).toBe(404);
  await operate("POST", "/v1/apply?now=1", { documents });
  const again = await operate<{ results: unknown[] }>("POST", "/v1/apply?now=1", { documents });
  expect(again.body.results).toEqual([
    { ref: "ironmesh.dev/Workload/default/deleted", change: "unchanged" },
  ]);
  expect((await operate("DELETE", path)).status).toBe(200);
  const list = await operate<{ resources: unknown[] }>("GET", "/v1/resources?name=deleted");
  expect(list.body.resources).toEqual([]);
});

test("a kind that a connected agent cannot run is rejected with the host's name, unless forced", async () => {
  const agent = new TestAgent(registry, await joined("vm-old", []));
  await agent.opened();
  agent.hello("vm-old", {
    capabilities: SUPPORTED_KINDS.filter((kind) => !kind.endsWith("/Workload")),
  });
  const { manifest } = await agent.manifest();
  agent.send({ type: "ack", epoch: manifest.epoch, version: manifest.version });
  const refused = await operate("POST", "/v1/apply?now=1", {
    documents: [workload("new", "vm-1")],
  });
  expect([refused.status, refused.body.error.code]).toEqual([409, "agents_cannot_run"]);
  expect(refused.body.error.problems?.[0]?.reason).toContain("vm-old");
  const forced = await operate<ApplyResponse>("POST", "/v1/apply?now=1&force=1", {
    documents: [workload("new", "vm-1")],
  });
  expect([forced.status, forced.body.warnings[0]?.reason]).toEqual([
    200,
    expect.stringContaining("vm-old"),
  ]);
  agent.socket.close();
});

test("operators' requests need an operator's token, and bodies are bounded", async () => {
  for (const operator of [undefined, "", "A".repeat(43)]) {
    const refused = await apiRequest(
      registry,
      "GET",
      "/v1/status",
      undefined,
      operator === undefined ? {} : { operator },
    );
    expect([refused.status, refused.body.error.code]).toEqual([401, "unauthorized"]);
  }
  const large = await apiRequest(registry, "POST", "/v1/join", { secret: "x".repeat(1_100_000) });
  expect([large.status, large.body.error.code]).toEqual([413, "body_too_large"]);
  const reserved = await operate("POST", "/v1/tokens", {
    host: "vm-9",
    serviceAccounts: ["ironmesh-system/host.vm-1"],
  });
  expect([reserved.status, reserved.body.error.code]).toEqual([400, "invalid_grant"]);
});

test("a host leaves once its agent has stopped, and its certificate then stops working", async () => {
  const credentials = await joined("leaver", ["default/leaver"]);
  const stays = await joined("stayer", ["default/leaver"]);
  const as = { host: credentials };
  expect(await apiRequest<SelfResponse>(registry, "GET", "/v1/self", undefined, as)).toMatchObject({
    status: 200,
    body: { host: "leaver", serviceAccounts: ["default/leaver"] },
  });
  const agent = new TestAgent(registry, credentials);
  await agent.opened();
  agent.hello("leaver");
  await agent.manifest();
  expect((await apiRequest(registry, "DELETE", "/v1/self", undefined, as)).status).toBe(409);
  agent.socket.close();
  while (agent.closed === undefined) await agent.next();
  const left = await apiRequest(registry, "DELETE", "/v1/self", undefined, as);
  expect([left.status, left.body]).toEqual([200, { host: "leaver" } as never]);
  const status = await operate<MeshStatus>("GET", "/v1/status");
  const names = status.body.hosts.map(({ name }) => name);
  expect([names.includes("leaver"), names.includes("stayer")]).toEqual([false, true]);
  for (const method of ["GET", "DELETE"])
    expect((await apiRequest(registry, method, "/v1/self", undefined, as)).status).toBe(401);
  expect((await apiRequest(registry, "DELETE", "/v1/self")).status).toBe(401);
  expect((await apiRequest(registry, "GET", "/v1/self", undefined, { host: stays })).status).toBe(
    200,
  );
});

test("only an operator can remove a host, and an unknown host gives 404", async () => {
  const credentials = await joined("removed", []);
  const as = { host: credentials };
  expect((await apiRequest(registry, "DELETE", "/v1/hosts/removed", undefined, as)).status).toBe(
    401,
  );
  expect((await operate("DELETE", "/v1/hosts/removed")).status).toBe(200);
  const again = await operate("DELETE", "/v1/hosts/removed");
  expect([again.status, again.body.error.code]).toEqual([404, "not_found"]);
  expect((await apiRequest(registry, "GET", "/v1/self", undefined, as)).status).toBe(401);
});

test("certificates of a removed host are not valid for a new host with the same name", async () => {
  const clock = new VirtualClock();
  const dir = mkdtempSync(join(tmpdir(), "ironmesh-registry-"));
  const config = { listen: { address: "127.0.0.1", port: 0 }, advertise: ["127.0.0.1"] };
  const wallMs = () => Date.now() + shiftMs;
  const deps = { clock: { nowMs: wallMs, wallMs }, timers: clock };
  let shiftMs = -120_000;
  const other = await startRegistry(
    { stateDir: dir, trustDomain: TRUST_DOMAIN, ...config },
    { ...deps, log: SILENT_LOG },
  );
  const operator = readFileSync(other.operatorTokenFile, "utf8").trim();
  const join1 = async () => {
    const request = { host: "vm-1", serviceAccounts: [], ttlSeconds: 600 };
    const made = await apiRequest<{ token: string }>(other, "POST", "/v1/tokens", request, {
      operator,
    });
    const parsed = parseJoinToken(made.body.token);
    if (!parsed.ok) throw new Error(parsed.error);
    const { csrPem: csr, keyPem: key } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-1"));
    const { secret } = parsed.value;
    const response = await apiRequest<JoinResponse>(other, "POST", "/v1/join", {
      secret,
      host: "vm-1",
      csr,
      wallMs: Date.now() + shiftMs,
    });
    return { cert: response.body.certificates.join(""), key };
  };
  const self = async (host: Credentials) =>
    (await apiRequest(other, "GET", "/v1/self", undefined, { host })).status;
  const renew = async (host: Credentials) => {
    const { csrPem, keyPem: key } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-1"));
    const body = { csrs: [csrPem] };
    const response = await apiRequest<CertificateResponse>(
      other,
      "POST",
      "/v1/certificates",
      body,
      {
        host,
      },
    );
    return { cert: response.body.issued[0]?.certificates.join("") ?? "", key };
  };
  const first = await join1();
  shiftMs = 0;
  const again = await join1(); // The same member, with a new token.
  expect([await self(first), await self(again)]).toEqual([200, 200]);
  const freshest = await renew(again);
  await apiRequest(other, "DELETE", "/v1/hosts/vm-1", undefined, { operator });
  shiftMs = 1_000;
  const successor = await join1();
  for (const earlier of [first, again, freshest]) expect(await self(earlier)).toBe(401);
  expect([await self(successor), await self(await renew(successor))]).toEqual([200, 200]);
  await other.close();
  rmSync(dir, { recursive: true });
});

test("the server renews its own certificate at half of its life, counted from its issue and not from its backdated start", async () => {
  const clock = new VirtualClock();
  const renewals: string[] = [];
  const log = {
    ...SILENT_LOG,
    info: (message: string) => {
      if (message.includes("renewed")) renewals.push(message);
    },
  };
  const dir = mkdtempSync(join(tmpdir(), "ironmesh-registry-"));
  const short = await startRegistry(
    {
      stateDir: dir,
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN,
      certificateLifetimeMs: 20_000,
    },
    { clock, timers: clock, log },
  );
  for (let count = 1; count <= 3; count++) {
    clock.pass(9_900);
    expect(renewals).toHaveLength(count - 1);
    clock.pass(100);
    while (renewals.length < count) await new Promise((resolve) => setImmediate(resolve));
  }
  await short.close();
  rmSync(dir, { recursive: true });
});
