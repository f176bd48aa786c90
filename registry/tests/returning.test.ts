// Tests hosts that return after their certificates have expired, against a real config server.

import { afterEach, beforeEach, expect, setSystemTime, spyOn, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import type { CertificateResponse } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { WebSocketTransport } from "#agent/control/session/websocket-transport.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { HOSTS_FIRST_MS } from "#registry/hosts/expired-renewal.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";

const DAY_MS = 86_400_000;
const TRUST_DOMAIN = "mesh.test";
let directory: string;
let registry: Registry;
let operator: string;
let aheadMs = 0;
let wallAheadMs = 0;

const issuerAt = (stateDir: string, wallMs: number): Promise<Issuer> =>
  Issuer.open(TRUST_DOMAIN, {
    files: new CaFiles(stateDir),
    nowMs: () => wallMs,
    leafLifetimeMs: DAY_MS,
  });

async function serve(more: Partial<RegistryConfig> = {}): Promise<void> {
  const clock = systemClock();
  registry = await startRegistry(
    {
      stateDir: directory,
      trustDomain: TRUST_DOMAIN,
      advertise: ["127.0.0.1"],
      certificateLifetimeMs: DAY_MS,
      ...more,
      listen: { address: "127.0.0.1", port: 0 },
    },
    {
      clock: { nowMs: () => clock.nowMs() + aheadMs, wallMs: () => clock.wallMs() + wallAheadMs },
      timers: systemTimers(),
      log: SILENT_LOG,
    },
  );
  operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
}

beforeEach(async () => {
  aheadMs = wallAheadMs = 0;
  directory = mkdtempSync(join(tmpdir(), "ironmesh-returning-"));
  await issuerAt(directory, Date.now() - 30 * DAY_MS); // The CA must be older than the certificates that it signed.
});
afterEach(async () => {
  await registry.close();
  rmSync(directory, { recursive: true });
});

const joinedAtMs = Date.now() - 30 * DAY_MS;

/** Stores hosts that joined a month ago. Call it before the server starts. */
async function withMembers(...names: readonly string[]): Promise<void> {
  const store = new SqliteStore({
    path: join(directory, "store.sqlite"),
    epoch: 1,
    replaceEpoch: false,
  });
  const { version } = await store.position();
  await store.commit({
    expectVersion: version,
    put: [],
    remove: [],
    removeHosts: [],
    putAllocations: [],
    putDiscovered: [],
    removeDiscovered: [],
    user: "test",
    actions: ["join"],
    atMs: joinedAtMs,
    putHosts: names.map((name) => ({
      name,
      serviceAccounts: ["default/web"],
      addresses: [],
      areAddressesPinned: false,
      joinedAtMs,
      memberSinceMs: joinedAtMs,
    })),
  });
  await store.close();
}

async function certificateOf(identity: string, days: number, ca = directory): Promise<Credentials> {
  const { csrPem, keyPem } = await createCsr(identity);
  const issuer = await issuerAt(ca, Date.now() - days * DAY_MS);
  const grant = { name: "vm1", serviceAccounts: ["default/web"], memberSinceMs: joinedAtMs };
  const issued = await issuer.issue(csrPem, grant);
  if (!issued.ok) throw new Error(issued.error);
  return { cert: issued.value.certificates.join(""), key: keyPem };
}

/** Requests new certificates for these identities, authenticated by the certificate `host`. */
async function renew(host: Credentials, ...identities: readonly string[]) {
  const requests = await Promise.all(identities.map((identity) => createCsr(identity)));
  const csrs = requests.map(({ csrPem }) => csrPem);
  const response = await apiRequest<CertificateResponse>(
    registry,
    "POST",
    "/v1/certificates",
    { csrs },
    { host },
  );
  const cert = response.body.issued?.[0]?.certificates.join("") ?? "";
  const { error } = response.body as { readonly error?: { readonly message: string } };
  return {
    status: response.status,
    said: error?.message,
    own: { cert, key: requests[0]?.keyPem ?? "" },
  };
}

const VM1 = hostIdentity(TRUST_DOMAIN, "vm1");
const WEB = `spiffe://${TRUST_DOMAIN}/ns/default/sa/web`;

test("a host that was off for days renews its own certificate first, then its workloads', and is audited", async () => {
  await withMembers("vm1");
  await serve();
  const expired = await certificateOf(VM1, 4);
  expect(await renew(expired, VM1)).toMatchObject({ status: 429 }); // Just after its start, the server prefers hosts with valid certificates.
  aheadMs = HOSTS_FIRST_MS;
  expect(await renew(expired, VM1, WEB)).toMatchObject({ status: 403 });
  expect(await renew(expired, WEB)).toMatchObject({ status: 403 });
  expect(await renew(expired, VM1)).toMatchObject({ status: 200 });
  const { status, own } = await renew(expired, VM1); // A retry works, because the response may have been lost.
  expect(status).toBe(200);
  expect(await renew(own, VM1, WEB)).toMatchObject({ status: 200 });
  const audit = await apiRequest<object>(registry, "GET", "/v1/audit?limit=1", undefined, {
    operator,
  });
  expect(JSON.stringify(audit.body)).toContain("vm1 came back");
  // Once the new certificate has been used, the expired one and all older ones are denied.
  expect(await renew(expired, VM1)).toMatchObject({
    status: 401,
    said: expect.stringContaining("newer certificates"),
  });
  expect(await renew(await certificateOf(VM1, 5), VM1)).toMatchObject({
    status: 401,
    said: expect.stringContaining("earlier host"),
  });
  // An expired certificate cannot open a session.
  const session = new TestAgent(registry, expired);
  expect(await session.next()).toBeUndefined();
});

test("an expired certificate that is forged, a workload's, too old or a removed host's renews nothing", async () => {
  await withMembers("vm1", "vm2");
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  const elsewhere = mkdtempSync(join(tmpdir(), "ironmesh-other-ca-"));
  await issuerAt(elsewhere, Date.now() - 30 * DAY_MS);
  const forged = await certificateOf(VM1, 4, elsewhere); // TLS reports it as expired, not as untrusted.
  rmSync(elsewhere, { recursive: true });
  expect(await renew(forged, VM1)).toMatchObject({
    status: 401,
    said: expect.stringMatching(/untrusted_issuer|bad_signature/),
  });
  expect(await renew(await certificateOf(WEB, 4), VM1)).toMatchObject({ status: 401 });
  expect(await renew(await certificateOf(VM1, 9), VM1)).toMatchObject({
    status: 401,
    said: expect.stringContaining("too long ago"),
  });
  const expired = await certificateOf(VM1, 3);
  const vm2 = hostIdentity(TRUST_DOMAIN, "vm2");
  expect(await renew(expired, vm2)).toMatchObject({ status: 403 });
  await apiRequest(registry, "DELETE", "/v1/hosts/vm1", undefined, { operator });
  expect(await renew(expired, VM1)).toMatchObject({
    status: 401,
    said: expect.stringContaining("not a member"),
  });
});

test("an old clone cannot renew while its original is connected, or has just disconnected", async () => {
  await withMembers("vm1");
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  const expired = await certificateOf(VM1, 1.1);
  const host = new TestAgent(registry, await certificateOf(VM1, 0.9));
  await host.opened();
  host.hello("vm1");
  await host.manifest();
  const refused = { status: 401, said: expect.stringContaining("newer certificates") };
  expect(await renew(expired, VM1)).toMatchObject(refused);
  host.socket.terminate(); // The original may be rebooting, and its certificate is still valid.
  expect(await renew(expired, VM1)).toMatchObject(refused);
  expect(await renew(await certificateOf(VM1, 2.5), VM1)).toMatchObject(refused);
});

test("a host that could not store its renewals returns with the certificate on its disk, and with no older one", async () => {
  await withMembers("vm1");
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  const stored = await certificateOf(VM1, 12); // The disk was full for longer than the grace period.
  const host = new TestAgent(registry, await certificateOf(VM1, 0.1));
  await host.opened();
  host.hello("vm1");
  await host.manifest();
  const certificateNotAfterMs = Date.parse(new X509Certificate(stored.cert).validTo);
  const storage = { problem: "the disk is full", certificateNotAfterMs };
  host.socket.send(JSON.stringify({ type: "storage", storage }));
  const vm1 = async () =>
    (await apiRequest<MeshStatus>(registry, "GET", "/v1/status", undefined, { operator })).body
      .hosts[0];
  await eventually("the server has the report", async () => (await vm1())?.storageProblem);
  expect(await renew(stored, VM1)).toMatchObject({
    status: 401,
    said: expect.stringContaining("another machine is connected"),
  });
  host.socket.terminate();
  await eventually("the session ends", async () => (await vm1())?.isConnected === false);
  expect(await renew(await certificateOf(VM1, 12.5), VM1)).toMatchObject({ status: 401 });
  expect(await renew(stored, VM1)).toMatchObject({ status: 200 });
});

test("a host with an expired certificate can query whether it has to join again", async () => {
  await withMembers("vm1");
  await serve();
  const membership = async (days: number) => {
    const host = await certificateOf(VM1, days);
    return (await apiRequest<object>(registry, "GET", "/v1/membership", undefined, { host })).body;
  };
  expect(await membership(3)).toMatchObject({ isMember: true }); // This works even while the server prefers hosts with valid certificates.
  aheadMs = HOSTS_FIRST_MS;
  expect(await membership(3)).toMatchObject({ isMember: true });
  expect(await membership(9)).toMatchObject({ isMember: false });
  await apiRequest(registry, "DELETE", "/v1/hosts/vm1", undefined, { operator });
  expect(await membership(3)).toMatchObject({ isMember: false });
});

test("with --return-grace 0s, an expired certificate renews nothing", async () => {
  await withMembers("vm1");
  await serve({ returnGraceMs: 0 });
  aheadMs = HOSTS_FIRST_MS;
  expect(await renew(await certificateOf(VM1, 1.1), VM1)).toMatchObject({ status: 401 });
});

/** Opens a session, sets the clock, and returns the reason with which the server closes it. */
async function closeReasonAfterStep(days: number): Promise<string | undefined> {
  await withMembers("vm1");
  await serve();
  const agent = new TestAgent(registry, await certificateOf(VM1, 0));
  await agent.opened();
  const now = spyOn(Date, "now").mockReturnValue(Date.now() + days * DAY_MS);
  agent.hello("vm1");
  await agent.next().finally(() => now.mockRestore());
  return agent.closed?.reason;
}

test("the server closes a session once the host's certificate has ended", async () => {
  expect(await closeReasonAfterStep(2)).toContain("expired");
});

test("the server closes a session whose certificate is from the future, because it would block the host's renewal", async () => {
  expect(await closeReasonAfterStep(-2)).toContain("not valid yet");
});

test("an agent's transport reports when the first certificate of its session ends", async () => {
  await withMembers("vm1");
  await serve();
  const hoursLeft = async (ageDays: number): Promise<number> => {
    const { cert, key } = await certificateOf(VM1, ageDays);
    const trust = { trustDomain: TRUST_DOMAIN, roots: registry.trustBundle };
    const tls = () => serverTls(trust, { certificates: [cert], keyPem: key });
    const opened = Promise.withResolvers<number>();
    const events = { onOpen: opened.resolve, onClose: opened.reject, onText() {}, onPong() {} };
    const transport = new WebSocketTransport({ tls, hostAddresses: () => [] });
    const connection = transport.connect(registry.url, events);
    const notAfterMs = await opened.promise.finally(() => connection.close());
    return Math.round((notAfterMs - Date.now()) / 3_600_000);
  };
  expect(await hoursLeft(0.5)).toBe(12);
  await registry.close();
  await serve({ certificateLifetimeMs: 2 * 3_600_000 });
  expect(await hoursLeft(0.5)).toBe(2);
});

test("a host renews a certificate that a wrong clock dated in the future, but not a forged one", async () => {
  await withMembers("vm1");
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  const elsewhere = mkdtempSync(join(tmpdir(), "ironmesh-other-ca-"));
  const forged = await certificateOf(VM1, -2, elsewhere);
  rmSync(elsewhere, { recursive: true });
  expect(await renew(forged, VM1)).toMatchObject({ status: 401 });
  const future = await certificateOf(VM1, -2);
  expect(await renew(future, WEB)).toMatchObject({ status: 403 });
  const { status, own } = await renew(future, VM1);
  expect(status).toBe(200);
  expect(await renew(own, VM1, WEB)).toMatchObject({ status: 200 });
  expect(await renew(future, VM1)).toMatchObject({ status: 401 });
});

test("a server that started 400 days ahead serves hosts and its operator once its clock is set", async () => {
  await withMembers("vm1");
  const host = await certificateOf(VM1, 0);
  const certificateLifetimeMs = 30_000; // so that the server checks its certificate every 3 s
  await serve({ certificateLifetimeMs });
  const token = operator;
  await registry.close();
  wallAheadMs = 400 * DAY_MS;
  await serve({ certificateLifetimeMs });
  await expect(renew(host, VM1)).rejects.toThrow("not yet valid");
  wallAheadMs = 0;
  const { own } = await eventually("the host renews", () =>
    renew(host, VM1).catch(() => undefined),
  );
  expect(await renew(own, WEB)).toMatchObject({ status: 200 });
  const status = await apiRequest(registry, "GET", "/v1/status", undefined, { operator: token });
  expect(status.status).toBe(200);
});

/** Runs the server ten days ago, and removes these hosts then. */
async function beforePowerCut(...removed: readonly string[]): Promise<void> {
  await withMembers("vm1");
  setSystemTime(Date.now() - 10 * DAY_MS);
  try {
    await serve({ certificateLifetimeMs: 11 * DAY_MS }); // TLS uses the real clock
    for (const name of removed)
      await apiRequest(registry, "DELETE", `/v1/hosts/${name}`, undefined, { operator });
    await registry.close();
  } finally {
    setSystemTime();
  }
}

async function refusals(): Promise<string[]> {
  const { body } = await apiRequest<MeshStatus>(registry, "GET", "/v1/status", undefined, {
    operator,
  });
  return body.problems
    .filter(({ code }) => code === "host_refused")
    .map(({ severity, place, message }) => `${severity} ${place}: ${message}`);
}

test("after ten days without power a host returns, but not with a key that was too old before", async () => {
  await beforePowerCut();
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  expect(await renew(await certificateOf(VM1, 18.5), VM1)).toMatchObject({ status: 401 });
  expect(await renew(await certificateOf(VM1, 10.5), VM1)).toMatchObject({ status: 200 });
});

test("a removed host stays out after a power cut that outlasts its revocation", async () => {
  await beforePowerCut("vm1");
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  expect(await renew(await certificateOf(VM1, 10.5), VM1)).toMatchObject({ status: 401 });
  expect(await refusals()).toEqual([expect.stringMatching(/^warning host vm1: .*not a member/)]);
});

test("the age of a backup is no downtime, because a host may have been removed meanwhile", async () => {
  await beforePowerCut();
  const path = join(directory, "store.sqlite");
  await new SqliteStore({ path, epoch: 1, replaceEpoch: true }).close(); // as after the confirmation
  await serve();
  const host = await certificateOf(VM1, 10.5);
  aheadMs = HOSTS_FIRST_MS;
  expect((await renew(host, VM1)).said).toContain("too long ago");
});

test("status names a refused host and the reason until it returns, and ignores a forged certificate", async () => {
  await withMembers("vm1");
  await serve();
  aheadMs = HOSTS_FIRST_MS;
  await issuerAt(join(directory, "other"), joinedAtMs);
  await renew(await certificateOf(VM1, 9, join(directory, "other")), VM1);
  expect(await refusals()).toEqual([]);
  await renew(await certificateOf(VM1, 9), VM1);
  expect(await refusals()).toEqual([expect.stringMatching(/^error host vm1: .*--return-grace/)]);
  await renew(await certificateOf(VM1, 0), VM1);
  expect(await refusals()).toEqual([]);
});
