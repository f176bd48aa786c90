// Seeded simulation of one config server and 20 agents under faults. All agents must end on the
// last version, and none may go back to an older one. SEEDS sets the number of runs (10 in the
// full tier), and SEED repeats a failed one.
import { expect, test } from "bun:test";
import { POISON, SimulatedMesh } from "./simulated-mesh.ts";

const AGENTS = 20;
const SEEDS = Number(process.env["SEEDS"] ?? (process.env["IRONMESH_TIER"] === "full" ? 10 : 1));
const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const CHAOS_STEPS = 40;

const workload = (name: string, hosts: readonly string[]) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", labels: { app: name } },
  spec: {
    hosts,
    serviceAccount: "app",
    process: { user: name },
    services: [{ name, ports: [{ port: 80, protocol: "HTTP" }] }],
  },
});

const route = (name: string, timeoutMs: number, label = "") => ({
  apiVersion: "networking.istio.io/v1",
  kind: "VirtualService",
  metadata: { name, namespace: "default" },
  spec: {
    hosts: [name],
    http: [
      {
        name: `r${label}`,
        timeout: `${timeoutMs}ms`,
        route: [{ destination: { host: name } }],
      },
    ],
  },
});

/** Triggers one random event. */
async function happen(world: SimulatedMesh, step: number): Promise<void> {
  const pick = (n: number): number => Math.floor(world.random.unit() * n);
  const agent = world.agents[pick(AGENTS)];
  const link = [...world.network.links][pick(world.network.links.size)];
  const app = `app-${pick(4)}`;
  switch (pick(8)) {
    case 0:
    case 1:
      await world.apply([route(app, step + 1)]);
      break;
    case 2:
      await world.apply([
        workload(app, [`vm-${pick(AGENTS)}`, `vm-${pick(AGENTS)}`].filter(isFirst)),
      ]);
      break;
    case 3:
      await world.apply([route(app, step + 1, `-${POISON}${agent?.host}.`)]);
      break;
    case 4:
      link?.cut();
      break;
    case 5:
      link?.die();
      break;
    case 6:
      world.stopServer();
      await world.pass(pick(400));
      await world.startServer();
      break;
    case 7:
      agent?.stop();
      await world.pass(pick(50));
      await agent?.start();
      break;
  }
}

const isFirst = <T>(value: T, at: number, all: readonly T[]): boolean => all.indexOf(value) === at;

/**
 * The agents that are not current. Compares units, because an agent keeps its version number if
 * later versions do not affect it.
 */
const laggards = (world: SimulatedMesh, version: number): string[] =>
  world.agents
    .filter(({ host, plane }) => {
      const latest = world.hub?.latest;
      const wanted = latest?.unitsFor(host).map(({ hash }) => hash);
      return latest?.position.version !== version || `${plane?.unitHashes}` !== `${wanted}`;
    })
    .map(({ host, plane }) => `${host} at ${plane?.position.version}`);

async function run(seed: number): Promise<SimulatedMesh> {
  const world = await SimulatedMesh.start(seed, AGENTS);
  for (let i = 0; i < 4; i++) await world.apply([workload(`app-${i}`, [`vm-${i}`])]);
  for (let step = 0; step < CHAOS_STEPS; step++) {
    await happen(world, step);
    await world.pass(world.random.unit() * 300);
  }
  await world.startServer();
  world.network.injectsFaults = false;
  await world.apply([0, 1, 2, 3].map((i) => route(`app-${i}`, 10_000 + seed)));
  return world;
}

for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
  test(`all agents end on the last version and none goes back (seed ${seed})`, async () => {
    const world = await run(seed);
    const { version } = await world.position();
    for (let waited = 0; laggards(world, version).length > 0 && waited < 60; waited++)
      await world.pass(1_000);
    expect(laggards(world, version)).toEqual([]);
    expect(world.agents.flatMap(({ faults }) => faults)).toEqual([]);
    const publication = world.hub?.latest;
    for (const { host, plane } of world.agents) {
      expect(plane?.unitHashes).toEqual(publication?.unitsFor(host).map(({ hash }) => hash) ?? []);
    }
    await world.pass(5_000);
    const unacked =
      world.hub?.statuses().filter((status) => status.acked?.version !== version) ?? [];
    expect(unacked.map(({ host }) => host)).toEqual([]);
    await world.close();
  });
}

test("an agent whose compiler rejects a version keeps the last good one until the next, and reports why", async () => {
  const world = await SimulatedMesh.start(7, 3);
  world.network.injectsFaults = false;
  await world.apply([workload("app-0", ["vm-0"])]);
  await world.pass(1_000);
  const good = (await world.position()).version;
  await world.apply([route("app-0", 50, `-${POISON}vm-1.`)]);
  await world.pass(1_000);
  const versions = () => world.agents.map(({ plane }) => plane?.position.version);
  expect(versions()).toEqual([good + 1, good, good + 1]);
  const status = world.hub?.statuses().find(({ host }) => host === "vm-1");
  expect(status?.nack).toMatchObject({ version: good + 1, reasons: ["spec: not with this agent"] });
  await world.apply([route("app-0", 60)]);
  await world.pass(1_000);
  expect(versions()).toEqual([good + 2, good + 2, good + 2]);
  await world.close();
});

test("a change reaches every agent within the link's delay, and a dead connection is detected within about 3 s", async () => {
  const world = await SimulatedMesh.start(11, 5);
  world.network.injectsFaults = false;
  await world.pass(1_000);
  await world.apply([workload("app-0", ["vm-0"])]);
  await world.pass(200);
  expect(laggards(world, (await world.position()).version)).toEqual([]);
  const before = new Set(world.network.links);
  for (const link of before) link.die();
  await world.pass(3_300);
  await world.apply([route("app-0", 70)]);
  await world.pass(500);
  expect(laggards(world, (await world.position()).version)).toEqual([]);
  await world.close();
});
