// Tests that a pod's change takes the incremental path from the source to the push, with the result
// of a full build.
import { expect, spyOn, test } from "bun:test";
import { SeededRandom, sleep } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { type CompiledVersion, compileVersion } from "#agent/control/config/version-compiler.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { Clusters } from "#agent/policy/compile/services/clusters.ts";
import { wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import { Drains } from "#registry/catalog/drained.ts";
import { changeOfPart } from "#registry/sources/part-change.ts";
import { SourceRunner } from "#registry/sources/runner.ts";
import type { Sink } from "#registry/sources/source.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import {
  AMBIENT,
  ClusterObjects,
  listed,
  SIDECAR,
  shopWith,
  USES_WAYPOINT,
} from "#test/support/istio/cluster-objects.ts";
import { PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { ClusterServices } from "./services.ts";

async function serverFor(cluster: ClusterObjects) {
  const server = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
  const { clock, mesh, store } = server;
  await mesh.open();
  await server.join("vm", [], "10.0.0.1");
  const agent = new PushedAgent("vm");
  agent.connect(server.hub);
  let sink: Sink | undefined;
  const run = (given: Sink, signal: AbortSignal) => {
    sink = given;
    return sleep(clock, 1e9, signal);
  };
  const deps = { clock, timers: clock, log: SILENT_LOG, random: new SeededRandom(1) };
  new SourceRunner(
    { name: "k8s", type: "kubernetes", run },
    { ...deps, state: () => store.state(), discover: mesh.discover.bind(mesh) },
  ).start();
  const sync = async () => {
    sink?.changed(() => cluster.services.read());
    await server.settle(50); // a large change yields many times
  };
  await sync();
  return { server, agent, sync };
}

/** Counts the work of each step for a change of one pod. */
async function workFor(services: number, pods: number) {
  const cluster = new ClusterObjects();
  const toggle = cluster.fill(services, pods);
  const { agent, sync } = await serverFor(cluster);
  toggle(0);
  await sync();
  agent.take();
  const spies = {
    pods: spyOn(cluster.index, "podOf"),
    rows: spyOn(Drains.prototype, "mark"),
    clusters: spyOn(Clusters.prototype, "find"),
    json: spyOn(JSON, "stringify"),
  };
  toggle(pods - 1);
  await sync();
  const compiles = [...new Set(spies.clusters.mock.contexts as Clusters[])];
  const work = {
    convertedPods: spies.pods.mock.calls.length,
    catalogRows: spies.rows.mock.calls.length,
    compiledEndpoints: compiles.flatMap(({ endpoints }) => endpoints).length,
    // The list of all units is the agent's work.
    serializedChars: spies.json.mock.results
      .map(({ value }) => String(value))
      .filter((text) => !text.includes('"units":'))
      .join("").length,
    pushedChars: agent.take().join("").length,
  };
  for (const spy of Object.values(spies)) spy.mockRestore();
  return new Map(Object.entries(work));
}

test.each([500, 5])(
  "a change among 5,000 pods of %d services causes at most twice the work as among 50",
  async (services) => {
    const small = await workFor(5, 50);
    for (const [step, count] of await workFor(services, 5_000))
      expect(count, step).toBeWithin(1, 2 * (small.get(step) ?? 0) + 1);
  },
  60_000,
);

test("after random changes, the store and an agent have what a restarted server computes", async () => {
  const random = new SeededRandom(7);
  const below = (limit: number) => Math.floor(random.unit() * limit);
  const cluster = new ClusterObjects();
  const toggle = cluster.fill(3, 90);
  cluster.waypoint("shop", ["10.1.0.1", "10.1.0.2"], "all");
  const { server, agent, sync } = await serverFor(cluster);
  const anyAddress = () => `10.1.0.${below(90)}`;
  const anyPods = (countMax: number) =>
    Array.from({ length: below(countMax) }, () => listed(anyAddress()));
  const changes = [
    () => toggle(below(90)),
    () => cluster.index.set("pods", `shop/${anyAddress()}`, undefined),
    () =>
      cluster.pod(
        `shop/${anyAddress()}`,
        [{}, SIDECAR, { ...AMBIENT, ...USES_WAYPOINT }][below(3)],
      ),
    () => cluster.slice(`shop/app-${below(4)}.0`, anyPods(60)),
    () => cluster.slice("shop/waypoint", anyPods(3)),
    () => cluster.service(`shop/app-${below(4)}`, below(2) ? USES_WAYPOINT : {}),
    () => cluster.index.set("services", "shop/app-3", undefined),
  ];
  for (let step = 0; step < 60; step++) {
    changes[below(changes.length)]?.();
    await sync();
    cluster.index.changes.isWide = true;
    const whole = new ClusterServices(undefined, cluster.index).read();
    const { change } = changeOfPart("k8s", whole, await server.store.state(), 0);
    expect(change).toMatchObject({ putDiscovered: [], removeDiscovered: [] });
    const restarted = new PushedMesh(server.store);
    await restarted.mesh.open();
    expect(agent.running.units).toEqual(
      restarted.hub.latest?.unitsFor("vm").map(({ hash }) => hash) ?? [],
    );
  }
}, 60_000);

test("an agent that compiles only the changed parts balances over all shards of a service", async () => {
  const cluster = new ClusterObjects();
  const toggle = cluster.fill(2, 200);
  const { server, agent, sync } = await serverFor(cluster);
  const allocators = { slots: new SlotAllocator(0, 1 << 16), ports: new PortAllocator() };
  const deps = {
    ...allocators,
    compile,
    host: { name: "vm", addresses: [] },
    packsFromServices: 1,
  };
  let running: CompiledVersion | undefined;
  let before: readonly string[] = [];
  for (const pod of [0, 1, 2]) {
    toggle(pod);
    await sync();
    const manifest = { ...agent.running, host: "vm", issuedAtMs: 0 };
    const added =
      server.hub.latest?.unitsFor("vm").filter(({ hash }) => !before.includes(hash)) ?? [];
    const removed = before.filter((hash) => !manifest.units.includes(hash));
    const compiled = await compileVersion({ manifest, added, removed, running }, deps);
    if (!compiled.ok) throw new Error(compiled.error.join());
    running = compiled.value;
    before = manifest.units;
    const sizes = wholeSnapshot(running.snapshot).clusters.map(({ endpoints }) => endpoints.length);
    expect(new Set(sizes)).toEqual(new Set([99 - pod, 100]));
  }
});

test("equal shards, which two servers' writes can leave, become one config unit", async () => {
  const { server } = await serverFor(new ClusterObjects());
  const putDiscovered = shopWith(AMBIENT).discovered.flatMap((row) => [row, { ...row, shard: 2 }]);
  await server.mesh.discover("k8s", () => ({ putDiscovered, removeDiscovered: [] }));
  const units = server.hub.latest?.unitsFor("vm").filter(({ body }) => body.includes("10.1.0.1"));
  expect(units?.length).toBe(1);
});
