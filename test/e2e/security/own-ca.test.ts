// Tests a mesh under a company's CA from openssl: an RSA root, three intermediates and name
// constraints. Root runs `meshctl ca`, and the server runs as its own user.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { createPrivateKey } from "node:crypto";
import {
  chownSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { createIntermediate } from "#agent/pki/x509.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";

const can = await canRun("an operator's CA");
/** test/deno/mesh-suite.ts sets the variable. */
const isDeno = process.env["IRONMESH_TEST_RUNTIME"] === "deno";
/** It must outlast a server's restart, which takes over 10 s under Deno on a busy machine. */
const LIFETIME_SECONDS = isDeno ? 40 : 20;
/** Deno rejects URI constraints. */
const uri = isDeno ? "" : "permitted;URI:mesh.local,";
const nameConstraints = `critical,${uri}permitted;DNS:example.com,permitted;IP:${ADDRESS.c}/255.255.255.255`;
let mesh: Mesh;
let issuer: string;
let first: string;
let callTcp: () => Promise<{ text: string }>;

function createServerDirectory(path: string): string {
  mkdirSync(path, { mode: 0o700 });
  chownSync(path, UID.server, UID.server);
  return path;
}

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    serverArgs: ["--certificate-lifetime", `${LIFETIME_SECONDS}s`],
    prepare: async ({ directory }, early) => {
      const root = opensslCa(directory, undefined, { key: "RSA" });
      issuer = opensslCa(
        directory,
        opensslCa(directory, root, { key: "P-384", extensions: { nameConstraints } }),
      );
      first = opensslCa(directory, issuer, { key: "RSA", days: 6 });
      const state = early.stateOf("server");
      await early.meshctl("ca", "import", first, "--state-dir", state);
      execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]); // as the unit does
    },
  });
  const client = await mesh.remote("a", UID.client);
  const { vip4: host } = await mesh.vipOf("raw.default.mesh");
  const job = { host, port: BACKEND.counter, send: "abc", ends: true };
  callTcp = () => client.run((kit, o) => kit.converse(o), job);
});
afterAll(() => mesh?.down());

const ca = (...words: string[]) =>
  mesh.meshctl("ca", ...words, "--state-dir", mesh.stateOf("server"));
const isIssuedBy = (cacerts: string): boolean =>
  mesh.clientKey().certificates[1] === readFileSync(`${cacerts}/ca-cert.pem`, "utf8");

async function call(): Promise<void> {
  const [http, tcp] = await Promise.all([mesh.curl("http://web/"), callTcp()]);
  expect([http.code, tcp.text]).toEqual(["200", "3\n"]);
}

const untilCallsSucceed = () =>
  eventually(
    "both calls succeed",
    () =>
      call().then(
        () => true,
        () => false,
      ),
    90_000,
  );

/** Sends requests during `change`, and until all certificates from before it have expired. */
async function underLoad(change: () => Promise<unknown>): Promise<void> {
  let untilMs = Infinity;
  const load = async () => {
    while (Date.now() < untilMs) await Promise.all([call(), Bun.sleep(200)]);
  };
  const changed = change().finally(() => {
    untilMs = Date.now() + (LIFETIME_SECONDS + 3) * 1_000;
  });
  await Promise.all([changed, load()]);
}

describe.skipIf(!can)("a mesh under an imported CA", () => {
  test("carries HTTP and TCP", async () => {
    await untilCallsSucceed();
    expect(isIssuedBy(first)).toBe(true);
  });

  test("warns in `check` and `status` of an intermediate with 6 days left", async () => {
    const warning = /intermediate CA .* expires.*meshctl ca import/s;
    expect((await mesh.check("a")).stdout).toMatch(warning);
    expect((await mesh.operate("status")).stderr).toMatch(warning);
  });

  test("fails no request while a signed CSR replaces the intermediate", async () => {
    const next = opensslCa(mesh.hosts.directory, issuer, { csr: await ca("csr") });
    await underLoad(() => ca("import", next));
    expect(isIssuedBy(next)).toBe(true);
    expect((await mesh.operate("status")).stderr).not.toContain("intermediate CA");
  });

  test("fails no request while the server restarts without a root key", async () => {
    // Otherwise only a quarter of their lifetime may be left for the restart.
    await Promise.all([mesh.renew("a"), mesh.renew("b")]);
    await underLoad(() => mesh.kill("server").then(() => void mesh.startServer()));
  });

  test("recovers by an import after its intermediate has expired", async () => {
    // The openssl command counts lifetimes in days.
    const key = createPrivateKey(readFileSync(`${issuer}/ca-key.pem`));
    const keyPem = String(key.export({ type: "pkcs8", format: "pem" }));
    const signer = { certificatePem: readFileSync(`${issuer}/ca-cert.pem`, "utf8"), keyPem };
    const request = { trustDomain: "mesh.local", nowMs: Date.now(), lifetimeMs: 25_000 };
    const short = await createIntermediate(signer, request);
    const cacerts = opensslCa(mesh.hosts.directory, issuer);
    writeFileSync(`${cacerts}/ca-cert.pem`, short.certificatePem);
    writeFileSync(`${cacerts}/ca-key.pem`, short.keyPem);
    const renewals = () => mesh.log("server").split("server certificate renewed").length;
    await ca("import", cacerts);
    const before = renewals();
    await Bun.sleep(30_000);
    expect(renewals() - before).toBeLessThanOrEqual(3);
    await expect(call()).rejects.toThrow();
    await ca("import", first);
    await untilCallsSucceed();
  });

  test("root does not write through a symlink of the server's user", async () => {
    const [state, target] = [createServerDirectory(mesh.stateOf("hostile")), mesh.stateOf("root")];
    mkdirSync(target, { mode: 0o755 });
    symlinkSync(target, `${state}/ca`);
    await expect(mesh.meshctl("ca", "import", first, "--state-dir", state)).rejects.toThrow(
      "EACCES",
    );
    expect(readdirSync(target)).toEqual([]);
  });
});
