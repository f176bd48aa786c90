// Tests reports of a host and of its clone, against a real config server. The server sees a client
// at 127.0.0.N as 10.0.0.N, because loopback is always trusted.
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Agent } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import { ADDRESSES_HEADER, type JoinResponse } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import * as peer from "#registry/http/peer.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";

const [HOME, OTHER] = ["10.0.0.1", "10.0.0.2"];
let stateDir: string;
let registry: Registry;
let operator: string;
let host: Credentials;
let translation: { mockRestore(): void };

beforeEach(async () => {
  translation = spyOn(peer, "remoteAddressOf").mockImplementation(({ remoteAddress }) =>
    remoteAddress?.replace(/^127\./, "10."),
  );
  stateDir = mkdtempSync(join(tmpdir(), "ironmesh-copy-reports-"));
  registry = await startRegistry(
    {
      stateDir,
      trustDomain: "mesh.test",
      advertise: ["127.0.0.1"],
      listen: { address: "127.0.0.1", port: 0 },
    },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );
  operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
  const grant = { host: "vm1", serviceAccounts: [], ttlSeconds: 600 };
  const made = await apiRequest<{ token: string }>(registry, "POST", "/v1/tokens", grant, {
    operator,
  });
  const token = parseJoinToken(made.body.token);
  if (!token.ok) throw new Error(token.error);
  const { csrPem: csr, keyPem: key } = await createCsr(hostIdentity("mesh.test", "vm1"));
  const { secret } = token.value;
  const joined = await apiRequest<JoinResponse>(registry, "POST", "/v1/join", {
    secret,
    host: "vm1",
    csr,
    wallMs: Date.now(),
  });
  host = { cert: joined.body.certificates.join(""), key };
});
afterEach(async () => {
  translation.mockRestore();
  await registry.close();
  rmSync(stateDir, { recursive: true });
});

/** The session comes from HOME. */
async function connect(ownAddress: string): Promise<void> {
  const session = new TestAgent(registry, host, { [ADDRESSES_HEADER]: ownAddress });
  await session.opened();
  session.hello("vm1");
  await session.manifest();
}

const version = async (): Promise<number> =>
  (await apiRequest<MeshStatus>(registry, "GET", "/v1/status", undefined, { operator })).body
    .version;

async function reportReady(from: string, ownAddress: string) {
  const before = await version();
  const agent = new Agent({ localAddress: from.replace(/^10\./, "127.") });
  const body = { ready: ["default/web"], unready: [], addresses: [ownAddress] };
  const { status } = await apiRequest(registry, "POST", "/v1/readiness", body, { host, agent });
  return { status, versions: (await version()) - before };
}

test("a clone's readiness report makes no version, and the original's makes one", async () => {
  await connect(HOME);
  expect(await reportReady(OTHER, OTHER)).toEqual({ status: 503, versions: 0 });
  expect(await reportReady(HOME, HOME)).toEqual({ status: 200, versions: 1 });
});

test("a host behind a NAT pool can report from another address of the pool", async () => {
  await connect("192.168.0.5");
  expect(await reportReady(OTHER, "192.168.0.5")).toEqual({ status: 200, versions: 1 });
});
