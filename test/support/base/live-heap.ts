// Prints the bytes of live heap that one part of an agent needs, for agent/live-heap.test.ts. Each
// part gets a new process, because loaded modules stay. Usage: bun live-heap.ts PART
import { heapStats } from "bun:jsc";

async function liveBytes() {
  await new Promise(setImmediate);
  Bun.gc(true);
  Bun.shrink();
  await Bun.sleep(10);
  Bun.gc(true);
  return heapStats().heapSize;
}

/** Returns by how much the heap grows while the result of `make` lives. */
async function retainedBy(make: () => Promise<unknown>) {
  const before = await liveBytes();
  const kept = [await make()];
  const bytes = (await liveBytes()) - before;
  return kept.length * bytes;
}

/** The first call loads and compiles the code. The difference of two more omits what is constant. */
async function perItem(make: (count: number) => Promise<unknown>, few: number, many: number) {
  await make(few);
  const ofFew = await retainedBy(() => make(few));
  return ((await retainedBy(() => make(many))) - ofFew) / (many - few);
}

const times = <T>(count: number, make: (i: number) => T) =>
  Array.from({ length: count }, (_, i) => make(i));
const hostName = (i: number) => `host-${i}.rack-${i % 40}.example.com`;
const addressOf = (i: number) => `10.1.${i >> 8}.${i & 255}`;

/** What the main thread keeps of a version, on a host that runs none of these services. */
async function compiledMesh(services: number, hostsOfEach: number) {
  const [{ compileVersion, PACKED_FROM_SERVICES }, { compile }, allocators, { buildCatalog }] =
    await Promise.all([
      import("#agent/control/config/version-compiler.ts"),
      import("#agent/policy/compile/compile.ts"),
      import("#agent/policy/compile/inputs/allocators.ts"),
      import("#registry/catalog/embedded.ts"),
    ]);
  const hosts = times(hostsOfEach, (i) => ({
    name: hostName(i),
    addresses: [addressOf(i)],
    serviceAccounts: ["default/app"],
  }));
  const resources = times(services, (i) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name: `app-${i}`, namespace: "default", labels: { app: `app-${i}` } },
    spec: {
      hosts: hosts.map(({ name }) => name),
      serviceAccount: "app",
      process: { uid: 2_000 + i },
      services: [{ name: `app-${i}`, ports: [{ port: 20_000 + i, protocol: "HTTP" }] }],
    },
  })) as never;
  const catalog = buildCatalog({ resources, hosts, discovered: [], reservations: [], nowMs: 0 });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const mesh = { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy: "allow_any" };
  const added = [
    { is: "mesh", mesh },
    ...catalog.value.services.map((service) => ({ is: "service", service })),
    ...[...catalog.value.endpoints].map(([service, endpoints]) => ({
      is: "endpoints",
      service,
      endpoints,
    })),
  ].map((unit) => {
    const body = JSON.stringify(unit);
    return { hash: Bun.SHA256.hash(body, "hex"), body };
  });
  const manifest = { epoch: 1, version: 1, units: added.map(({ hash }) => hash) } as never;
  const compiled = await compileVersion(
    { manifest, added, removed: [] },
    {
      compile,
      host: { name: "client", addresses: ["10.0.0.1"] },
      slots: new allocators.SlotAllocator(0, 1 << 18),
      ports: new allocators.PortAllocator(),
      packsFromServices: PACKED_FROM_SERVICES,
    },
  );
  if (!compiled.ok) throw new Error(compiled.error.join());
  return compiled.value;
}

async function gossipPool(members: number) {
  const { SeededRandom } = await import("#agent/base/clock.ts");
  const { MemberTable } = await import("#agent/membership/member-table.ts");
  const { Roster } = await import("#agent/membership/roster.ts");
  const table = new MemberTable({ name: hostName(0), server: undefined }, new SeededRandom(1));
  table.replace(
    Roster.of(times(members, (i) => ({ name: hostName(i), address: addressOf(i), port: 15_946 }))),
  );
  table.findNear();
  return table;
}

const PARTS: Record<string, () => Promise<number>> = {
  "the main thread's code": () =>
    retainedBy(async () => [
      await import("#agent/main.ts"),
      await import("#agent/policy/compile/compile.ts"),
      await import("#agent/policy/fail-closed/enforced-fields.ts"),
      await import("#agent/pki/server-signature.ts"),
      await import("#agent/control/gossip/gossip-session.ts"),
    ]),
  "a data thread's code": () => retainedBy(() => import("#agent/thread/worker.ts")),
  "a service of a small mesh": () => perItem((count) => compiledMesh(count, 2), 10, 90),
  "a service of a large mesh": () => perItem((count) => compiledMesh(count, 2), 200, 1_200),
  "a peer's endpoint": () => perItem((count) => compiledMesh(1, count), 100, 900),
  "a peer in the gossip pool": () => perItem(gossipPool, 1_000, 9_000),
};

console.log(Math.round(await (PARTS[process.argv[2] ?? ""]?.() ?? Number.NaN)));
