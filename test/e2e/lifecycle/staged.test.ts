// Tests the stages of `meshctl apply` with real agents under load, also while the CLI and servers die.
// test/bench/health/ stages generated changes of many kinds.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { hasEnded } from "#agent/api/operator/change-phases.ts";
import type { StagedView } from "#agent/api/staging/staged-change.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import {
  ON_CONSUL,
  SECOND_PORT,
  startConsul,
  startSecondServer,
} from "#test/e2e/support/two-servers.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("staged changes");
const WITHIN_MS = 90_000;
/** On a busy host a request counts as slow only after seconds, and a verdict needs five samples. */
const STAGE = "5s";
const HANGS = "fault: { delay: { fixedDelay: 60s, percentage: { value: 100 } } }";
const FAILS = "rewrite: { uri: /status/500/ }";
const CART = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: cart, namespace: shop }
spec:
  hosts: [b]
  serviceAccount: cart
  process: { uid: 4310 }
  services: [{ name: cart, ports: [{ port: 80, targetPort: 4310, protocol: HTTP }] }]
`;
let mesh: Mesh;
let url = "";

const marks = (text: string) => `headers: { response: { set: { x-mark: ${text} } } }`;
const markNow = async () => /^x-mark: (\w+)/m.exec((await mesh.curl("-i", url)).body)?.[1];
const untilMark = (text: string) =>
  eventually(`responses have the mark ${text}`, async () => (await markNow()) === text, WITHIN_MS);

/** The load is light, because a server must restart beside it before the deadline of a change. */
function spawnLoad(to: string) {
  const load = `setInterval(() => http.get("${to}", (r) => r.resume()).on("error", () => {}), 100)`;
  return mesh.hosts.spawn("a", ["node", "-e", load], { uid: UID.client, log: "load" });
}

async function startLoad(): Promise<void> {
  url = `http://${(await mesh.vipOf("web.default.mesh")).vip4}/`;
  // Slowness is relative to the baseline. A fast app would let a busy machine roll back a good change.
  spawnLoad(`${url}slow/200`);
  await mesh.curl(url); // a change is staged only if it affects a recorded call
}

const route = (name: string, namespace: string, field: string) => `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: ${name}, namespace: ${namespace} }
spec: { hosts: [${name}], http: [{ route: [{ destination: { host: ${name} } }], ${field} }] }`;

function applyArgs(field: string): string[] {
  const file = `${mesh.hosts.directory}/staged.yaml`;
  writeFileSync(file, route("web", "default", field));
  return ["apply", "-f", file, "--stage-duration", STAGE, "-o", "json"];
}

/** Starts the change, and kills the CLI and the first server once the client's host runs it. */
async function killDuring(mark: string): Promise<void> {
  const env = { IRONMESH_CONFIG: `${mesh.hosts.directory}/contexts`, IRONMESH_CONTEXT: "e2e" };
  const command = [mesh.executable ?? "", ...applyArgs(marks(mark))];
  const cli = mesh.hosts.spawn("c", command, { uid: 0, env, log: "cli" });
  await untilMark(mark);
  cli.kill("SIGKILL");
  await mesh.kill("server");
}

const result = () =>
  eventually(
    "the change ends",
    async () => {
      const { stdout } = await mesh.operate("rollout", "stage", "status", "-o", "json");
      const [latest]: StagedView[] = JSON.parse(stdout || "[]");
      return latest !== undefined && hasEnded(latest) && latest;
    },
    WITHIN_MS,
  );

describe.skipIf(!can)("with one server", () => {
  beforeAll(async () => {
    mesh = await Mesh.up();
    await startLoad();
  });
  afterAll(() => mesh?.down());

  test("a good change is promoted although the CLI dies and the server restarts", async () => {
    await killDuring("first");
    mesh.startServer();
    const notes = [expect.stringMatching(/\d+ calls succeeded with the change/)];
    expect(await result()).toMatchObject({ phase: "promoted", canaries: ["a"], notes });
    expect(await mesh.meshctl("get", "virtualservice", "web", "-o", "yaml")).toContain("first");
  });

  test("a change that makes requests hang is rolled back", async () => {
    const { code, stderr } = await mesh.operate(...applyArgs(HANGS), "--wait");
    expect(stderr).toMatch(/default\/client -> web.default.mesh: .* were slow or hung/);
    expect([code, await markNow()]).toEqual([3, "first"]);
  });

  test("a change that makes requests fail is rolled back, also if all risks are confirmed", async () => {
    const { code, stderr } = await mesh.operate(...applyArgs(FAILS), "--wait", "--yes");
    expect([code, await markNow()], stderr).toEqual([3, "first"]);
  });

  test("a route's own error status rolls back nothing once the operator has confirmed it", async () => {
    const rejects = `${marks("other")}, fault: { abort: { httpStatus: 429, percentage: { value: 50 } } }`;
    const { staged } = JSON.parse(await mesh.meshctl(...applyArgs(rejects), "--yes"));
    expect(staged.phase).toBe("promoted");
    await mesh.meshctl("resource", "undo", `${staged.version}`, "--wait", "--now");
  });

  test("two teams' changes run together, and only the harmful one is rolled back", async () => {
    const app = `http.createServer((q, s) => s.writeHead(q.url === "/" ? 200 : 500).end()).listen(4310)`;
    mesh.hosts.spawn("b", ["node", "-e", app], { uid: 4310, log: "shop" });
    await mesh.meshctl("host", "grant", "add", "b", "shop/cart");
    await mesh.apply(CART);
    const cart = `http://${(await mesh.vipOf("cart.shop.mesh")).vip4}/`;
    const isUp = async () => (await mesh.curl(cart).catch(() => undefined))?.code === "200";
    await eventually("the cart responds", isUp);
    const load = spawnLoad(cart);
    const file = `${mesh.hosts.directory}/cart.yaml`;
    writeFileSync(file, route("cart", "shop", FAILS));
    const [bad, good] = await Promise.all([
      mesh.operate("apply", "-f", file, "--stage-duration", STAGE, "-o", "json"),
      mesh.operate(...applyArgs(`${marks("first")}, timeout: 20s`)),
    ]);
    load.kill();
    expect([bad.code, good.code], bad.stderr + good.stderr).toEqual([3, 0]);
    const views: StagedView[] = [bad, good].map(({ stdout }) => JSON.parse(stdout).staged);
    const lastStartMs = Math.max(...views.map(({ startedAtMs }) => startedAtMs));
    expect(views.map(({ endedAtMs = 0 }) => endedAtMs > lastStartMs)).toEqual([true, true]);
    await eventually("the cart works", isUp);
  });

  test("agents roll back at the deadline without any server", async () => {
    await killDuring("second");
    await untilMark("first");
    mesh.startServer();
    const notes = [expect.stringContaining("the deadline passed")];
    expect(await result()).toMatchObject({ phase: "rolled_back", notes });
    expect(await markNow()).toBe("first");
  });
});

describe.skipIf(!can)("with two servers on Consul", () => {
  beforeAll(async () => {
    mesh = await Mesh.up({ serverArgs: ON_CONSUL, prepare: startConsul });
    await startSecondServer(mesh);
    await startLoad();
  });
  afterAll(() => mesh?.down());

  test("the second server finishes the change of a dead one", async () => {
    await eventually(
      "the first server lists the second",
      async () => {
        const { code, stdout } = await mesh.operate("server", "list");
        return code === 0 && stdout.includes(`${ADDRESS.c}:${SECOND_PORT}`);
      },
      WITHIN_MS,
    );
    await killDuring("first");
    expect(await result()).toMatchObject({ phase: "promoted", canaries: ["a"] });
    expect(await markNow()).toBe("first");
  });
});
