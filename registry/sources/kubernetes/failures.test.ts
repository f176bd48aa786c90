// Tests what the store holds while a server can read only a part of a cluster, or none of it.
import { expect, onTestFinished, test } from "bun:test";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { COMPARE_EVERY_MS, SourceRunner, WRITE_GAP_MS } from "#registry/sources/runner.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  AMBIENT,
  ClusterObjects,
  listed,
  USES_WAYPOINT,
} from "#test/support/istio/cluster-objects.ts";
import { PushedMesh } from "#test/support/server/pushed-mesh.ts";
import { kubernetesSource } from "./kubernetes.ts";
import type { Kind } from "./objects.ts";

const NAMESPACES = ["shop", "team"];

/** Responds to lists. Its watches receive only the events that a test writes. */
class ListedObjects extends ClusterObjects {
  /** By `KIND/KEY`. */
  readonly objects = new Map<string, object>();
  /** These paths get 403. */
  forbidden = /^$/;
  /** Of the slices in `shop`, in the order of their start. */
  readonly watches: ServerResponse[] = [];
  readonly api = createServer((request, response) => {
    const { pathname, searchParams } = new URL(request.url ?? "", "http://api");
    if (searchParams.has("watch")) {
      if (pathname.endsWith("shop/endpointslices")) this.watches.push(response);
      return;
    }
    if (this.forbidden.test(pathname)) return void response.writeHead(403).end();
    const [, namespace = "", kind] = /(?:namespaces\/(\w+\/))?(\w+)$/.exec(pathname) ?? [];
    const items = [...this.objects].flatMap(([key, object]) =>
      key.startsWith(`${kind}/${namespace}`) ? object : [],
    );
    response.end(JSON.stringify({ metadata: { resourceVersion: "1" }, items }));
  });

  protected override write(kind: Kind, key: string, object: object): void {
    this.objects.set(`${kind}/${key}`, object);
  }

  /** Changes the pod of `shop/api`, and returns the event for the watches. */
  selectPod(address: string): string {
    this.movePod("shop", address);
    const object = this.objects.get("endpointslices/shop/api");
    return `${JSON.stringify({ type: "MODIFIED", object })}\n`;
  }

  movePod(namespace: string, address: string): this {
    return this.pod(`${namespace}/${address}`, AMBIENT).slice(`${namespace}/api`, [
      listed(address),
    ]);
  }
}

async function world() {
  const cluster = new ListedObjects().movePod("shop", "10.1.0.1").movePod("team", "10.2.0.1");
  for (const namespace of NAMESPACES)
    cluster.put("namespaces", namespace).service(`${namespace}/api`);
  await new Promise<void>((resolve) => cluster.api.listen(0, "127.0.0.1", resolve));
  const address = `http://127.0.0.1:${(cluster.api.address() as AddressInfo).port}`;
  const { clock, mesh, store } = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
  await mesh.open();
  const deps = { log: SILENT_LOG, random: new SeededRandom(1) };
  const runners: SourceRunner[] = [];
  onTestFinished(async () => {
    for (const runner of runners) await runner.stop();
    cluster.api.close().closeAllConnections();
  });
  const until = (runner: SourceRunner, state: string) =>
    eventually(state, () => {
      clock.pass(WRITE_GAP_MS);
      return runner.status.state === state;
    });
  const startServer = async (state = "synced") => {
    const source = kubernetesSource(
      { name: "k8s", address, token: "token", namespaces: NAMESPACES, cidrs: ["10.0.0.0/8"] },
      { ...deps, clock: systemClock(), timers: systemTimers() },
    );
    const runner = new SourceRunner(source, {
      ...deps,
      clock,
      timers: clock,
      state: () => store.state(),
      discover: mesh.discover.bind(mesh),
    });
    runners.push(runner);
    runner.start();
    await until(runner, state);
    return runner;
  };
  const stored = async () =>
    (await store.state()).discovered.map(({ endpoints }) =>
      endpoints.map((pod) => pod.address).join(),
    );
  return { cluster, clock, startServer, until, stored, store };
}

test("a namespace without its Role keeps its services, stops no other, and recovers", async () => {
  const { cluster, startServer, until, stored } = await world();
  await (await startServer()).stop();
  cluster.movePod("shop", "10.1.0.2").movePod("team", "10.2.0.2").forbidden = /team.pods/;
  const runner = await startServer("unreachable");
  expect(runner.status.problem).toContain("team/pods answered 403");
  expect(await stored()).toEqual(["10.1.0.2", "10.2.0.1"]);
  cluster.forbidden = /^$/;
  await until(runner, "synced");
  expect(await stored()).toEqual(["10.1.0.2", "10.2.0.2"]);
});

test("a namespace that cannot be read loses an address that another's pod has now", async () => {
  const { cluster, startServer, stored } = await world();
  await (await startServer()).stop();
  cluster.movePod("shop", "10.2.0.1").forbidden = /team/;
  await startServer("unreachable");
  expect(await stored()).toEqual(["10.2.0.1", ""]);
});

test("a service keeps a waypoint whose namespace cannot be read", async () => {
  const { cluster, startServer, stored } = await world();
  const labels = { ...USES_WAYPOINT.labels, "istio.io/use-waypoint-namespace": "team" };
  cluster
    .waypoint("team", ["10.2.0.9"], "service", { from: "All" })
    .service("shop/api", { labels });
  await (await startServer()).stop();
  cluster.forbidden = /team/;
  await startServer("unreachable");
  expect(await stored()).toEqual(["10.1.0.1,10.2.0.9", "10.2.0.1"]);
});

test("a deleted namespace loses its services, and stops no other", async () => {
  const { cluster, startServer, stored } = await world();
  await (await startServer()).stop();
  cluster.objects.delete("namespaces/team");
  cluster.movePod("shop", "10.1.0.2").forbidden = /team/;
  expect((await startServer()).status.notes.join()).toContain("team does not exist");
  expect(await stored()).toEqual(["10.1.0.2"]);
});

test("a few slices with very many endpoints and ports stop only their namespace", async () => {
  const { cluster, startServer, stored } = await world();
  const ports = Array.from({ length: 32 }, (_, i) => ({ name: `p${i}`, port: i + 1 }));
  for (const suffix of "abcd")
    cluster.slice(`team/api.${suffix}`, Array(1_000).fill(listed("10.2.0.1")), { ports });
  expect((await startServer("unreachable")).status.problem).toContain("team/endpointslices");
  expect(await stored()).toEqual(["10.1.0.1"]);
});

test("a server that has lost the API server unnoticed does not write its old pods back", async () => {
  const { cluster, clock, startServer, until, stored } = await world();
  const outdated = await startServer();
  cluster.movePod("shop", "10.1.0.2");
  await (await startServer()).stop();
  cluster.forbidden = /./;
  clock.pass(COMPARE_EVERY_MS);
  await until(outdated, "unreachable");
  expect(await stored()).toEqual(["10.1.0.2", "10.2.0.1"]);
});

/** Two servers that know three pods. The service has the first. */
async function twoServers() {
  const { cluster, clock, startServer, stored, store } = await world();
  for (const address of ["10.1.0.3", "10.1.0.2", "10.1.0.1"]) cluster.movePod("shop", address);
  const passUntil = (what: string, holds: () => boolean | Promise<boolean>) =>
    eventually(what, () => {
      clock.pass(WRITE_GAP_MS);
      return holds();
    });
  const untilWatches = (count: number) =>
    passUntil("a server has listed", () => cluster.watches.length === count);
  for (const count of [1, 2]) {
    await startServer();
    await untilWatches(count);
  }
  const move = async (address: string, server: number) => {
    const event = cluster.selectPod(address);
    cluster.watches[server]?.write(event);
    await passUntil(`${address} is stored`, async () => (await stored())[0] === address);
    return event;
  };
  return { cluster, store, move, untilWatches };
}

test.each([
  ["a further change", "10.1.0.3"],
  ["its reversal", "10.1.0.1"],
])(
  "a server that receives a change after %s writes nothing, and lists again",
  async (_, newest) => {
    const { cluster, store, move, untilWatches } = await twoServers();
    const lateEvent = await move("10.1.0.2", 0);
    await move(newest, 0);
    const before = await store.position();
    cluster.watches[1]?.write(lateEvent);
    await untilWatches(3);
    expect(await store.position()).toEqual(before);
  },
);

test("a server stores a change that the last writer has missed", async () => {
  const { cluster, move } = await twoServers();
  await move("10.1.0.2", 0);
  await move("10.1.0.1", 0);
  expect(cluster.watches).toHaveLength(2);
  await move("10.1.0.3", 1);
});

test("an API server cannot add a service to a namespace that is not discovered", async () => {
  const { cluster, startServer, store } = await world();
  const { objects } = cluster.service("bank/login");
  objects.set("services/shop/login", objects.get("services/bank/login") ?? {});
  const runner = await startServer();
  expect((await store.state()).discovered.map(({ namespace }) => namespace)).toEqual(NAMESPACES);
  expect(runner.status.notes.join()).toContain("shop/services/login could not be parsed");
});

const EXTERNAL = "203.0.113.7";
test.each<[string, (cluster: ListedObjects) => unknown]>([
  ["a cluster IP", (cluster) => cluster.service("shop/api", {}, { clusterIP: EXTERNAL })],
  [
    "a second, IPv4-mapped cluster IP",
    (cluster) =>
      cluster.service("shop/api", {}, { clusterIPs: ["10.96.0.1", `::ffff:${EXTERNAL}`] }),
  ],
  ["a pod", (cluster) => cluster.movePod("shop", EXTERNAL)],
  [
    "an endpoint without a pod",
    (cluster) => cluster.slice("shop/api", [{ addresses: [EXTERNAL] }]),
  ],
  [
    "a Service's waypoint",
    (cluster) => cluster.waypoint("shop", [EXTERNAL]).service("shop/api", USES_WAYPOINT),
  ],
  [
    "a pod's waypoint",
    (cluster) =>
      cluster
        .waypoint("shop", [EXTERNAL], "workload")
        .pod("shop/10.1.0.1", { ...AMBIENT, ...USES_WAYPOINT }),
  ],
])("an API server cannot claim an address outside its CIDRs as %s", async (_, claim) => {
  const { cluster, startServer, store, stored } = await world();
  claim(cluster);
  const runner = await startServer();
  expect(JSON.stringify((await store.state()).discovered)).not.toContain(EXTERNAL);
  expect(runner.status.notes.join()).toContain(
    `shop/api: addresses outside the cluster's CIDRs are left out, such as ${EXTERNAL}`,
  );
  expect(await stored()).toContain("10.2.0.1");
});

const LONG = "a".repeat(100_000);
test.each<[string, (cluster: ClusterObjects) => unknown]>([
  [
    "cluster IPs",
    (cluster) => {
      const clusterIPs = Array.from({ length: 1_000 }, (_, i) => `fd00::${i}`);
      cluster.service("shop/api", {}, { clusterIPs });
    },
  ],
  [
    "a waypoint's target",
    (cluster) =>
      cluster
        .waypoint("shop", ["10.1.0.9"])
        .service("shop/api", USES_WAYPOINT, { clusterIP: LONG, clusterIPs: [] }),
  ],
  ["an account", (cluster) => cluster.pod("shop/10.1.0.1", AMBIENT, { serviceAccountName: LONG })],
  ["a locality", (cluster) => cluster.pod("shop/10.1.0.1", { labels: { "istio-locality": LONG } })],
  [
    "a host name",
    (cluster) =>
      cluster
        .service("shop/api", {}, { clusterIP: "None" })
        .slice("shop/api", [listed("10.1.0.1", { hostname: LONG })]),
  ],
])("an API server cannot inflate the agents' configuration with %s", async (_, inflate) => {
  const { cluster, startServer, store, stored } = await world();
  inflate(cluster);
  await startServer();
  expect(JSON.stringify((await store.state()).discovered).length).toBeLessThan(2_000);
  expect(await stored()).toContain("10.2.0.1");
});
