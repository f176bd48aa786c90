// Tests the agent's control side against the real config server, over real sockets on loopback:
// joining, the session and certificates.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, statSync } from "node:fs";
import { request } from "node:https";
import type { AddressInfo } from "node:net";
import { createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createServer as createTlsServer } from "node:tls";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity, serverIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken, writeJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinToken } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { type Control, startControl } from "#agent/control/control.ts";
import { DiskIdentityFiles, writeIdentity } from "#agent/control/identity/identity-files.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import { WebSocketTransport } from "#agent/control/session/websocket-transport.ts";
import { readHostState } from "#agent/control/state/host-state.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import {
  createCsr,
  createIntermediate,
  createRoot,
  issueCertificate,
  readCsr,
} from "#agent/pki/x509.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { processTerminal } from "#cli/base/terminal.ts";
import { waitForAgents } from "#cli/client/wait-for-agents.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { blockDirectory, stateFilesIn } from "#test/support/base/state-files.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";

const TRUST_DOMAIN = "mesh.test";
const clock = systemClock();
const timers = systemTimers();
const deps = { wallMs: () => clock.wallMs(), log: SILENT_LOG };
const root = mkdtempSync(join(tmpdir(), "ironmesh-control-"));
let registry: Registry;
let operator: string;

beforeAll(async () => {
  registry = await startRegistry(
    {
      stateDir: join(root, "server"),
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN,
    },
    { clock, timers, log: SILENT_LOG },
  );
  operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
});
afterAll(async () => {
  await registry.close();
  rmSync(root, { recursive: true });
});

function post(path: string, body: unknown): Promise<{ status: number; body: { token: string } }> {
  return new Promise((resolve, reject) => {
    const sent = request(
      registry.url + path,
      {
        method: "POST",
        agent: false,
        ca: [...registry.trustBundle],
        headers: { authorization: `Bearer ${operator}`, "content-type": "application/json" },
      },
      (response) => {
        let text = "";
        response.on("data", (part) => {
          text += String(part);
        });
        response.on("end", () =>
          resolve({ status: response.statusCode ?? 0, body: JSON.parse(text) }),
        );
        response.on("error", reject);
      },
    );
    sent.on("error", reject);
    sent.end(JSON.stringify(body));
  });
}

async function tokenFor(host: string, serviceAccounts: readonly string[]): Promise<JoinToken> {
  const made = await post("/v1/tokens", {
    host,
    serviceAccounts,
    ttlSeconds: 600,
    address: "10.0.0.7",
  });
  const parsed = parseJoinToken(made.body.token);
  if (!parsed.ok) throw new Error(parsed.error);
  return parsed.value;
}

const stateOf = (name: string): string => join(root, "hosts", name);
const modeOf = (path: string): number => statSync(path).mode & 0o777;

async function joined(host: string, serviceAccounts: readonly string[]): Promise<string> {
  const stateDir = stateOf(host);
  const result = await joinHost(
    writeJoinToken(await tokenFor(host, serviceAccounts)),
    stateDir,
    deps,
  );
  if (!result.ok) throw new Error(result.error.message);
  return stateDir;
}

/** The control side as agent.ts starts it, without data threads. */
class TestAgent {
  held: readonly string[] = [];
  readonly snapshots: Snapshot[] = [];
  readonly #changed = new Set<() => void>();
  #control: Control | undefined;

  static async start(
    stateDir: string,
    files: StateFiles = stateFilesIn(stateDir),
  ): Promise<TestAgent> {
    const agent = new TestAgent();
    agent.#control = await startControl(
      { agentVersion: "test", slotFirst: 64, slotCapacity: 4_096 },
      {
        clock,
        timers,
        files,
        random: new SeededRandom(1),
        log: SILENT_LOG,
        hostAddresses: () => ["10.0.0.7"],
        portConflicts: () => [],
        clearSlots() {},
        slots: new SharedSlots(new ArrayBuffer(64)),
        series: () => [],
        onKeys: ({ identities }) => {
          agent.held = identities.map(({ identity }) => identity);
          agent.#notify();
        },
        onSnapshot: (snapshot) => {
          agent.snapshots.push(snapshot);
          agent.#notify();
        },
      },
    );
    return agent;
  }

  get control(): Control {
    if (this.#control === undefined) throw new Error("not started");
    return this.#control;
  }

  async until(claim: (agent: TestAgent) => boolean): Promise<void> {
    while (!claim(this)) await new Promise<void>((wake) => this.#changed.add(wake));
  }

  #notify(): void {
    for (const wake of this.#changed) wake();
    this.#changed.clear();
  }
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
const reviews = spiffeIdOf({
  trustDomain: TRUST_DOMAIN,
  namespace: "default",
  serviceAccount: "reviews",
});

test("a host joins with its token, and its state files have mode 0600", async () => {
  const stateDir = await joined("vm-a", ["default/reviews"]);
  for (const file of ["host.json", "trust.json", "identities/ironmesh-system@host.vm-a.json"]) {
    expect(modeOf(join(stateDir, file))).toBe(0o600);
  }
  expect(await readHostState(stateDir)).toMatchObject({ host: "vm-a", trustDomain: TRUST_DOMAIN });
});

test("an agent applies a new config, gets its workload's certificate, and restarts from disk", async () => {
  const stateDir = await joined("vm-b", ["default/reviews"]);
  const agent = await TestAgent.start(stateDir);
  await agent.until(({ snapshots }) => snapshots.length > 0);
  await post("/v1/apply", { documents: [workload("reviews", "vm-b")] });
  await agent.until(({ snapshots }) => snapshots.at(-1)?.workloads.length === 1);
  await agent.until(({ held }) => held.includes(reviews));
  const last = agent.snapshots.at(-1);
  expect(agent.control.session.status.state).toBe("open");
  await agent.control.stop();

  const again = await TestAgent.start(stateDir);
  expect(again.snapshots).toEqual(last === undefined ? [] : [last]);
  expect(again.held).toEqual([hostIdentity(TRUST_DOMAIN, "vm-b"), reviews]);
  await again.control.stop();
});

test("an agent that cannot write uses new versions and certificates, and passes them to its successor", async () => {
  const stateDir = await joined("vm-k", ["default/reviews"]);
  const files = stateFilesIn(stateDir);
  const agent = await TestAgent.start(stateDir, files);
  await agent.until(({ snapshots }) => snapshots.length > 0);
  const client = {
    status: async () =>
      (await apiRequest<MeshStatus>(registry, "GET", "/v1/status", undefined, { operator })).body,
  };
  const wait = async () =>
    waitForAgents(client, (await client.status()).version, 60_000, processTerminal());
  await wait();
  const unblock = ["snapshot", "identities"].map((name) => blockDirectory(join(stateDir, name)));
  await post("/v1/apply", { documents: [workload("reviews", "vm-k")] });
  await agent.until(({ held }) => held.includes(reviews));
  await expect(wait()).rejects.toThrow(/is enforced, but not stored.*\n {2}vm-k: cannot store/);
  await agent.control.stop();
  await files.pause();
  for (const undo of unblock) undo();

  const inherited = stateFilesIn(stateDir, undefined, files.unstored);
  const successor = await TestAgent.start(stateDir, inherited);
  expect(successor.snapshots[0]).toEqual(agent.snapshots.at(-1) as Snapshot);
  expect(successor.held).toContain(reviews);
  expect(successor.control.applier.unstoredFrom).toBe(0);
  await inherited.flush();
  // Its first report may date from before the flush.
  await eventually("the successor reports that it has stored everything", async () =>
    (await client.status()).hosts.some(
      (one) => one.name === "vm-k" && one.isConnected && one.storageProblem === undefined,
    ),
  );
  await wait();
  await successor.control.stop();
  const restarted = await TestAgent.start(stateDir);
  expect([restarted.snapshots[0]?.workloads.length, restarted.held.length]).toEqual([1, 2]);
  await restarted.control.stop();
});

test("a host that rejoins keeps its name and discards its old workload keys", async () => {
  const stateDir = await joined("vm-j", ["default/reviews"]);
  const file = join(stateDir, "identities/ironmesh-system@host.vm-j.json");
  const held = JSON.parse(readFileSync(file, "utf8"));
  const stale = new DiskIdentityFiles({ ...deps, files: stateFilesIn(stateDir) });
  await writeIdentity(stateDir, { ...held, identity: reviews });
  await joined("vm-j", []);
  expect((await stale.load()).map(({ identity }) => identity)).toEqual([held.identity]);
  expect(JSON.parse(readFileSync(file, "utf8")).keyPem).not.toBe(held.keyPem);
});

test("a reused join token is rejected with token_used and a hint", async () => {
  const token = writeJoinToken(await tokenFor("vm-c", []));
  expect((await joinHost(token, stateOf("vm-c"), deps)).ok).toBe(true);
  const twice = await joinHost(token, stateOf("vm-c"), deps);
  if (twice.ok) throw new Error("joined twice");
  expect(twice.error.code).toBe("refused");
  expect(twice.error.message).toContain("token_used");
  expect(twice.error.hint).toContain("meshctl host token create");
});

test("a join token with another CA's hash is rejected before anything is sent", async () => {
  const token = { ...(await tokenFor("vm-d", [])), caSha256: "0".repeat(64) };
  const refused = await joinHost(writeJoinToken(token), stateOf("vm-d"), deps);
  expect(refused).toMatchObject({ ok: false, error: { code: "wrong_ca" } });
  // The token is unused, so it still works with the right hash.
  const good = writeJoinToken({ ...token, caSha256: registry.caSha256 });
  expect((await joinHost(good, stateOf("vm-d"), deps)).ok).toBe(true);
});

test("an expired token, a damaged token and another host's token are rejected without a connection", async () => {
  const token = await tokenFor("vm-e", []);
  const nowhere = { ...token, servers: ["https://127.0.0.1:1"] };
  const expired = writeJoinToken({ ...nowhere, expiresAtMs: clock.wallMs() - 1 });
  expect(await joinHost(expired, stateOf("vm-e"), deps)).toMatchObject({
    error: { code: "token_expired" },
  });
  expect(await joinHost("im1.x", stateOf("vm-e"), deps)).toMatchObject({
    error: { code: "bad_token" },
  });
  const stateDir = await joined("vm-f", []);
  const other = await joinHost(writeJoinToken(nowhere), stateDir, deps);
  expect(other).toMatchObject({ error: { code: "joined_under_other_name" } });
});

test("the join error names each server that is down or does not speak TLS", async () => {
  const server: Server = createServer((socket) => socket.end("220 mail\r\n"));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const servers = ["https://127.0.0.1:1", `https://127.0.0.1:${port}`];
  const token = writeJoinToken({ ...(await tokenFor("vm-g", [])), servers });
  const refused = await joinHost(token, stateOf("vm-g"), deps);
  server.close();
  if (refused.ok) throw new Error("joined nobody");
  expect(refused.error.code).toBe("unreachable");
  for (const url of servers) expect(refused.error.message).toContain(url);
});

/** A TLS server that presents the given certificates and counts the bytes that it receives. */
async function impostor(chain: readonly string[], keyPem: string) {
  let bytes = 0;
  const server = createTlsServer(
    { key: keyPem, cert: chain.join(""), minVersion: "TLSv1.3" },
    (socket) => {
      socket.on("data", (part) => {
        bytes += part.length;
      });
      socket.on("error", () => socket.destroy());
    },
  );
  server.on("tlsClientError", () => undefined);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", () => resolve()));
  const { port } = server.address() as AddressInfo;
  return {
    url: `https://127.0.0.1:${port}`,
    bytesReceived: () => bytes,
    close: () => server.close(),
  };
}

async function leafOf(identity: string, endorsementKeyPem?: string) {
  const common = { trustDomain: TRUST_DOMAIN, nowMs: clock.wallMs(), lifetimeMs: 3_600_000 };
  const ca = await createRoot(common);
  const intermediate = await createIntermediate(ca, common);
  const { csrPem, keyPem } = await createCsr(identity);
  const csr = await readCsr(csrPem);
  if (!csr.ok) throw new Error(csr.error);
  const leaf = await issueCertificate(intermediate, {
    ...csr.value,
    ...common,
    endorsementKeyPem,
    ips: ["127.0.0.1"],
  });
  return { chain: [leaf, intermediate.certificatePem, ca.certificatePem], keyPem, ca };
}

test("a server that presents the pinned root without being signed by it never receives the secret", async () => {
  // With the endorsement key, the pin matches, and only the chain is wrong.
  const keyPem = new CaFiles(dirname(registry.operatorTokenFile)).readEndorsementKey();
  const theirs = await leafOf(serverIdentity(TRUST_DOMAIN), keyPem);
  const [leaf = "", intermediate = ""] = theirs.chain;
  const server = await impostor([leaf, intermediate, ...registry.trustBundle], theirs.keyPem);
  const token = writeJoinToken({ ...(await tokenFor("vm-h", [])), servers: [server.url] });
  const refused = await joinHost(token, stateOf("vm-h"), deps);
  expect(refused.ok).toBe(false);
  expect(server.bytesReceived()).toBe(0);
  server.close();
});

test("a workload cannot pose as the config server: neither the join nor the session sends it a byte", async () => {
  const { sha256OfCertificate } = await import("#agent/pki/pem.ts");
  const theirs = await leafOf(reviews);
  const server = await impostor(theirs.chain, theirs.keyPem);
  const caSha256 = sha256OfCertificate(theirs.ca.certificatePem) ?? "";
  const token = writeJoinToken({
    ...(await tokenFor("vm-i", [])),
    servers: [server.url],
    caSha256,
  });
  expect((await joinHost(token, stateOf("vm-i"), deps)).ok).toBe(false);
  const trust = { trustDomain: TRUST_DOMAIN, roots: [theirs.ca.certificatePem] };
  const reason = await new Promise<string>((resolve) => {
    new WebSocketTransport({
      hostAddresses: () => [],
      tls: () => serverTls(trust, undefined),
    }).connect(server.url, {
      onOpen: () => resolve("opened"),
      onText() {},
      onPong() {},
      onClose: resolve,
    });
  });
  expect(reason).toContain("is not the config server");
  expect(server.bytesReceived()).toBe(0);
  server.close();
});
