// Tests the verdict of a Deno server on resumed sessions with valid chains of company CAs. An agent
// under Bun must never offer a session that this server would reject.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import tls from "node:tls";
import { MESH_ALPN_STREAMS, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { IGNORE } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { unsupportedByDeno } from "#agent/pki/deno-limits.ts";
import { createCsr, issueCertificate, readCsr } from "#agent/pki/x509.ts";
import { CHAIN_CASES, type ChainCase, createCas } from "#test/support/security/company-chains.ts";
import { endorsementKeyPem, testAnchor } from "#test/support/security/endorsement.ts";
import { deno, denoEnvironment } from "./deno.ts";

const identity = "spiffe://mesh.corp.test/ns/default/sa/a";
/** The server's replies. A resumed session gets one verdict before a change of the roots, and one after. */
const [FULL, RESUMED, REJECTED_LATER] = ["true", "true,true", "true,false"];
/** Deno verifies these chains only in a full handshake. */
const NEED_FULL_HANDSHAKE = [
  "a P-521 root",
  "an RSA-PSS signature",
  "no key identifier",
  "a permitted DNS domain",
  "address constraints and no address",
  "constraints on other name forms",
];

if (deno !== undefined) underDeno(deno);

function underDeno(runtime: string): void {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-resumed-"));
  const loop = new Loop();
  let servers: ChildProcessWithoutNullStreams;
  beforeAll(async () => {
    const args = ["run", "-A", "--no-check", "test/deno/verdict-server.ts"];
    servers = spawn(runtime, args, { env: denoEnvironment(directory) });
    await loop.start();
  });
  afterAll(async () => {
    loop.stop();
    servers.kill();
    await once(servers, "exit");
    rmSync(directory, { recursive: true });
  });

  test("an agent resumes exactly the sessions that stay valid when the server's roots change", async () => {
    const found: Record<string, readonly string[]> = {};
    for (const [name, chainCase] of Object.entries(CHAIN_CASES)) {
      if (chainCase.refusal !== undefined) continue;
      const { certificates, keyPem, trustBundle } = await keysOf(directory, chainCase);
      if (unsupportedByDeno([...certificates, ...trustBundle]) !== undefined) continue;
      const cert = certificates.join("");
      servers.stdin.write(`${JSON.stringify([cert, keyPem, trustBundle.join("")])}\n`);
      const port = Number(String(await once(servers.stdout, "data")));
      const agent = new MeshTls(loop, MESH_ALPNS);
      agent.setKeys({
        identities: [{ identity, certificates, keyPem }],
        trustBundle: trustBundle.map(testAnchor),
      });
      const forced = await resume({ host: "127.0.0.1", port, cert, key: keyPem });
      found[name] = [forced, await dial(agent, port), await dial(agent, port)];
    }
    expect(found).toEqual(
      Object.fromEntries([
        ...Object.keys(found).map((name) => [name, [RESUMED, FULL, RESUMED]]),
        ...NEED_FULL_HANDSHAKE.map((name) => [name, [REJECTED_LATER, FULL, FULL]]),
      ]),
    );
  }, 300_000);
}

async function keysOf(directory: string, { cas, roots = [0], sent }: ChainCase) {
  const made = createCas(directory, cas);
  const pemAt = (at: number): string => made[at]?.certificatePem ?? "";
  const { csrPem, keyPem } = await createCsr(identity);
  const [csr, issuer] = [await readCsr(csrPem), made.at(-1)];
  if (!csr.ok || issuer === undefined) throw new Error("the case has no leaf");
  const request = { ...csr.value, dns: ["a.corp.test"], nowMs: Date.now(), lifetimeMs: 600_000 };
  const issuers = (sent ?? [...cas.keys()].slice(1).reverse()).map(pemAt);
  const certificates = [
    await issueCertificate(issuer, { ...request, endorsementKeyPem }),
    ...issuers,
  ];
  return { certificates, keyPem, trustBundle: roots.map(pemAt) };
}

/** The reply to the second connection of a client that always resumes. */
async function resume(target: tls.ConnectionOptions): Promise<string> {
  const options = { ...target, rejectUnauthorized: false };
  const first = tls.connect(options);
  const [[session]] = await Promise.all([once(first, "session"), text(first)]);
  return text(tls.connect({ ...options, session }));
}

function dial(agent: MeshTls, port: number): Promise<string> {
  const server = { address: "127.0.0.1", port, serverName: "a.ironmesh", peers: [identity] };
  return new Promise((resolve) =>
    agent.dial(
      { is: "mesh", ...server, alpn: MESH_ALPN_STREAMS, as: identity },
      {
        ...IGNORE,
        onData(stream, bytes, start, end) {
          resolve(Buffer.from(bytes.subarray(start, end)).toString());
          stream.close();
        },
        onClose: (_, reason) => resolve(JSON.stringify(reason)),
      },
    ),
  );
}
