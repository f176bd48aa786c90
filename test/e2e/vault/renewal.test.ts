// Tests the renewal of the intermediate against a real Vault. The tests trigger each check themselves.

import { afterAll, beforeAll, beforeEach, describe, expect, test } from "bun:test";
import { cpSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { SILENT_LOG } from "#agent/base/log.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { x509 } from "#agent/pki/x509-package.ts";
import { caWarningsOf } from "#registry/ca/ca-expiry.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import type { VaultOptions } from "#registry/credentials/vault/vault-config.ts";
import { VaultRenewal } from "#registry/credentials/vault/vault-renewal.ts";
import { loadServerConfig } from "#registry/main.ts";
import { startRegistry } from "#registry/registry.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { TestVault } from "#test/support/security/vault.ts";
import {
  httpsFiles,
  mountPki,
  newIssuer,
  newRoot,
  POLICY,
  runPage,
  write,
} from "#test/support/security/vault-pki.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { serverOptions } from "#test/support/server/server-options.ts";

const can = await canRun("renewal through Vault");
const clock = systemClock();
let [directory, file, rootPem] = ["", "", ""];
let vault: TestVault;
let login: ReturnType<typeof runPage>;

const setCredential = (text: string) => writeFileSync(file, text, { mode: 0o640 });
const setPolicy = (policy: string) => write(vault, "sys/policy/ironmesh", { policy });
const keysOf = async (path: string) =>
  (await vault.request<{ data: { keys: string[] } }>("GET", `${path}?list=true`)).data.keys;
const configOf = (options: VaultOptions, stateDir = mkdtempSync(`${directory}/state-`)) =>
  loadServerConfig(
    serverOptions({
      stateDir,
      listen: "127.0.0.1:0",
      vaultAddress: vault.url,
      ...(options.vaultRoleId ? { vaultSecretIdFile: file } : { vaultTokenFile: file }),
      ...options,
    }),
  );

async function open(options: VaultOptions = {}, stateDir?: string) {
  const config = await configOf(options, stateDir);
  if (config.vault === undefined) throw new Error("no Vault");
  const files = new CaFiles(config.stateDir);
  let next = Promise.withResolvers<{ afterMs: number; run(): void }>();
  const after = (afterMs: number, run: () => void) => {
    next.resolve({ afterMs, run });
    return { cancel() {} };
  };
  const timers = { ...systemTimers(), after };
  const renewal = new VaultRenewal(config.vault, { files, clock, timers, log: SILENT_LOG });
  await renewal.ensureCa();
  const issuer = await Issuer.open(config.trustDomain, { files, vault: renewal, nowMs: Date.now });
  renewal.start(issuer);
  await next.promise;
  const check = async () => {
    const { run } = await next.promise;
    next = Promise.withResolvers();
    run();
    const [{ afterMs }, isRenewed] = [await next.promise, await issuer.renew()];
    const { caWarnings = [] } = caWarningsOf(issuer.expiries, Date.now());
    return { afterMs, isRenewed, hints: caWarnings.map(({ hint }) => hint).join() };
  };
  return { issuer, files, check };
}

const HEALTHY = { isRenewed: false, hints: "" };
const RENEWED = { isRenewed: true, hints: "" };
const warned = (text: string) => ({ isRenewed: false, hints: expect.stringContaining(text) });

describe.skipIf(!can)("a server with Vault", () => {
  beforeAll(async () => {
    directory = mkdtempSync(`${tmpdir()}/ironmesh-vault-test-`);
    file = `${directory}/credential`;
    vault = await TestVault.start(httpsFiles(directory));
    login = runPage(vault, directory);
  });
  beforeEach(async () => {
    for (const mount of ["pki", "corp"]) {
      await vault.request("DELETE", `sys/mounts/${mount}`);
      await mountPki(vault, mount);
    }
    rootPem = await newRoot(vault, "pki", { key_type: "ec", not_before_duration: "1h" });
    setCredential(login.token);
    await setPolicy(POLICY);
  });
  afterAll(async () => {
    await vault?.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  test("gets its own backdated intermediate, which can sign no CA", async () => {
    const [{ issuer, check }, other] = [await open(), await open({ vaultPkiMount: "pki/" })];
    expect([issuer.rootPem, other.issuer.rootPem]).toEqual([rootPem, rootPem]);
    expect(issuer.intermediate.certificatePem).not.toBe(other.issuer.intermediate.certificatePem);
    const own = new x509.X509Certificate(issuer.intermediate.certificatePem);
    expect(own.getExtension(x509.BasicConstraintsExtension)?.pathLength).toBe(0);
    expect(own.toString("text")).toContain("spiffe://mesh.local");
    expect(Date.now() - own.notBefore.getTime()).toBeGreaterThanOrEqual(300_000);
    expect(await check()).toEqual({ ...HEALTHY, afterMs: 300_000 });
  });

  test("verifies Vault's HTTPS certificate", async () => {
    const vaultAddress = vault.httpsUrl;
    await expect(open({ vaultAddress })).rejects.toThrow("certificate");
    await open({ vaultAddress, vaultCaFile: `${directory}/ca.pem` });
  });

  test("follows a shortened lifetime, and replaces an expired intermediate", async () => {
    await write(vault, "sys/mounts/pki/tune", { default_lease_ttl: 5, max_lease_ttl: 5 });
    const { issuer, check } = await open();
    expect(issuer.notAfterMs - Date.now()).toBeLessThan(7_000);
    await write(vault, "sys/mounts/pki/tune", { max_lease_ttl: "1h" });
    await Bun.sleep(issuer.notAfterMs - Date.now() + 1);
    expect(await check()).toEqual({ ...RENEWED, afterMs: 1_000 });
  });

  test("uses a mount that is an intermediate, and follows its next issuer", async () => {
    const corp = await newRoot(vault, "corp", { not_before_duration: "1h" });
    await newIssuer(vault, "120h");
    await expect(open()).rejects.toThrow("issuers/import/cert");
    await write(vault, "pki/issuers/import/cert", { pem_bundle: corp });
    const { issuer, files, check } = await open();
    await newIssuer(vault, "8760h", "30s"); // too new for hosts with slow clocks
    expect(await check()).toMatchObject(warned("new default issuer"));
    const next = await newIssuer(vault, "8760h");
    expect(await check()).toMatchObject(RENEWED);
    expect([issuer.rootPem, files.readIntermediate()?.issuers]).toEqual([corp, [next]]);
  });

  test("reports another root, and requests no certificate under it", async () => {
    const { check } = await open();
    await newRoot(vault);
    const before = await keysOf("pki/certs");
    expect(await check()).toMatchObject(warned("meshctl ca rotate --vault"));
    expect(await keysOf("pki/certs")).toEqual(before);
  });

  test("rejects a chain that hosts would reject", async () => {
    await newRoot(vault, "pki", { key_type: "ed25519" });
    await expect(open()).rejects.toThrow("unsupported key");
  });

  test("renews a periodic token, reports a revoked one, and reads its replacement", async () => {
    const { auth } = await vault.request<{ auth: { client_token: string } }>(
      "POST",
      "auth/token/create",
      { policies: ["ironmesh"], period: 90 },
    );
    const token = auth.client_token;
    setCredential(token);
    const { check } = await open();
    expect(await check()).toEqual({ ...HEALTHY, afterMs: 30_000 });
    expect(await write(vault, "auth/token/lookup", { token })).toHaveProperty("last_renewal");
    await write(vault, "auth/token/revoke", { token });
    expect(await check()).toMatchObject(warned(`write a valid credential to ${file}`));
    setCredential(vault.rootToken); // not renewable
    expect(await check()).toMatchObject(HEALTHY);
  });

  test("returns to the normal interval once a token has passed its maximum TTL", async () => {
    const { check } = await open();
    const { auth } = await vault.request<{ auth: { client_token: string } }>(
      "POST",
      "auth/token/create",
      { policies: ["ironmesh"], explicit_max_ttl: "6s" },
    );
    setCredential(auth.client_token);
    expect((await check()).afterMs).toBeLessThanOrEqual(2_000);
    await Bun.sleep(7_000);
    expect(await check()).toEqual({ ...warned("write a valid credential"), afterMs: 300_000 });
  });

  test("leaves no AppRole token behind, and reports a wrong secret ID", async () => {
    setCredential(login.secretId);
    const before = await keysOf("auth/token/accessors");
    const { check } = await open({ vaultRoleId: login.roleId });
    expect(await keysOf("auth/token/accessors")).toEqual(before);
    setCredential("wrong");
    expect(await check()).toMatchObject(warned("write a valid credential"));
  });

  test("reports a withdrawn policy and a sealed Vault before the renewal is due", async () => {
    const { check } = await open();
    await setPolicy(POLICY.replace("pki/", "other/"));
    expect(await check()).toMatchObject(warned("policy denies"));
    await write(vault, "sys/seal");
    expect(await check()).toMatchObject({ ...warned("Vault is sealed"), afterMs: 30_000 });
    await vault.kill();
    await vault.resume();
  });

  test("sends its namespace, follows no redirect, and does not repeat an echoed token", async () => {
    using standby = Bun.serve({
      hostname: "127.0.0.1",
      port: 0,
      fetch: ({ headers, url }) =>
        Response.json(
          { errors: [headers.get("x-vault-namespace"), headers.get("x-vault-token")] },
          { status: 307, headers: { location: vault.url + new URL(url).pathname } },
        ),
    });
    const options = { vaultAddress: standby.url.href, vaultNamespace: "a/b" };
    await expect(open(options)).rejects.toThrow("307 (a/b; REDACTED)");
  });

  test("checks again soon while a rotation's CA is not yet on the disk", async () => {
    const { issuer, files, check } = await open();
    files.readRoot = () => undefined;
    issuer.renew = async () => false;
    expect((await check()).afterMs).toBe(10_000);
  });

  test("two servers that start from a copy with an expired intermediate each get their own", async () => {
    const old = `${directory}/old`;
    await write(vault, "sys/mounts/pki/tune", { default_lease_ttl: "5s", max_lease_ttl: "5s" });
    const { issuer } = await open({}, old);
    await write(vault, "sys/mounts/pki/tune", { max_lease_ttl: "720h" });
    await eventually("the expiry", () => Date.now() > issuer.notAfterMs + 1_000);
    const keys = ["one", "two"].map(async (name) => {
      cpSync(old, `${old}-${name}`, { recursive: true });
      const { gossipPort: _, ...config } = await configOf({}, `${old}-${name}`);
      const server = await startRegistry(
        { ...config, advertise: ["127.0.0.1"] },
        { clock, timers: systemTimers(), log: SILENT_LOG },
      );
      await eventually("the server has a valid certificate", () =>
        apiRequest(server, "GET", "/spiffe/keys").catch(() => false),
      ).finally(() => server.close());
      return new CaFiles(config.stateDir).readIntermediate()?.keyPem;
    });
    expect(new Set([issuer.intermediate.keyPem, ...(await Promise.all(keys))]).size).toBe(3);
  });

  test("needs Vault only at its first start, and renews its certificate while Vault hangs", async () => {
    const lines: string[] = [];
    const record = (line: string) => void lines.push(line);
    const deps = {
      clock,
      timers: systemTimers(),
      log: { ...SILENT_LOG, info: record, warn: record },
    };
    const start = async (vaultAddress: string) => {
      const { gossipPort: _, ...config } = await configOf({ vaultAddress }, `${directory}/server`);
      return startRegistry({ ...config, certificateLifetimeMs: 10_000 }, deps);
    };
    await expect(start("http://127.0.0.1:1")).rejects.toThrow("request to Vault");
    await (await start(vault.url)).close();
    using hanging = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
    const server = await start(`http://127.0.0.1:${hanging.port}`);
    await eventually("a renewal", () => lines.includes("server certificate renewed"));
    await server.close();
    expect(server.trustBundle.map(rootOf)).toEqual([rootPem]);
    expect(lines.join()).not.toContain("Vault cannot renew"); // the request was still open
  });
});
