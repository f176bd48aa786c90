// Tests a Rollout with real agents, a real config server and mesh-unaware apps. A bad version is
// rolled back before it affects 100 of 10,000 requests, and a good version ends up with all
// traffic.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { RolloutView } from "#agent/api/ironmesh/rollout-status.ts";
import type { Behaviour, VersionCounts } from "#test/e2e/programs/two-versions.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID, VERSIONS } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const REQUESTS_MAX = 10_000;
const AFFECTED_MAX = 100;
const AT_ONCE = 32;
const can = await canRun("rollouts");
let mesh: Mesh;
let program = "";
let shop = "";

const workload = (version: 1 | 2, uid: number, port: number): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop-v${version}, labels: { app: shop, version: v${version} } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${uid} }
  services: [{ name: shop, ports: [{ port: 80, targetPort: ${port}, protocol: HTTP }] }]
---`;
const SHOP = `${workload(1, UID.versionOne, VERSIONS.one)}${workload(2, UID.versionTwo, VERSIONS.two)}
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: shop }
spec:
  host: shop
  subsets: [{ name: v1, labels: { version: v1 } }, { name: v2, labels: { version: v2 } }]
`;
const rollout = (steps: string, more = "", stepDuration = "1s"): string => `
apiVersion: ironmesh.dev/v1
kind: Rollout
metadata: { name: shop }
spec:
  from: { host: shop, subset: v1 }
  to: { host: shop, subset: v2 }
  steps: ${steps}
  stepDuration: ${stepDuration}
${more}`;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  program = await mesh.hosts.nodeProgram(
    new URL("../programs/two-versions.ts", import.meta.url).pathname,
  );
  for (const [version, uid, port] of [
    ["v1", UID.versionOne, VERSIONS.one],
    ["v2", UID.versionTwo, VERSIONS.two],
  ] as const)
    mesh.hosts.spawn("b", ["node", program, "serve", version, `${port}`], { uid, log: version });
  await mesh.apply(SHOP);
  shop = (await mesh.vipOf("shop.default.mesh")).vip4;
});
afterAll(() => mesh?.down());

/** Sets the error rate and latency of v2. */
async function behave(behaviour: Behaviour): Promise<void> {
  const url = `http://127.0.0.1:${VERSIONS.two}/behaviour`;
  const args = ["curl", "-sf", "-X", "PUT", "-d", JSON.stringify(behaviour), url];
  await eventually(
    "the second version responds",
    async () => (await mesh.hosts.run("b", args, { uid: UID.versionTwo })).code === 0,
  );
}

async function sendRequests(count: number): Promise<VersionCounts> {
  const args = [shop, "80", `${count}`, `${AT_ONCE}`, "shop"];
  const ran = await mesh.hosts.run(
    "a",
    ["node", program, "ask", ...args],
    { uid: UID.client },
    120_000,
  );
  if (ran.code !== 0) throw new Error(`the client: ${ran.stderr}`);
  return JSON.parse(ran.stdout) as VersionCounts;
}

async function status(): Promise<RolloutView | undefined> {
  const { code, stdout } = await mesh.operate("rollout", "status", "shop", "-o", "json");
  const [view] = JSON.parse(stdout);
  expect(code).toBe(view.phase === "rolled_back" ? 3 : 0);
  return view;
}

describe.skipIf(!can)(`a Rollout with up to ${REQUESTS_MAX} requests`, () => {
  test.each<[string, Behaviour]>([
    ["always fails", { failing: 100, ms: 80 }],
    ["fails 5 %", { failing: 5, ms: 80 }],
    ["is three times slower", { failing: 0, ms: 240 }],
  ])(
    "a version that %s is rolled back before it affects 100 requests",
    async (_what, behaviour) => {
      await behave(behaviour);
      await mesh.apply(rollout("[10, 50]", `  stepRequests: ${100 + behaviour.failing}\n`));
      let [sent, byNew, affected] = [0, 0, 0];
      while ((await status())?.phase === "running" && sent < REQUESTS_MAX) {
        const { responses, failures } = await sendRequests(500);
        sent += 500;
        byNew += responses["v2"] ?? 0;
        affected = behaviour.failing > 0 ? affected + failures : byNew;
      }
      console.log(
        `${JSON.stringify(behaviour)}: of ${sent}, v2 got ${byNew}, ${affected} suffered`,
      );
      expect(affected).toBeWithin(1, AFFECTED_MAX);
      expect(await status()).toMatchObject({ phase: "rolled_back", weight: 0 });
      expect((await sendRequests(300)).responses).toEqual({ v1: 300 });
    },
  );

  test("a good version is promoted to all traffic", async () => {
    await behave({ failing: 0, ms: 80 });
    await mesh.apply(rollout("[10, 50]", "  stepRequests: 50\n"));
    let failed = 0;
    await eventually(
      "the rollout sends all requests to the new version",
      async () => {
        failed += (await sendRequests(500)).failures;
        return (await status())?.phase === "promoted";
      },
      60_000,
    );
    expect(await sendRequests(300)).toEqual({ responses: { v2: 300 }, failures: 0 });
    expect(failed).toBe(0);
  });

  test("clients with a cookie keep their version, also across a config server restart", async () => {
    await mesh.apply(rollout("[50]", "  cookie: group\n", "1h"));
    const open = async (cookie: string) => {
      const to = ["--resolve", `shop:80:${shop}`, "http://shop/"];
      const { body } = await mesh.curl("-i", ...(cookie === "" ? [] : ["-b", cookie]), ...to);
      return { version: body.slice(-2), cookie: /set-cookie: (group=\w+);/.exec(body)?.[1] ?? "" };
    };
    const clients = await Promise.all(Array.from({ length: 12 }, () => open("")));
    expect(new Set(clients.map(({ version }) => version))).toEqual(new Set(["v1", "v2"]));
    const expectSameVersions = async () => {
      for (const { cookie, version } of clients)
        expect(await open(cookie)).toEqual({ version, cookie: "" });
    };
    await expectSameVersions();
    const before = await status();
    await mesh.kill("server");
    await expectSameVersions();
    mesh.startServer();
    const after = await eventually(
      "the restarted server reports the agents' measurements",
      async () => {
        const found = await status().catch(() => undefined);
        return (found?.now.requests ?? 0) > 0 && found;
      },
    );
    const { sinceMs, weight, phase } = after;
    expect({ sinceMs, weight, phase }).toEqual({
      sinceMs: before?.sinceMs ?? 0,
      weight: 50,
      phase: "running",
    });
    await expectSameVersions();
    await mesh.meshctl("rollout", "promote", "shop");
    // The other data threads get the new snapshot shortly after the first.
    await eventually(
      "the new version serves all requests",
      async () => (await sendRequests(100)).responses["v2"] === 100,
    );
    expect((await sendRequests(100)).responses).toEqual({ v2: 100 });
  });
});
