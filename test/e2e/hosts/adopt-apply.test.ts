// Tests `meshctl adopt --apply` with real agents. Good steps are promoted. Sabotaged steps are rolled back
// on the host, on its clients and in the config server.

import { afterAll, beforeAll, expect, setDefaultTimeout } from "bun:test";
import { rmSync, writeFileSync } from "node:fs";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(300_000);
const can = await canRun("adopt --apply");
const test = testIf(can);
const [APPS, SHOP, TWIN] = [7400, 7500, 7600];
const SECOND = ADDRESS.b.replace(/\d+$/, "22");
/** An address of host c that b reaches through a dedicated route. */
const ROUTED_ADDRESS = "10.80.0.3";
const ROUTE = `${ROUTED_ADDRESS}/32 via ${ADDRESS.c}`;
const WITHIN = `${12 + PATIENCE * 3}s`;

let mesh: Mesh;
const file = (name: string): string => `${mesh.hosts.directory}/${name}`;
const sh = async (host: HostName, uid: number, script: string): Promise<string> =>
  (await mesh.hosts.run(host, ["bash", "-c", script], { uid })).stdout.trim();
const status = (host: HostName, uid: number, port: number, more = ""): Promise<string> =>
  sh(host, uid, `curl -s -m 5 -o /dev/null -w '%{http_code}' ${more} http://${ADDRESS.b}:${port}/`);
const EVERY_PORT = `curl -s -m 5 -w '%{http_code} ' http://${ADDRESS.b}:${APPS}/ --next -sk -m 5 -w '%{http_code} ' https://${ADDRESS.b}:${APPS + 2}/
  curl -s -m 5 --http2-prior-knowledge http://${ADDRESS.b}:${APPS + 4}/
  timeout 5 head -c 9 < /dev/tcp/${ADDRESS.b}/${APPS + 4} > /dev/null
  timeout 5 head -c 4 < /dev/tcp/${ADDRESS.b}/${APPS + 1}
  exec 3<> /dev/udp/${ADDRESS.b}/${APPS + 3}; echo -n hi >&3; timeout 3 head -c 2 <&3`;

const SHOP_YAML = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop, labels: { app: shop } }
spec:
  hosts: [b]
  serviceAccount: shop
  process: { uid: ${UID.secureOne} }
  services: [{ name: shop, ports: [{ port: ${SHOP}, protocol: HTTP }] }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: shop }
spec:
  selector: { matchLabels: { app: shop } }
  rules:
    - from: [{ source: { serviceAccounts: [client] } }, { source: { ipBlocks: [${ROUTED_ADDRESS}] } }]`;

const OTHER_YAML = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: meanwhile }
spec:
  hosts: [a]
  serviceAccount: client
  process: { uid: 64123 }
  services: [{ name: meanwhile, ports: [{ port: 7700, protocol: TCP }] }]`;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  const [key, certificate] = [file("app.key"), file("app.pem")];
  const made = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=app -keyout ${key} -out ${certificate}`;
  await runOrThrow(["sh", "-c", `${made} && chmod 644 ${key}`]);
  const apps = await mesh.hosts.nodeProgram(
    new URL("../programs/adopt-apps.ts", import.meta.url).pathname,
  );
  const all = ["node", apps, `${APPS}`, key, certificate];
  mesh.hosts.spawn("b", all, { uid: UID.versionOne, log: "apps" });
  const env = { REFUSES: file("refuses") };
  mesh.hosts.spawn("b", ["node", apps, `${SHOP}`], { uid: UID.secureOne, log: "shop", env });
  writeFileSync(file("shop.yaml"), SHOP_YAML);
  await sh("c", 0, `ip addr add ${ROUTED_ADDRESS}/32 dev eth0`);
  await sh("b", 0, `ip route add ${ROUTE}`);
  for (const port of [APPS, SHOP])
    await eventually(
      "the apps respond",
      async () => (await status("c", UID.outside, port)) === "200",
    );
});
afterAll(() => mesh?.down());

const adoptShop = (...args: readonly string[]) =>
  mesh.operate("adopt", "--apply", "-f", file("shop.yaml"), ...args);
const meshStatus = async (): Promise<MeshStatus> =>
  JSON.parse((await mesh.operate("status", "-o", "json")).stdout);
const knowsShop = (): Promise<boolean> => mesh.vipOf("shop").then(Boolean, () => false);
const takesShop = async (): Promise<boolean> =>
  (await sh("b", 0, "nft -s list ruleset; iptables-save")).includes(`${SHOP}`);
const untilPending = () =>
  eventually("the step is applied", async () => (await knowsShop()) && takesShop(), 20_000);
const untilDenied = () =>
  eventually("plaintext is denied", async () => (await status("c", UID.outside, SHOP)) === "403");

/** Expects the host, its client and the config server to be as they were before the step. */
async function expectUndone(): Promise<void> {
  await eventually(
    "the step is rolled back",
    async () => !(await takesShop()) && !(await knowsShop()),
  );
  expect(await status("a", UID.unmanaged, SHOP)).toBe("200");
  expect(await mesh.meshctl("get", "workloads")).not.toContain("shop");
  expect(await mesh.meshctl("host", "grant", "list")).not.toContain("shop");
  // An agent reconnects after its own rollback, and the next step needs its session.
  await eventually("the agents report the server's version", async () => {
    const { hosts, version } = await meshStatus();
    return hosts.every(({ isConnected, ackedVersion }) => isConnected && ackedVersion === version);
  });
}

/** Runs a step, sabotages it, and expects it to be rolled back. Returns the command's stderr. */
async function sabotaged(sabotage: () => unknown, repair: () => unknown): Promise<string> {
  const adopting = adoptShop("--stage-duration", "8s");
  await untilPending().catch(async (cause) => {
    throw new Error(JSON.stringify(await adopting), { cause });
  });
  await sabotage();
  const { code, stderr } = await adopting;
  await repair();
  expect(code).toBe(3);
  await expectUndone();
  return stderr;
}

test("observed hosts are meshed in steps, with no YAML written by hand", async () => {
  const watching = (["a", "b"] as const).map((host) =>
    mesh.adopt(host, "--observe", "--for", "8s"),
  );
  for (const host of ["a", "b"] as const)
    await eventually("the observation rules are installed", async () =>
      (await sh(host, 0, "nft list ruleset")).includes(host === "a" ? "_observed_" : `${APPS + 3}`),
    );
  expect(await sh("a", UID.versionTwo, EVERY_PORT)).toBe("200 200 220 hi");
  expect(await status("c", UID.outside, APPS)).toBe("200");
  for (const { stderr } of await Promise.all(watching)) expect(stderr).toContain("server has this");

  const yaml = await mesh.meshctl("adopt");
  for (const [at, protocol] of ["HTTP", "TCP", "TLS", "UDP", "HTTP2"].entries())
    expect(yaml).toContain(`{ port: ${APPS + at}, protocol: ${protocol} }`);
  expect(yaml).not.toContain("runtime"); // the agents' executable
  expect(yaml).toContain(`1 datagram by uid ${UID.versionTwo} on a`);
  expect((await mesh.operate("adopt", "--apply")).stderr).toContain("need your approval");

  const { code, stdout, stderr } = await mesh.operate(
    "adopt",
    "--apply",
    "--yes",
    "--stage-duration",
    "1s",
  );
  expect({ code, stderr }).toMatchObject({ code: 0 });
  const caller = `for default/uid-${UID.versionTwo} on a`;
  expect(stdout).toContain(`port ${APPS} ${caller}: HTTP 200, as before`);
  expect(stdout).toContain(`port ${APPS + 1} ${caller}: "220", as before`);
  expect(stdout).toContain(`port ${APPS + 2} ${caller}: TLS certificate`);
  expect(await sh("a", UID.versionTwo, EVERY_PORT)).toBe("200 200 220 hi");
  expect(await status("c", UID.outside, APPS)).toBe("200");
  expect(await status("a", UID.unmanaged, APPS)).toBe("403");
  writeFileSync(file("proposal.yaml"), yaml);
  await mesh.meshctl("diff", "-f", file("proposal.yaml"));
  expect(await mesh.meshctl("adopt", "--apply", "--yes")).toContain("nothing to do");
});

test("an app is probed at its own address, though another program has its port at the first one", async () => {
  const version = async () =>
    (JSON.parse(await mesh.meshctl("status", "-o", "json")) as MeshStatus).version;
  const before = await version();
  await sh("b", 0, `ip addr add ${SECOND}/24 dev eth0`);
  const apps = await mesh.hosts.nodeProgram(
    new URL("../programs/adopt-apps.ts", import.meta.url).pathname,
  );
  const twins = [
    [ADDRESS.b, UID.unmanaged],
    [SECOND, UID.versionTwo],
  ] as const;
  for (const [BIND, uid] of twins) {
    mesh.hosts.spawn("b", ["node", apps, `${TWIN}`], { uid, log: `twin-${uid}`, env: { BIND } });
    const curl = `curl -s -m 5 -w '%{http_code}' http://${BIND}:${TWIN}/`;
    await eventually(
      "the second app on the same port responds",
      async () => (await sh("c", UID.outside, curl)) === "200",
    );
  }
  await eventually(
    "the server stores the new address",
    async () => (await version()) > before,
    20_000,
  );
  const yaml = SHOP_YAML.replaceAll("shop", "twin").replace(`${SHOP}`, `${TWIN}`);
  writeFileSync(file("twin.yaml"), yaml.replace(`${UID.secureOne}`, `${UID.versionTwo}`));
  const output = await mesh.meshctl(
    "adopt",
    "--apply",
    "-f",
    file("twin.yaml"),
    "--stage-duration",
    "1s",
  );
  expect(output).toContain(`port ${TWIN} for default/client on a: HTTP 200, as before`);
});

test("a step's host serves mTLS before it captures plaintext, so a late client's host loses no call", async () => {
  const adopting = adoptShop("--confirm-within", "2m", "--stage-duration", "1m");
  const byName = `curl -s -m 5 -o /dev/null -w '%{http_code}' http://shop.default.mesh:${SHOP}/`;
  const isServed = async () => (await sh("a", UID.client, byName)) === "200";
  await eventually("the client calls through the mesh", isServed, 20_000);
  const open = sh("a", UID.client, `${byName}slow -m 30 -d once`);
  // Without an identity, as a client whose host lacks the step.
  expect(await status("c", UID.outside, SHOP)).toBe("200");
  await untilDenied();
  expect(await open).toBe("200");
  await mesh.operate("adopt", "abort");
  expect((await adopting).code).toBe(3);
  await expectUndone();
});

test("a step is rolled back when the app rejects its clients", async () => {
  const output = await sabotaged(
    () => writeFileSync(file("refuses"), ""),
    () => rmSync(file("refuses")),
  );
  expect(output).toContain("for default/client on a: HTTP 200 before, HTTP 403 after");
});

test("a step is rolled back when the route to a client is removed", async () => {
  const output = await sabotaged(
    () => sh("b", 0, `ip route del ${ROUTE}`),
    () => sh("b", 0, `ip route add ${ROUTE}`),
  );
  expect(output).toContain(
    `the route to ${ROUTED_ADDRESS}: via ${ADDRESS.c} dev eth0 before, no route after`,
  );
});

test("a step is rolled back when its policy denies a client that was not observed", async () => {
  expect(await sabotaged(untilDenied, () => {})).toContain("the policy denied 1 calls");
});

test("a step is rolled back when a firewall blocks the mesh port for a client", async () => {
  const rule = `INPUT -s ${ADDRESS.a} -p tcp --dport 15008 -j REJECT`;
  await sh("b", 0, `iptables -I ${rule}`);
  const { stderr } = await adoptShop();
  await sh("b", 0, `iptables -D ${rule}`);
  expect(stderr).toContain("no response (port 15008");
  await expectUndone();
});

test("a step is rolled back on the host and its clients when the agent and the server are killed", async () => {
  const adopting = adoptShop("--confirm-within", WITHIN, "--stage-duration", "7s");
  await untilPending();
  // An unrelated change made during the step survives the undo.
  writeFileSync(file("other.yaml"), OTHER_YAML);
  await mesh.meshctl("apply", "-f", file("other.yaml"), "--now", "--wait");
  expect(await takesShop()).toBe(true);
  await Promise.all([mesh.kill("server"), mesh.kill("b")]);
  const isServed = async () => (await status("a", UID.client, SHOP)) === "200";
  await eventually("requests succeed again", isServed, 20_000);
  expect(await takesShop()).toBe(false);
  expect((await mesh.vipOf("meanwhile")).vip4).toStartWith("240.240.");
  mesh.startServer();
  mesh.startAgent("b");
  expect((await adopting).stderr).toContain("was rolled back");
  await mesh.untilServing("b");
  await expectUndone();
});

test("a wave changes two hosts that probe each other, and a failure on one rolls back both", async () => {
  const apps = await mesh.hosts.nodeProgram(
    new URL("../programs/adopt-apps.ts", import.meta.url).pathname,
  );
  const wave = [
    ["first", "b", 7810, "client"],
    ["left", "a", 7820, "backend"],
    ["right", "b", 7830, "client"],
  ] as const;
  const call = (host: "a" | "b", port: number) =>
    sh(
      "c",
      UID.outside,
      `curl -s -m 5 -o /dev/null -w '%{http_code}' http://${ADDRESS[host]}:${port}/`,
    );
  const documents = wave.map(([name, host, port, client]) => {
    const env = { REFUSES: file(`${name}-refuses`) };
    mesh.hosts.spawn(host, ["node", apps, `${port}`], { uid: 55_000 + port, log: name, env });
    return SHOP_YAML.replaceAll("shop", name)
      .replace("[b]", `[${host}]`)
      .replace(`${UID.secureOne}`, `${55_000 + port}`)
      .replace(`${SHOP}`, `${port}`)
      .replace("[client]", `[${client}]`);
  });
  writeFileSync(file("wave.yaml"), documents.join("\n---"));
  const codes = () => Promise.all(wave.map(([, host, port]) => call(host, port)));
  await eventually("the apps respond", async () => `${await codes()}` === "200,200,200");
  const adopt = (...args: string[]) =>
    mesh.operate("adopt", "--apply", "-f", file("wave.yaml"), ...args);

  const failing = adopt("--stage-duration", "8s");
  const isTaken = async () =>
    (await sh("a", 0, "nft -s list ruleset; iptables-save")).includes("7820");
  await eventually("the second wave is applied", isTaken, 90_000);
  writeFileSync(file("right-refuses"), "");
  const { code, stdout, stderr } = await failing;
  rmSync(file("right-refuses"));
  expect(stdout).toMatch(/left on a.*\(wave 2\)\n.*right on b.*\(wave 2\)/);
  expect([code, stderr]).toEqual([3, expect.stringContaining("right on b was rolled back")]);
  await eventually("both hosts roll back", async () => `${await codes()}` === "403,200,200");
  expect(await mesh.meshctl("host", "grant", "list")).not.toMatch(/left|right/);
  await expectUndone();

  // A new run starts with one step again, so the first service returns to the plan.
  writeFileSync(file("first.yaml"), documents[0] ?? "");
  await mesh.meshctl("delete", "-f", file("first.yaml"), "--now", "--yes", "--wait");
  const passing = await adopt("--stage-duration", "1s");
  expect(passing).toMatchObject({ code: 0 });
  expect(passing.stdout).toContain("port 7820 for default/backend on b: HTTP 200, as before");
  expect(passing.stdout).toContain("port 7830 for default/client on a: HTTP 200, as before");
  expect(await codes()).toEqual(["403", "403", "403"]);
});

test("an operator can abort or promote a step early, and a concurrent step is rejected", async () => {
  const slowly = ["--confirm-within", "10m", "--stage-duration", "5m"];
  const first = adoptShop(...slowly);
  await untilPending();
  expect((await adoptShop()).stderr).toMatch(/is adopting shop on b, with up to \d+ s left/);
  expect(await mesh.meshctl("adopt", "abort")).toMatch(/shop on b .* rolled_back/);
  expect((await first).code).toBe(3);
  await expectUndone();

  const second = adoptShop(...slowly);
  await untilPending();
  const id = /^(\S+) +shop on b .* running/m.exec(await mesh.meshctl("adopt", "status"))?.[1] ?? "";
  expect(await mesh.meshctl("adopt", "promote", id)).toMatch(/shop on b .* promoted/);
  expect((await second).code).toBe(0);
  // The promoted step is persisted on the host.
  await Promise.all([mesh.kill("server"), mesh.kill("b")]);
  mesh.startAgent("b");
  await mesh.untilServing("b");
  expect(await status("c", UID.outside, SHOP, `--interface ${ROUTED_ADDRESS}`)).toBe("200");
  expect(await status("c", UID.outside, SHOP)).toBe("403");
});
