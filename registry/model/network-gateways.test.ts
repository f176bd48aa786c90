// Tests cross-network routing, from YAML resources to the snapshots of hosts in two networks.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { HostNetworks, networkGateways } from "./network-gateways.ts";

const HOSTS = (
  [
    ["a", "10.0.0.1"],
    ["gate", "10.0.0.9"],
    // Two sites often have the same addresses.
    ["b", "10.0.0.1"],
    ["free", "10.0.0.3"],
  ] as const
).map(
  ([name, address]): HostRecord => ({
    name,
    addresses: [address],
    areAddressesPinned: true,
    joinedAtMs: 0,
    memberSinceMs: 0,
    serviceAccounts: ["default/web"],
  }),
);

interface Changes {
  readonly mode?: string;
  readonly hosts?: string;
  readonly gateLabels?: string;
  readonly publicAddress?: string;
  readonly more?: string;
}
const workload = (host: string, labels: string, rest: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: on-${host}, labels: { ${labels} } }
spec: { hosts: [${host}], serviceAccount: web, ${rest} }
---`;
const web =
  "process: { uid: 1000 }, services: [{ name: web, ports: [{ port: 80, protocol: HTTP }, { port: 53, protocol: UDP }] }]";
const resources = ({
  mode = "AUTO_PASSTHROUGH",
  hosts = '"*.local"',
  gateLabels = "east: west, topology.istio.io/network: there",
  publicAddress = "publicAddress: 203.0.113.9, ",
  more = "",
}: Changes = {}): string =>
  `${workload("a", "topology.istio.io/network: here", web)}
${workload("b", "topology.istio.io/network: there", web)}
${workload("free", "app: free", web)}
${workload("gate", gateLabels, `${publicAddress}process: { agent: true }`)}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: between }
spec:
  selector: { east: west }
  servers:
    - port: { number: 15443, name: tls, protocol: TLS }
      tls: { mode: ${mode} }
      hosts: [${hosts}]
---${more}`;

function meshOf(text: string) {
  const read = readResources(text, "documents");
  const state = {
    resources: read.resources.map((document) => ({ document, revision: 1 })),
    hosts: HOSTS,
  };
  const catalog = buildCatalog({
    resources: read.resources,
    hosts: HOSTS,
    reservations: [],
    discovered: [],
    nowMs: 0,
  });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const gateways = networkGateways(state);
  const common = { trustDomain: "mesh", rootNamespace: "istio-system" };
  const at = (name: string) =>
    compile({
      epoch: 1,
      version: 1,
      host: HOSTS.find((host) => host.name === name) ?? { name, addresses: [] },
      mesh: { ...common, outboundPolicy: "allow_any", networkGateways: gateways },
      resources: read.resources,
      ...catalog.value,
      slots: new SlotAllocator(16, 5_000).draft(),
      ports: new PortAllocator().draft(),
    });
  return { gateways, at, networks: new HostNetworks(state, gateways), problems: read.problems };
}

/**
 * For each endpoint of the service's port 80: its id, its server name (SNI) and its gateway
 * addresses.
 */
const routesIn = ({ clusters, endpoints }: Snapshot) =>
  (clusters.find(({ name }) => name === "outbound|80||web.default.mesh")?.endpoints ?? []).map(
    (index) => {
      const { id, mesh } = endpoints[index] ?? {};
      return [id, mesh?.serverName, mesh?.gateways?.map(({ address }) => address).join()];
    },
  );
const DIRECT = [
  ["10.0.0.1:80", "80.web.on-a.default.ironmesh", undefined],
  ["10.0.0.3:80", "80.web.on-free.default.ironmesh", undefined],
];
const CROSS_NETWORK = ["there/10.0.0.1:80", "80.web.on-b.default.b.ironmesh", "203.0.113.9"];

test("hosts in another network are reached through its gateways, and other hosts directly", () => {
  const { at, gateways } = meshOf(resources());
  expect(gateways).toEqual([
    {
      network: "there",
      host: "gate",
      address: "203.0.113.9",
      port: 15_443,
      services: ["*.local"],
    },
  ]);
  expect(routesIn(at("a").snapshot).sort()).toEqual([...DIRECT, CROSS_NETWORK].sort());
  // A network without a gateway is reached directly, as in Istio. A host in no network also reaches
  // every host directly.
  for (const host of ["gate", "free"])
    expect(routesIn(at(host).snapshot).every(([, , gateway]) => gateway === undefined)).toBe(true);
});

test("a network gateway's address, TLS mode, labels and hosts each affect routing", () => {
  const ways = (changes: Changes) => routesIn(meshOf(resources(changes)).at("a").snapshot);
  const [, , address] = ways({ publicAddress: "" }).find(([id]) => id === CROSS_NETWORK[0]) ?? [];
  expect(address).toBe("10.0.0.9");
  for (const without of [
    { mode: "PASSTHROUGH" },
    { gateLabels: "topology.istio.io/network: there" },
    { gateLabels: "east: west" },
  ])
    expect(ways(without).every(([, , gateway]) => gateway === undefined)).toBe(true);
  for (const [hosts, isExposed] of [
    ['"*"', true],
    ["web.default.svc.cluster.local", true],
    ["web.default.mesh", true],
    ["./web.default.svc", true],
    ["other/*", false],
    ['"*.example.com"', false],
  ] as const)
    expect([hosts, ways({ hosts }).some(([id]) => id === CROSS_NETWORK[0])]).toEqual([
      hosts,
      isExposed,
    ]);
});

test("endpoints that a gateway cannot forward to are omitted, with a warning", () => {
  const more = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: plain }
spec: { mtls: { mode: DISABLE } }
`;
  const warningsOf = (text: string) =>
    meshOf(text)
      .at("a")
      .problems.filter(({ reason }) => reason.includes("in another network"))
      .map(({ reason }) => reason.slice(reason.lastIndexOf(": ") + 2));
  expect(warningsOf(resources())).toEqual(["cross-network gateways do not carry UDP"]);
  expect(warningsOf(resources({ more }))).toContain(
    "cross-network gateways carry only mTLS between agents",
  );
  expect(warningsOf(resources({ hosts: "other/*" }))).toContain(
    "no gateway there has the service among its `hosts`",
  );
});

test("a gateway forwards only the server names of its own network's hosts", () => {
  const { snapshot } = meshOf(resources()).at("gate");
  const [{ serves } = { serves: undefined }] = snapshot.gateways ?? [];
  if (serves?.is !== "tls") throw new Error("no port with TLS");
  const [server] = serves.servers;
  expect(server?.serverNames).toEqual(["80.web.on-b.default.b.ironmesh"]);
  if (server?.serves.is !== "tcp") throw new Error("TLS is ended there");
  const [route] = server.serves.routes;
  const cluster = snapshot.clusters[route?.destinations[0]?.cluster ?? -1];
  expect(cluster?.endpoints.map((index) => snapshot.endpoints[index]?.id)).toEqual([
    "10.0.0.1:15008",
  ]);
});

test("members of networks with a gateway between them are not gossip neighbours", () => {
  const { networks } = meshOf(resources());
  expect(
    [
      ["a", "b"],
      ["b", "a"],
      ["b", "gate"],
      ["a", "free"],
      ["b", "free"],
    ].map(([one = "", other = ""]) => networks.areNeighbours(one, other)),
  ).toEqual([false, false, true, true, true]);
  const { networks: open } = meshOf(resources({ mode: "PASSTHROUGH" }));
  expect([open.areNeighbours("a", "b"), open.isSameAs(networks)]).toEqual([true, false]);
});

test("a host that two Workloads put in two networks is in the first one's, with a warning", () => {
  const more = workload("b", "topology.istio.io/network: elsewhere", "process: { uid: 1001 }");
  const { at } = meshOf(resources({ more: more.replace("on-b", "later-on-b") }));
  expect(at("b").problems.map(({ reason }) => reason)).toContainEqual(
    expect.stringContaining(
      "is ignored for host b, which Workload default/later-on-b already puts in network elsewhere",
    ),
  );
});
