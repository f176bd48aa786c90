// Tests real agents under load, while their mesh moves to a real Vault and then loses it.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { chownSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { TestVault } from "#test/support/security/vault.ts";
import { httpsFiles, mountPki, newRoot, runPage } from "#test/support/security/vault-pki.ts";

const can = await canRun("a mesh under Vault");
const LEAF_SECONDS = 30;
let mesh: Mesh;
let vault: TestVault;
let rootPem: string;
let config: string;
let call: () => Promise<void>;
const serverArgs = ["--certificate-lifetime", `${LEAF_SECONDS}s`];

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    serverArgs,
    prepare: async (hosts) => {
      const { directory } = hosts;
      const [tls, namespace] = [httpsFiles(directory), hosts.namespaceOf("c")];
      vault = await TestVault.start(tls, namespace);
      await mountPki(vault, "pki");
      rootPem = await newRoot(vault);
      const { roleId, secretId } = runPage(vault, directory, ["ip", "netns", "exec", namespace]);
      writeFileSync(`${directory}/secret-id`, secretId, { mode: 0o600 });
      chownSync(`${directory}/secret-id`, UID.server, UID.server);
      config = `${directory}/server.conf`;
      const lines = [
        `vault-address ${vault.httpsUrl}`,
        `vault-ca-file ${tls.ca}`,
        `vault-role-id ${roleId}`,
        `vault-secret-id-file ${directory}/secret-id`,
        "vault-ttl 200s", // the renewal becomes due during the outage
      ];
      writeFileSync(config, lines.join("\n"));
    },
  });
  const client = await mesh.remote("a", UID.client);
  const { vip4: host } = await mesh.vipOf("raw.default.mesh");
  const job = { host, port: BACKEND.counter, send: "abc", ends: true };
  call = async () => {
    expect((await mesh.curl("http://web/")).code).toBe("200");
    expect((await client.run((kit, o) => kit.converse(o), job)).text).toBe("3\n");
  };
  await eventually("requests succeed", () =>
    call().then(
      () => true,
      () => false,
    ),
  );
});
afterAll(async () => {
  await vault?.stop();
  await mesh?.down();
});

const intermediate = (): string => mesh.clientKey().certificates[1] ?? "";

async function underLoad(change: () => Promise<void>): Promise<void> {
  let isDone = false;
  const load = async () => {
    while (!isDone) await call().then(() => Bun.sleep(250));
  };
  await Promise.all([
    load(),
    change().finally(() => {
      isDone = true;
    }),
  ]).catch((cause: unknown) => {
    for (const name of ["server", "agent-a", "agent-b"])
      console.error(name, mesh.log(name).replace(/^\{"start_time".*\n/gm, ""));
    throw cause;
  });
}

async function restartServer(): Promise<void> {
  const starts = () => mesh.log("server").split("server started").length;
  const before = starts();
  // On a busy machine, the restart can take half of the short lifetime.
  await Promise.all([mesh.renew("a"), mesh.renew("b")]);
  await mesh.kill("server");
  mesh.startServer();
  await eventually("the server starts", () => starts() > before, 30_000);
}

/** Whether `status`, `check` and the alert's metric report the intermediate. */
async function warnings(): Promise<boolean[]> {
  const token = readFileSync(`${mesh.stateOf("server")}/operator-token`, "utf8").trim();
  const curl = ["curl", "-sk", "--oauth2-bearer", token, `https://${ADDRESS.c}:15010/metrics`];
  return [
    (await mesh.operate("status")).stderr.includes("intermediate CA"),
    (await mesh.check("a")).stdout.includes("intermediate CA"),
    /^ironmesh_server_ca_warnings 1$/m.test((await mesh.hosts.run("c", curl, { uid: 0 })).stdout),
  ];
}

describe.skipIf(!can)("a mesh with Vault", () => {
  test("a first start that Vault denies exits with code 2, and creates no CA", async () => {
    const state = mesh.stateOf("denied");
    const ran = await mesh.operate(
      "server",
      "--config",
      config,
      "--state-dir",
      state,
      "--vault-pki-mount",
      "other",
      "--listen",
      "127.0.0.1:15011",
    );
    expect(ran.stderr).toContain("policy denies");
    expect([ran.code, existsSync(`${state}/ca`)]).toEqual([2, false]);
  });

  test("one command moves it from the built-in root, and no request fails", async () => {
    await underLoad(async () => {
      serverArgs.push("--config", config);
      await restartServer();
      await eventually("status names the command", async () =>
        (await mesh.operate("status")).stderr.includes("meshctl ca rotate --vault"),
      );
      const state = ["--config", config, "--state-dir", mesh.stateOf("server")];
      const command = [mesh.executable ?? "", "ca", "rotate", "--vault", ...state];
      const as = { uid: 0 };
      expect(await mesh.hosts.run("c", command, as, 120_000)).toMatchObject({ code: 0 });
      expect(await warnings()).toEqual([false, false, false]);
    });
    expect(readFileSync(`${mesh.stateOf("server")}/ca/root-private.pem`, "utf8")).toBe(rootPem);
    expect(new X509Certificate(intermediate()).issuer).toBe(new X509Certificate(rootPem).subject);
  });

  test("no request fails in an outage of three leaf lifetimes with a restart, or in the renewal", async () => {
    const before = intermediate();
    await underLoad(async () => {
      await vault.kill();
      const outage = Bun.sleep(3_000 * LEAF_SECONDS);
      await Bun.sleep(1_000 * LEAF_SECONDS);
      expect(await warnings()).toEqual([true, true, true]);
      await restartServer();
      await outage;
      expect(intermediate()).toBe(before);
      await vault.resume();
      await eventually(
        "the workload has a new intermediate",
        () => intermediate() !== before,
        60_000,
      );
      expect(await warnings()).toEqual([false, false, false]);
    });
  });
});
