// Tests the export from Workloads to ServiceEntries, with several servers on a virtual clock.
// The full tier covers the real API server and Istio.

import { expect, test } from "bun:test";
import { workloadSpec } from "#agent/api/ironmesh/workload.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { CatalogHost } from "#registry/catalog/catalog.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { findExportedServices } from "#registry/model/exported-services.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { SourceFailure } from "#registry/sources/source.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type SimulatedNode, SimulatedPool } from "#test/support/network/gossip-pool.ts";
import type { ClusterApi, Lease } from "./cluster-api.ts";
import {
  ClusterExport,
  type ClusterExportDeps,
  type ExportSource,
  REPAIR_MS,
} from "./cluster-export.ts";
import { findDeadHosts, findDownHosts } from "./dead-hosts.ts";
import { OWNER_LABEL, type StoredEntry, storedEntry } from "./service-entry.ts";
import { LEASE_MS } from "./writer-lease.ts";

const A = "10.0.0.1";
const B = "10.0.0.2";
const PASSTHROUGH = "ironmesh.hosts-10-0-0-0102";
const PORT = { port: 80, targetPort: 8080, protocol: "GRPC" };

const workload = (hosts = ["a", "b"], service: object = {}, namespace = "shop") => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: {
    name: `web-${hosts.join("")}`,
    namespace,
    labels: {
      version: "v1",
      "security.istio.io/tlsMode": "disabled",
      "istio.io/use-waypoint": "w",
    },
  },
  spec: {
    hosts,
    serviceAccount: "web",
    process: { uid: 1000 },
    services: [{ name: "web", export: true, ports: [PORT], ...service }],
  },
});

function configuration(resources = [workload()], version = 1, hostB: Partial<CatalogHost> = {}) {
  const hosts = [
    { name: "a", addresses: [A], serviceAccounts: ["shop/web"] },
    { name: "b", addresses: [B], serviceAccounts: ["shop/web"], ...hostB },
  ];
  const catalog = buildCatalog({ resources, hosts, discovered: [], reservations: [], nowMs: 0 });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const state = { resources: resources.map((document) => ({ document })), hosts };
  const facts = new MeshIndex(state as never, catalog.value, "mesh.local");
  return {
    position: { epoch: 1, version },
    services: findExportedServices(facts),
  };
}

class Cluster {
  readonly clock: VirtualClock;
  readonly entries = new Map<string, StoredEntry>();
  /** The server of each write of a service's entry. */
  readonly writers: string[] = [];
  /** The endpoints' addresses that lacked a passthrough entry after any write. */
  readonly tunnelled = new Set<unknown>();
  /** The name of an entry whose writes fail. */
  forbidden = "";
  isAway = false;
  #lease: Lease | undefined;

  constructor(clock = new VirtualClock()) {
    this.clock = clock;
  }

  get addresses() {
    return this.entries.get("ironmesh-web")?.spec.endpoints.map(({ address }) => address);
  }

  put({ metadata, spec }: { metadata: { name: string; labels?: object }; spec: object }): void {
    const entry = storedEntry.parse({ metadata: { ...metadata, resourceVersion: "1" }, spec });
    this.entries.set(metadata.name, entry);
  }

  #api(server: string): ClusterApi {
    const serve = async <T>(run: () => T): Promise<T> => {
      if (this.isAway) throw new SourceFailure("connection refused", "start it");
      return run();
    };
    const write = ({ name }: { name: string }, run: () => unknown) =>
      serve(() => {
        if (name === this.forbidden) throw new SourceFailure("forbidden", "", 403);
        run();
        if (name !== PASSTHROUGH) this.writers.push(server);
        const direct = [...this.entries.values()].flatMap(({ spec }) => spec.addresses);
        for (const address of this.addresses ?? [])
          if (!direct.includes(address ?? "")) this.tunnelled.add(address);
      });
    return {
      listEntries: () => serve(() => [...this.entries.values()]),
      createEntry: (_, entry) => write(entry.metadata, () => this.put(entry)),
      applyEntry: (_, entry) => write(entry.metadata, () => this.put(entry)),
      deleteEntry: (_, { metadata }) => write(metadata, () => this.entries.delete(metadata.name)),
      readLease: () => serve(() => this.#lease),
      writeLease: ({ metadata, spec }) =>
        serve(() => {
          const version = this.#lease?.metadata.resourceVersion;
          if (metadata.resourceVersion !== version) throw new SourceFailure("conflict", "", 409);
          this.#lease = { metadata: { ...metadata, resourceVersion: `${version}+` }, spec };
        }),
    };
  }

  startServer(ownId: string, source = configuration(), deps: Partial<ClusterExportDeps> = {}) {
    const state = {
      source: source as ExportSource | undefined,
      downHosts: [] as string[],
      deadHosts: [] as string[],
      ackedVersion: 1,
      isDegraded: false,
      isFinished: false,
    };
    const running = new ClusterExport("prod", {
      api: this.#api(ownId),
      clock: this.clock,
      timers: this.clock,
      log: SILENT_LOG,
      ownId,
      meshId: "0102",
      trustDomain: "td",
      source: () => state.source,
      downHosts: () => state.downHosts,
      isDegraded: () => state.isDegraded,
      onFinished: () => (state.isFinished = true),
      findDead: async () => state.deadHosts,
      hostAcks: async () => ["a", "b"].map((name) => ({ ...state, name, isConnected: true })),
      ...deps,
    });
    running.configure({ namespaces: ["shop"] });
    return Object.assign(state, { running });
  }

  /** Passes `ms` and two more seconds. */
  async settle(ms = 0): Promise<void> {
    for (let passed = 0; passed < ms + 2_000; passed += 250) await this.step();
  }

  async step(): Promise<void> {
    this.clock.pass(250);
    await new Promise(setImmediate);
  }
}

async function exported(source = configuration()) {
  const cluster = new Cluster();
  const server = cluster.startServer("first", source);
  await cluster.settle();
  cluster.writers.length = 0;
  return { cluster, server };
}

test("an entry has only the Workloads that opt in, their TCP ports, and labels that force mTLS", async () => {
  const { cluster } = await exported(
    configuration([
      workload(["a"], { ports: [PORT, { port: 53, protocol: "UDP" }] }),
      workload(["b"], { export: false }),
      workload(["a"], { name: "forbidden" }, "other"),
    ]),
  );
  expect([...cluster.entries.values()].map(({ spec }) => spec)).toEqual([
    {
      hosts: ["web.shop.mesh"],
      addresses: [expect.stringMatching(/^242\.2\.\d+\.\d+$/)],
      location: "MESH_INTERNAL",
      resolution: "STATIC",
      ports: [{ number: 80, name: "port-80", protocol: "HTTP2" }],
      subjectAltNames: ["spiffe://td/ns/ironmesh-system/sa/host.a", "spiffe://td/ns/shop/sa/web"],
      endpoints: [
        {
          address: A,
          ports: { "port-80": 8080 },
          serviceAccount: "web",
          labels: {
            version: "v1",
            "networking.istio.io/tunnel": "http",
            "security.istio.io/tlsMode": "istio",
          },
          weight: 1,
        },
      ],
    },
    expect.objectContaining({ addresses: [A], resolution: "NONE", exportTo: ["~"] }),
  ]);
});

test.each([
  ["drained", { drained: ["shop/web-ab"] }, true],
  ["revoked", { serviceAccounts: [] }, false],
  ["conflicting", { portConflicts: [`${B} 8080`] }, false],
])(
  "a %s endpoint leaves, and returns after its agent's acknowledgement",
  async (_, host, isTrusted) => {
    const { cluster, server } = await exported();
    server.source = configuration(undefined, 2, host);
    await cluster.settle();
    expect(cluster.addresses).toEqual([A]);
    expect(JSON.stringify([...cluster.entries]).includes("host.b")).toBe(isTrusted);
    server.source = configuration(undefined, 3);
    await cluster.settle();
    expect(cluster.addresses).toEqual([A]);
    server.ackedVersion = 3;
    await cluster.settle();
    expect(cluster.addresses).toEqual([A, B]);
  },
);

test("a dead host leaves, but a server that reaches no host lists all", async () => {
  const { cluster, server } = await exported();
  server.downHosts = ["a"];
  await cluster.settle();
  expect(cluster.addresses).toEqual([B]);
  server.downHosts = ["a", "b"];
  await cluster.settle();
  expect(cluster.addresses).toEqual([A, B]);
});

test("a service without endpoints retains its entry, until it is withdrawn", async () => {
  const { cluster, server } = await exported();
  server.source = configuration([workload(["b"])], 2, { serviceAccounts: [] });
  await cluster.settle();
  expect(cluster.addresses).toEqual([]);
  server.source = configuration([], 3);
  await cluster.settle();
  expect(cluster.entries.size).toBe(0);
});

test("a port that only some endpoints have is omitted and reported at every server", async () => {
  const source = configuration([workload(["a"]), workload(["b"], { ports: [PORT, { port: 90 }] })]);
  const { cluster } = await exported(source);
  const second = cluster.startServer("second", source);
  await cluster.settle();
  expect(cluster.entries.get("ironmesh-web")?.spec["ports"]).toMatchObject([{ number: 80 }]);
  expect(second.running.problems[0]?.message).toEndWith(": 90");
});

test.each([
  { metadata: { name: "ironmesh-web", labels: { [OWNER_LABEL]: "ffff" } }, spec: {} },
  { metadata: { name: "by-hand" }, spec: { hosts: ["web.shop.mesh"] } },
])("another owner's entry $metadata.name is reported and never changed", async (entry) => {
  const cluster = new Cluster();
  cluster.put(entry);
  const { running } = cluster.startServer("first");
  await cluster.settle();
  expect(running.problems[0]?.message).toContain(entry.metadata.name);
  running.configure(undefined);
  await cluster.settle();
  expect(cluster.writers).toEqual([]);
});

test("edits and deletions are repaired", async () => {
  const { cluster } = await exported();
  const entry = cluster.entries.get("ironmesh-web") as StoredEntry;
  const intact = new Map(cluster.entries);
  for (const edit of [{ resolution: "NONE" }, { workloadSelector: {} }, undefined]) {
    cluster.entries.clear();
    if (edit) cluster.put({ ...entry, spec: { ...entry.spec, ...edit } });
    await cluster.settle(REPAIR_MS);
    expect(cluster.entries).toEqual(intact);
  }
});

test("an outage of the API server is reported, and a withdrawn namespace is emptied after it", async () => {
  const { cluster, server } = await exported();
  cluster.isAway = true;
  await cluster.settle();
  expect(server.running.problems[0]?.message).toContain("connection refused");
  server.running.configure(undefined);
  await cluster.settle(60_000);
  cluster.isAway = false;
  await cluster.settle(REPAIR_MS);
  expect(cluster.entries.size).toBe(0);
  expect(server.isFinished).toBe(true);
});

test("one server writes, until it is degraded or stops", async () => {
  const { cluster, server: first } = await exported();
  const second = cluster.startServer("second");
  second.downHosts = ["b"];
  await cluster.settle(3 * LEASE_MS);
  expect(cluster.writers).toEqual([]);
  first.isDegraded = true;
  await cluster.settle(3 * LEASE_MS);
  expect(cluster.writers).toEqual(["second"]);
  second.running.stop();
  await cluster.settle(LEASE_MS);
  expect(cluster.writers).toEqual(["second", "first"]);
});

test.each([
  ["has no sessions yet", { ackedVersion: 0 }],
  ["awaits the review of a restore", { source: undefined }],
  ["has an older configuration", { source: configuration([], 0) }],
])("a new server that %s changes nothing", async (_, state) => {
  const { cluster, server } = await exported();
  server.downHosts = ["b"];
  await cluster.settle();
  server.running.stop();
  Object.assign(cluster.startServer("second"), state);
  await cluster.settle(3 * LEASE_MS);
  expect(cluster.writers).toEqual(["first"]);
});

test.each([
  ["a headless service", workload(["a"], { headless: true, ports: [{ port: 80 }] }).spec],
  ["only UDP", workload(["a"], { ports: [{ port: 53, protocol: "UDP" }] }).spec],
  ["a gateway", { ...workload().spec, process: { agent: true } }],
])("the export of %s is rejected", (_, spec) => {
  expect(workloadSpec.safeParse(spec).error?.issues).toMatchObject([
    { path: ["services", 0, "export"] },
  ]);
});

test("a service's only host leaves once it is known to be dead, and returns", async () => {
  const { cluster, server } = await exported(configuration([workload(["a"])]));
  Object.assign(server, { downHosts: ["a"], deadHosts: ["a"] });
  await cluster.settle();
  expect(cluster.addresses).toEqual([]);
  server.downHosts = [];
  await cluster.settle();
  expect(cluster.addresses).toEqual([A]);
});

// Gossip has other timeouts above 32 and above 256 members.
const HOST_COUNTS = isFullTier ? [2, 3, 32, 255, 300] : [2, 3, 32];

test.each(HOST_COUNTS)(
  "a service's only host leaves within 10 s of its power loss, among %d hosts",
  async (count) => {
    const pool = new SimulatedPool({
      members: count + 1,
      server: "vm-0",
      seed: count,
      loss: 0.02,
      delayMaxMs: 5,
      isUnsealed: true,
    });
    const [server, ...hosts] = pool.nodes as [SimulatedNode, SimulatedNode];
    const [victim] = hosts;
    const deps = {
      clock: pool.clock,
      members: () => server.views,
      meshSessions: {
        liveHere: async (host: string) => hosts.find(({ name, isUp }) => isUp && name === host),
        liveElsewhere: async () => ({ sessions: [] }),
      },
    };
    const cluster = new Cluster(pool.clock);
    cluster.startServer(
      "first",
      configuration([workload([victim.name])], 1, { name: victim.name }),
      {
        downHosts: () => findDownHosts(deps),
        findDead: (suspected) => findDeadHosts(suspected, hosts, deps),
        hostAcks: async () => [{ name: victim.name, isConnected: true, ackedVersion: 1 }],
      },
    );
    await cluster.settle(10_000);
    expect(cluster.addresses).toEqual([B]);
    victim.crash();
    const crashMs = pool.clock.nowMs();
    while (cluster.addresses?.length && pool.clock.nowMs() - crashMs < 30_000) await cluster.step();
    // One second remains for the pings and the API server.
    expect(pool.clock.nowMs() - crashMs).toBeLessThanOrEqual(9_000);
  },
);

test("a drain waits until the cluster has dropped the endpoint", async () => {
  const { cluster, server } = await exported();
  server.source = configuration(undefined, 2, { drained: ["shop/web-ab"] });
  expect(await server.running.listsDrained("b")).toBe(true);
  await cluster.settle();
  expect(await server.running.listsDrained("b")).toBe(false);
  cluster.isAway = true;
  await expect(server.running.listsDrained("b")).rejects.toThrow();
  expect(await server.running.listsDrained("a")).toBe(false);
});

test.each(["", "ironmesh-web", PASSTHROUGH])(
  "each endpoint has a passthrough entry at all times, also while the writes of %j fail",
  async (forbidden) => {
    const { cluster, server } = await exported();
    for (const address of ["10.0.0.3", "10.0.1.3", B, undefined]) {
      server.source = address
        ? configuration(undefined, 1, { addresses: [address] })
        : configuration([]);
      cluster.forbidden = forbidden;
      await cluster.settle();
      cluster.forbidden = "";
      await cluster.settle(2 * REPAIR_MS);
      const direct = [...cluster.entries.values()].flatMap(({ spec }) =>
        spec["resolution"] === "NONE" ? spec.addresses : [],
      );
      expect(direct).toEqual(address ? [A, address] : []);
    }
    expect([...cluster.tunnelled]).toEqual([]);
  },
);

test("a passthrough entry of another owner is reported, and a dead host still leaves", async () => {
  const { cluster, server } = await exported();
  cluster.put({ metadata: { name: PASSTHROUGH }, spec: {} });
  server.downHosts = ["a"];
  await cluster.settle();
  expect(cluster.addresses).toEqual([B]);
  expect(server.running.problems[0]?.place).toEndWith(PASSTHROUGH);
});

test("an unused passthrough entry is deleted while the writes of another entry fail", async () => {
  const { cluster, server } = await exported();
  cluster.forbidden = "ironmesh.hosts-10-0-1-0102";
  server.source = configuration([workload(["b"])], 1, { addresses: ["10.0.1.3"] });
  await cluster.settle(3 * REPAIR_MS);
  expect([...cluster.entries.keys()]).toEqual(["ironmesh-web"]);
});
