// Tests the join over real TLS: its state files, bad tokens, and servers that pose as the config server.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, statSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import { createServer as createTlsServer } from "node:tls";
import { serverIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken, writeJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinToken } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { WebSocketTransport } from "#agent/control/session/websocket-transport.ts";
import { readHostState } from "#agent/control/state/host-state.ts";
import {
  createCsr,
  createIntermediate,
  createRoot,
  issueCertificate,
  readCsr,
} from "#agent/pki/x509.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { ReportingMesh, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";
import { DiskIdentityFiles, writeIdentity } from "./identity-files.ts";
import { joinHost } from "./join.ts";

const deps = { wallMs: Date.now, log: SILENT_LOG };
let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
});
afterAll(() => mesh.close());

async function tokenFor(host: string, serviceAccounts: readonly string[]): Promise<JoinToken> {
  const made = await mesh.request<{ token: string }>("POST", "/v1/tokens", {
    host,
    serviceAccounts,
    ttlSeconds: 600,
    address: "10.0.0.7",
  });
  const parsed = parseJoinToken(made.body.token);
  if (!parsed.ok) throw new Error(parsed.error);
  return parsed.value;
}

const stateOf = (name: string): string => join(mesh.stateDir, "../hosts", name);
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
  const good = writeJoinToken({ ...token, caSha256: mesh.registry.caSha256 });
  expect((await joinHost(good, stateOf("vm-d"), deps)).ok).toBe(true);
});

test("an expired token, a damaged token and another host's token are rejected without a connection", async () => {
  const token = await tokenFor("vm-e", []);
  const nowhere = { ...token, servers: ["https://127.0.0.1:1"] };
  const expired = writeJoinToken({ ...nowhere, expiresAtMs: Date.now() - 1 });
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
  const common = { trustDomain: TRUST_DOMAIN, nowMs: Date.now(), lifetimeMs: 3_600_000 };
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
  const keyPem = new CaFiles(mesh.stateDir).readEndorsementKey();
  const theirs = await leafOf(serverIdentity(TRUST_DOMAIN), keyPem);
  const [leaf = "", intermediate = ""] = theirs.chain;
  const server = await impostor([leaf, intermediate, ...mesh.registry.trustBundle], theirs.keyPem);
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
