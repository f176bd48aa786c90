// Checks verifyChain on chains that openssl made. Each accepted chain must also pass `openssl verify`
// and a mesh handshake of this runtime. test/deno runs this file too.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MESH_ALPN_STREAMS, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { IGNORE } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { type MeshKeys, MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { unsupportedByDeno } from "#agent/pki/deno-limits.ts";
import { verifyChain } from "#agent/pki/verify-chain.ts";
import {
  type CaKeyPair,
  createCsr,
  createRoot,
  issueCertificate,
  readCsr,
} from "#agent/pki/x509.ts";
import { CHAIN_CASES, createCas } from "#test/support/security/company-chains.ts";
import { endorsementKeyPem, testAnchor } from "#test/support/security/endorsement.ts";

type Keys = MeshKeys["identities"][number];
const lifetimeMs = 3_600_000;
const trustDomain = "mesh.corp.test";
const identity = `spiffe://${trustDomain}/ns/default/sa/a`;
const runtime = "Deno" in globalThis ? "deno" : "bun";
/** Besides name constraints, the rejections that are compared in handshakes too. */
const COMPARED_REJECTIONS = [
  "a CA for code signing",
  "a CA for any purpose",
  "an expired, needed cross-certificate",
  "an excluded address",
  "an MD5 signature",
];
const loop = new Loop();
let directory: string;
/** The root of the other end, so that each direction is judged alone. */
let peerRoot: CaKeyPair;

beforeAll(async () => {
  directory = mkdtempSync(join(tmpdir(), "ironmesh-chains-"));
  peerRoot = await createRoot({ trustDomain, nowMs: Date.now(), lifetimeMs });
  await loop.start();
});
afterAll(() => {
  loop.stop();
  rmSync(directory, { recursive: true });
});

for (const [name, chainCase] of Object.entries(CHAIN_CASES)) {
  const { cas, refusal, roots: trusted = [0] } = chainCase;
  test(`a chain with ${name} is ${refusal === undefined ? "accepted" : "rejected"}`, async () => {
    const made = createCas(directory, cas);
    const pemAt = (at: number): string => made[at]?.certificatePem ?? "";
    const sent = chainCase.sent ?? [...cas.keys()].slice(1).reverse();
    const keys = await keysUnder(made.at(-1), sent.map(pemAt), chainCase.ips);
    const [chain, roots] = [keys.certificates, trusted.map(pemAt)];
    const ours = await verifyChain(
      chain,
      { trustDomain, roots: roots.map(testAnchor) },
      Date.now(),
    );
    expect(ours.ok ? undefined : ours.error).toBe(refusal);
    if (!ours.ok && !ours.error.startsWith("name_") && !COMPARED_REJECTIONS.includes(name)) return;
    const isUnsupported =
      runtime === "deno" && unsupportedByDeno([...chain, ...roots]) !== undefined;
    const inTls = !isUnsupported && ours.ok;
    const [peer, bundle] = [
      await keysUnder(peerRoot, []),
      [...roots, peerRoot.certificatePem].map(testAnchor),
    ];
    expect({
      openssl: opensslAccepts(chain, roots),
      asClient: await meshAccepts(keys, peer, bundle),
      asServer: await meshAccepts(peer, keys, bundle),
    }).toEqual({
      openssl: ours.ok,
      asClient: inTls,
      asServer: inTls,
    });
  });
}

async function keysUnder(
  issuer: CaKeyPair | undefined,
  sent: readonly string[],
  ips: readonly string[] = [],
): Promise<Keys> {
  const { csrPem, keyPem } = await createCsr(identity);
  const csr = await readCsr(csrPem);
  if (!csr.ok || issuer === undefined) throw new Error("the case has no leaf");
  const request = { ...csr.value, dns: ["server.corp.test"], ips, nowMs: Date.now(), lifetimeMs };
  return {
    identity,
    keyPem,
    certificates: [await issueCertificate(issuer, { ...request, endorsementKeyPem }), ...sent],
  };
}

function opensslAccepts(chain: readonly string[], roots: readonly string[]): boolean {
  writeFileSync(join(directory, "chain"), chain.join(""));
  writeFileSync(join(directory, "roots"), roots.join(""));
  return ["sslclient", "sslserver"].every((purpose) => {
    const args = `verify -auth_level 2 -policy anyPolicy -purpose ${purpose} -trusted roots -untrusted chain chain`;
    return spawnSync("openssl", args.split(" "), { cwd: directory }).status === 0;
  });
}

/** True if a byte of the server, which presents `keys`, reaches the client. */
function meshAccepts(clientKeys: Keys, keys: Keys, trustBundle: string[]): Promise<boolean> {
  const [client, mesh] = [new MeshTls(loop, MESH_ALPNS), new MeshTls(loop, MESH_ALPNS)];
  client.setKeys({ identities: [clientKeys], trustBundle });
  mesh.setKeys({ identities: [keys], trustBundle });
  const fd = listenTcp(loop, "127.0.0.1", 0);
  if (!fd.ok) throw new Error(fd.error);
  const server = { ...localEnd(loop, fd.value), serverName: "a.ironmesh", peers: [identity] };
  const listener = mesh.listen(
    fd.value,
    {
      onAccept(stream) {
        stream.handler = IGNORE;
        stream.write(Uint8Array.of(1), 0, 1);
      },
      onRefused() {},
      onRefusedPeer() {},
      onVerified() {},
      identityFor: () => identity,
      namelessAlpn: "h2",
    },
    keys,
  );
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const refused = (): void => resolve(false);
  const stream = client.dial(
    { is: "mesh", ...server, alpn: MESH_ALPN_STREAMS, as: identity },
    { ...IGNORE, onData: () => resolve(true), onEnd: refused, onClose: refused },
  );
  return promise.finally(() => {
    stream.close();
    listener.stop(true);
  });
}
