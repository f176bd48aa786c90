// Tests `meshctl ca` with CAs from openssl, and the issuer that reads its files.

import { expect, setSystemTime } from "bun:test";
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { verifyChain } from "#agent/pki/verify-chain.ts";
import { collectCommandRecords } from "#registry/audit/command-records.ts";
import { caWarningsOf } from "#registry/ca/ca-expiry.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { openState, withCaLock } from "#registry/core/state.ts";
import { openMeshKeys } from "#registry/keys/mesh-secret.ts";
import { openCa } from "#registry/main.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import {
  lacksOpenssl,
  type OpensslCaOptions,
  opensslCa,
} from "#test/support/security/openssl-ca.ts";
import { serverOptions } from "#test/support/server/server-options.ts";

const DAY_MS = 86_400_000;
const { afterAll, beforeAll, beforeEach, test } = skipFileIf(lacksOpenssl());
const directory = mkdtempSync(join(tmpdir(), "ironmesh-ca-"));
const under = (issuer?: string, options?: OpensslCaOptions) =>
  opensslCa(directory, issuer, options);
let root: string;
let otherRoot: string;
const extended = (extensions: Record<string, string>) => under(root, { extensions });
let state: string;
const ca = (...words: string[]) => meshctl(["ca", ...words, "--state-dir", state]);
const open = () =>
  Issuer.open("mesh.local", { files: new CaFiles(state), nowMs: () => Date.now() });
const read = (...path: string[]) => readFileSync(join(...path), "utf8");
const INSTALLED = { exitCode: 0, out: expect.stringMatching(/^installed/) };

beforeAll(() => {
  [root, otherRoot] = [under(undefined, { key: "RSA" }), under()];
});
beforeEach(() => {
  setSystemTime();
  state = join(mkdtempSync(join(directory, "state-")), "server");
});
afterAll(() => {
  setSystemTime();
  rmSync(directory, { recursive: true });
});

async function issueVerified(issuer: Issuer) {
  const issued = await issuer.issueServer({ dns: ["localhost"], ips: ["127.0.0.1"] });
  const trust = { trustDomain: "mesh.local", roots: issuer.trustBundle };
  expect(await verifyChain(issued.certificates, trust, Date.now())).toMatchObject({ ok: true });
  return issued;
}

function withFile(name: string, text: string | undefined, cacerts = under(root)): string {
  if (text === undefined) rmSync(join(cacerts, name));
  else writeFileSync(join(cacerts, name), text);
  return cacerts;
}

test.each(["RSA", "P-256", "P-384"] as const)("an imported %s intermediate signs", async (key) => {
  const cacerts = under(under(root), { key });
  expect(await ca("import", cacerts)).toMatchObject(INSTALLED);
  expect((await ca("import", cacerts)).out).toStartWith("unchanged");
  const issuer = await open();
  const [, ...chain] = (await issueVerified(issuer)).certificates;
  expect([...chain, issuer.rootPem].join("")).toBe(read(cacerts, "cert-chain.pem"));
});

test("a root without a key usage, as `openssl req -x509` creates it, is imported", async () => {
  const cacerts = under(under(undefined, { extensions: { keyUsage: "" } }));
  expect(await ca("import", cacerts)).toMatchObject(INSTALLED);
  await issueVerified(await open());
});

const MISTAKES: readonly (readonly [RegExp, () => string])[] = [
  [/ca-crl.pem: .*CRLs/, () => withFile("ca-crl.pem", "")],
  [/ca-cert.pem: it is not PEM/, () => withFile("ca-cert.pem", "text")],
  [/ca-cert.pem: it is self-signed/, () => root],
  [/ca-key.pem: the file is missing/, () => withFile("ca-key.pem", undefined)],
  [/ca-key.pem: .*another certificate/, () => withFile("ca-key.pem", read(root, "ca-key.pem"))],
  [/cert-chain.pem: no chain/, () => withFile("cert-chain.pem", undefined, under(under(root)))],
  [/cert-chain.pem: .* expired/, () => under(under(root, { days: 0 }))],
  [
    /cert-chain.pem: .*path length 0/,
    () => under(extended({ basicConstraints: "CA:TRUE,pathlen:0" })),
  ],
  [/ca-cert.pem: .*not a CA/, () => extended({ basicConstraints: "CA:FALSE" })],
  [/ca-cert.pem: .*keyCertSign/, () => extended({ keyUsage: "cRLSign" })],
  [/ca-cert.pem: .*clientAuth/, () => extended({ extendedKeyUsage: "serverAuth" })],
  [/unknown_critical_extension/, () => extended({ "1.2.3.4": "critical,ASN1:NULL" })],
  [/forbid spiffe:..mesh.local/, () => extended({ nameConstraints: "permitted;URI:other.test" })],
  [/forbid mesh.test/, () => extended({ nameConstraints: "permitted;DNS:other.test" })],
];
for (const [message, create] of MISTAKES)
  test(`import writes nothing, and reports ${message}`, async () => {
    const { exitCode, err } = await ca("import", create(), "--advertise", "mesh.test");
    expect(err).toMatch(message);
    expect([exitCode, existsSync(state)]).toEqual([1, false]);
  });

test("certificates omit the default names that name constraints forbid", async () => {
  const cacerts = extended({ nameConstraints: "critical,permitted;DNS:mesh.test" });
  const { err } = await ca("import", cacerts, "--advertise", "mesh.test");
  expect(err).toMatch(/omits localhost.*metrics over TLS/s);
  await issueVerified(await open());
});

test("a mesh rejects another root, unless its own root has cross-signed it", async () => {
  await ca("import", under(root));
  const issuer = await open();
  const cacerts = under(otherRoot);
  expect((await ca("import", cacerts)).err).toContain("this mesh has another root");
  expect(await issuer.renew()).toBe(false);
  const cross = under(root, { csr: read(otherRoot, "ca.csr") });
  for (const name of ["cert-chain.pem", "root-cert.pem"])
    withFile(name, read(cacerts, name) + read(cross, name), cacerts);
  expect(await ca("import", cacerts)).toMatchObject(INSTALLED);
  expect(await issuer.renew()).toBe(true);
  await issueVerified(issuer);
});

test("a signed CSR is imported without a key, even after a second request", async () => {
  const cacerts = under(root, { csr: (await ca("csr")).out });
  await ca("csr");
  await expect(open()).rejects.toThrow("meshctl ca import");
  expect(await ca("import", cacerts)).toMatchObject(INSTALLED);
  expect(existsSync(join(state, "ca/csr-key.pem"))).toBe(false);
  await issueVerified(await open());
});

test("a leaf ends with the first CA of its chain that expires", async () => {
  expect((await ca("import", under(under(root, { days: 2 })))).err).toContain("Get a new chain");
  const endMs = Date.now() + 2 * DAY_MS;
  setSystemTime(endMs - DAY_MS / 2);
  expect((await issueVerified(await open())).notAfterMs).toBeLessThanOrEqual(endMs);
});

test("the issuer keeps its chain when the file is replaced by another mesh's", async () => {
  await ca("import", under(root));
  const [issuer, own] = [await open(), state];
  state += "-other";
  await open();
  cpSync(join(state, "ca/intermediate.pem"), join(own, "ca/intermediate.pem"));
  await expect(issuer.renew()).rejects.toThrow("ca/intermediate.pem is invalid");
  await issueVerified(issuer);
});

test("the root key stays on the server unless a file outside the state holds it", async () => {
  await open();
  for (const file of [
    join(root, "ca-key.pem"),
    "/dev/null",
    `${state}/ca/root-private.pem`,
    `${state}-no/key`,
  ])
    expect((await ca("move-root-key", file)).exitCode).toBe(1);
  expect(read(state, "ca/root-private.pem")).toContain("PRIVATE KEY");
});

test("with an offline root key, the server warns 90 days ahead until `ca renew` runs", async () => {
  const [issuer, file] = [await open(), `${state}.key`];
  const warnings = () => caWarningsOf(issuer.expiries, Date.now()).caWarnings;
  await ca("move-root-key", file);
  setSystemTime(issuer.notAfterMs - 91 * DAY_MS);
  expect([await issuer.renew(), warnings()]).toEqual([false, undefined]);
  setSystemTime(issuer.notAfterMs - 89 * DAY_MS);
  expect(warnings()?.[0]?.hint).toContain("meshctl ca renew");
  await issueVerified(await open());
  expect((await ca("renew", "--root-key", join(root, "ca-key.pem"))).exitCode).toBe(1);
  expect(await ca("renew", "--root-key", file)).toMatchObject(INSTALLED);
  expect([await issuer.renew(), warnings()]).toEqual([true, undefined]);
  await issueVerified(issuer);
  expect(read(state, "ca/root-private.pem")).not.toContain("PRIVATE KEY");
});

test("the root key is not moved onto itself when ca/ is on other storage", async () => {
  await open();
  renameSync(`${state}/ca`, `${state}-ca`);
  symlinkSync(`${state}-ca`, `${state}/ca`);
  await ca("move-root-key", `${state}-ca/root-private.pem`);
  expect(read(state, "ca/root-private.pem")).toContain("PRIVATE KEY");
});

test("an import keeps a root that a server has created meanwhile", async () => {
  await open();
  renameSync(state, `${state}-started`);
  const cacerts = under(root);
  const importing = (await openCa(serverOptions({ stateDir: state }))).import(cacerts);
  renameSync(`${state}-started`, state);
  await expect(importing).rejects.toThrow("changed during the import");
  expect(read(state, "ca/root-private.pem")).toContain("PRIVATE KEY");
});

test.each([
  ["damaged", () => "text"],
  ["invalid", () => read(under(otherRoot), "ca-cert.pem") + read(state, "ca/intermediate.pem")],
])("a server does not start while its intermediate is %s", async (word, create) => {
  await ca("import", under(root));
  writeFileSync(`${state}/ca/intermediate.pem`, create());
  await expect(open()).rejects.toThrow(`intermediate.pem is ${word}`);
  expect(await ca("import", under(root))).toMatchObject(INSTALLED);
  await issueVerified(await open());
});

test("an import uses the CSR's trust domain, which can change until the first start", async () => {
  const cacerts = under(root, { csr: (await ca("csr", "--trust-domain", "a.test")).out });
  expect((await ca("import", cacerts)).out).toContain("signs for a.test");
  expect(await ca("import", cacerts, "--trust-domain", "b.test")).toMatchObject(INSTALLED);
  openMeshKeys(state);
  expect((await ca("import", cacerts, "--trust-domain", "c.test")).err).toContain("domain b.test");
});

test.each(["trust-domain", "csr-key.pem"])("a symlink at %s is not read", async (name) => {
  await open();
  await ca("move-root-key", `${state}.key`);
  rmSync(`${state}/ca/${name}`, { force: true });
  symlinkSync(`${state}.key`, `${state}/ca/${name}`);
  const words = name === "trust-domain" ? ["renew", "--root-key", `${state}.key`] : ["csr"];
  expect(await ca(...words)).toMatchObject({ err: expect.stringContaining("regular file") });
});

test("a renewal under a clock that is ahead or behind leaves a valid intermediate", async () => {
  const { notAfterMs } = await open();
  await ca("move-root-key", `${state}.key`);
  for (const wrongMs of [notAfterMs, Date.now() - 300 * DAY_MS]) {
    setSystemTime(wrongMs);
    expect(await ca("renew", "--root-key", `${state}.key`)).toMatchObject(INSTALLED);
    setSystemTime();
    const issuer = await open();
    await issueVerified(issuer);
    expect(issuer.notAfterMs).toBeGreaterThanOrEqual(notAfterMs);
  }
});

test("each command that changes the CA leaves one audit record for the server", async () => {
  const collected = async () => {
    const actions: string[] = [];
    await collectCommandRecords(state, {
      appendAudit: async ({ drafts }) => void actions.push(...drafts.map(({ action }) => action)),
    });
    return actions.map((action) => action.split(":")[0]);
  };
  await open();
  await ca("move-root-key", `${state}.key`);
  await ca("renew", "--root-key", `${state}.key`);
  expect(await collected()).toEqual(["ca move-root-key", "ca renew"]);
  rmSync(state, { recursive: true });
  const cacerts = under(root, { csr: (await ca("csr")).out });
  for (const words of [["csr"], ["import", cacerts], ["import", cacerts]]) await ca(...words);
  expect(await collected()).toEqual(["ca csr", "ca import"]);
  expect(await collected()).toEqual([]);
});

test("an import waits for a first start, and then keeps the root that the server created", async () => {
  mkdirSync(state);
  const cacerts = under(root);
  const [imported, issuer] = await withCaLock(state, async () => {
    const running = ca("import", cacerts);
    await Promise.race([running, Bun.sleep(1_000)]);
    return [running, await open()] as const;
  });
  expect(await imported).toMatchObject({ exitCode: 1, err: expect.stringContaining("root") });
  expect(issuer.hasRootKey).toBe(true);
  expect((await open()).anchor).toBe(issuer.anchor);
});

test("a first start waits for a command that is changing the CA", async () => {
  mkdirSync(state);
  await using stack = new AsyncDisposableStack();
  const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
  const config = { stateDir: state, trustDomain: "mesh.local" } as RegistryConfig;
  const [started, hadRoot] = await withCaLock(state, async () => {
    const running = openState(config, deps, stack);
    await Promise.race([running, Bun.sleep(1_000)]);
    return [running, new CaFiles(state).readRoot() !== undefined] as const;
  });
  expect([hadRoot, (await started).issuer.hasRootKey]).toEqual([false, true]);
});
