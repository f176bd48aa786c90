// Tests which endpoints a cluster's objects become.
import { describe, expect, test } from "bun:test";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import {
  AMBIENT,
  CLUSTER_IP,
  ClusterObjects,
  listed,
  SIDECAR,
  shopWith,
  USES_WAYPOINT,
} from "#test/support/istio/cluster-objects.ts";
import { documentOf } from "#test/support/server/pushed-mesh.ts";

const POD = "shop/10.1.0.1";
const IN_AMBIENT = { labels: { "istio.io/dataplane-mode": "ambient" } };
const PLAIN = "10.1.0.1:8080";
const HBONE = `${PLAIN} hbone shop/api`;
const MTLS = `${PLAIN} mtls shop/api`;

const endpointsIn = (cluster: ClusterObjects, service = "api") =>
  cluster.discovered.flatMap(({ name, endpoints }) => (name === service ? endpoints : []));
const linesOf = (cluster: ClusterObjects, service?: string) =>
  endpointsIn(cluster, service)
    .map(({ address, port, istio, isUnready }) =>
      [
        `${address}:${port}`,
        istio && `${istio.transport} ${istio.namespace}/${istio.serviceAccount}`,
        istio?.tunnelTo,
        isUnready && "unready",
      ]
        .filter(Boolean)
        .join(" "),
    )
    .sort();

test("each slice has its own target port, and a dual-stack pod counts once", () => {
  const cluster = shopWith({})
    .slice("shop/api.2", [{ addresses: ["10.1.0.2"] }], { ports: [{ name: "http", port: 9090 }] })
    .slice("shop/api.3", [], { endpoints: null })
    .slice("shop/api.4", [{ addresses: ["fd00::1"] }], { addressType: "IPv6" });
  expect(linesOf(cluster)).toEqual([PLAIN, "10.1.0.2:9090"]);
});

test("terminating pods get traffic only while no pod is ready, and Istio's stay listed", () => {
  const cluster = shopWith({}, ["10.1.0.1", "10.1.0.2"]).pod("shop/10.1.0.3", AMBIENT);
  const others = [
    listed("10.1.0.2", { conditions: { ready: false, serving: true } }),
    listed("10.1.0.3", { conditions: { ready: false } }),
  ];
  const unready = "10.1.0.3:8080 hbone shop/api unready";
  expect(linesOf(cluster.slice("shop/api", [listed("10.1.0.1"), ...others]))).toEqual([
    PLAIN,
    unready,
  ]);
  expect(linesOf(cluster.slice("shop/api", others))).toEqual(["10.1.0.2:8080", unready]);
});

test("the API server's own Service, ExternalNames and SCTP are left out", () => {
  const { services, notes } = new ClusterObjects()
    .service("default/kubernetes")
    .service("shop/out", {}, { type: "ExternalName" })
    .service("shop/sctp", {}, { ports: [{ port: 1, protocol: "SCTP" }] })
    .services.read();
  expect([services, notes.length]).toEqual([[], 2]);
});

describe("a pod's transport", () => {
  const sidecar = (name: string, ports: string) => ({
    ...SIDECAR,
    annotations: { [`traffic.sidecar.istio.io/${name}InboundPorts`]: ports },
  });

  test.each([
    ["outside Istio", {}, PLAIN],
    ["in ambient mode", AMBIENT, HBONE],
    ["with the ambient label only", IN_AMBIENT, HBONE],
    ["with a sidecar", SIDECAR, MTLS],
    ["with the port excluded", sidecar("exclude", "1, 8080"), PLAIN],
    ["with another port excluded", sidecar("exclude", "18080"), MTLS],
    ["with the port included", sidecar("include", "8080"), MTLS],
    ["with no port included", sidecar("include", ""), PLAIN],
  ])("%s, whatever the source's namespace", (_, metadata, expected) => {
    expect(linesOf(shopWith(metadata, undefined, "other"))).toEqual([expected]);
  });

  test("in an ambient namespace is HBONE before the CNI confirms it, unless the pod is exempt", () => {
    const cluster = shopWith({}).put("namespaces", "shop", IN_AMBIENT);
    expect(linesOf(cluster)).toEqual([HBONE]);
    expect(cluster.services.read().notes.join()).toContain("istio-cni-node");
    expect(linesOf(cluster.pod(POD, {}, { hostNetwork: true }))).toEqual([PLAIN]);
    expect(linesOf(cluster.pod(POD, { labels: { "istio.io/dataplane-mode": "none" } }))).toEqual([
      PLAIN,
    ]);
  });

  test("follows the cluster's PeerAuthentications, but only with a sidecar", () => {
    const cluster = shopWith(SIDECAR);
    expect(linesOf(cluster)).toEqual([MTLS]);
    cluster.put(
      "peerauthentications",
      "istio-system/all",
      {},
      { spec: { mtls: { mode: "DISABLE" } } },
    );
    expect(linesOf(cluster)).toEqual([PLAIN]);
    const spec = {
      selector: { matchLabels: SIDECAR.labels },
      portLevelMtls: { 8080: { mode: "STRICT" } },
    };
    expect(linesOf(cluster.put("peerauthentications", "shop/port", {}, { spec }))).toEqual([MTLS]);
    expect(linesOf(cluster.pod(POD, AMBIENT))).toEqual([HBONE]);
  });

  test("is plaintext for UDP, which no waypoint carries either", () => {
    const ports = [{ name: "http", port: 80, protocol: "UDP" }];
    const cluster = shopWith(AMBIENT)
      .waypoint("shop", ["10.2.0.1"])
      .service("shop/api", USES_WAYPOINT, { ports });
    expect(linesOf(cluster)).toEqual([PLAIN]);
  });
});

test.each<[string, (cluster: ClusterObjects) => unknown]>([
  ["is deleted or late", ({ index }) => index.set("pods", POD, undefined)],
  ["has no address yet", (cluster) => cluster.pod(POD, {}, {}, { podIPs: null })],
  ["has ended", (cluster) => cluster.pod(POD, {}, {}, { phase: "Failed" })],
  [
    "is an earlier one of that name",
    (cluster) =>
      cluster.slice("shop/api", [
        listed("10.1.0.1", { targetRef: { kind: "Pod", name: "10.1.0.1", uid: "new" } }),
      ]),
  ],
  ["has an unknown Namespace", ({ index }) => index.set("namespaces", "shop", undefined)],
  [
    "is not named, in a namespace of Istio",
    (cluster) =>
      cluster
        .put("namespaces", "shop", IN_AMBIENT)
        .service("shop/api", {}, { selector: { app: "api" } })
        .slice("shop/api", [{ addresses: ["10.1.0.9"] }]),
  ],
])("an endpoint is left out if its pod %s", (_, change) => {
  const cluster = shopWith(AMBIENT);
  expect(linesOf(cluster)).toEqual([HBONE]);
  change(cluster);
  expect(linesOf(cluster)).toEqual([]);
});

test("an endpoint has its node's locality and its pod's labels, except those that configure the mesh", () => {
  const own = {
    version: "v2",
    "app.kubernetes.io/name": "api",
    "service.istio.io/canonical-name": "api",
  };
  const reserved = {
    "topology.istio.io/network": "east",
    "ironmesh.dev/task": "x",
    ...SIDECAR.labels,
  };
  const locality = { "topology.kubernetes.io/region": "eu", "topology.kubernetes.io/zone": "eu-1" };
  const cluster = shopWith({})
    .put("nodes", "node", { labels: locality })
    .pod(POD, { labels: { ...own, ...reserved } }, { nodeName: "node" });
  expect(endpointsIn(cluster)[0]?.labels).toEqual({ ...own, ...locality });
});

describe("a service's waypoint", () => {
  const through = (namespace: string) => [
    `${HBONE} unready`,
    `10.2.0.1:15008 hbone ${namespace}/waypoint ${CLUSTER_IP}`,
  ];

  test("comes from its own label or its namespace's, unless it says none or is headless", () => {
    const cluster = shopWith(AMBIENT).waypoint("shop", ["10.2.0.1"]);
    expect(linesOf(cluster.service("shop/api", USES_WAYPOINT))).toEqual(through("shop"));
    expect(linesOf(cluster.service("shop/api").put("namespaces", "shop", USES_WAYPOINT))).toEqual(
      through("shop"),
    );
    expect(
      linesOf(cluster.service("shop/api", { labels: { "istio.io/use-waypoint": "none" } })),
    ).toEqual([HBONE]);
    expect(linesOf(cluster.service("shop/api", {}, { clusterIP: "None" }))).toEqual([HBONE]);
  });

  test.each([
    ["all", { from: "All" }, true],
    ["workload", { from: "All" }, false],
    ["service", {}, false],
    ["service", { from: "Selector", selector: { matchLabels: { team: "a" } } }, true],
    ["service", { from: "Selector", selector: { matchLabels: { team: "b" } } }, false],
  ])("in another namespace, for %s from %j, is used: %p", (traffic, namespaces, isUsed) => {
    const labels = {
      ...USES_WAYPOINT.labels,
      "istio.io/use-waypoint-namespace": "infra",
      team: "a",
    };
    const cluster = shopWith(AMBIENT)
      .put("namespaces", "shop", { labels })
      .waypoint("infra", ["10.2.0.1"], traffic, namespaces);
    expect(linesOf(cluster)).toEqual(isUsed ? through("infra") : [HBONE]);
  });

  test("counts a pod once, however often its slices list it", () => {
    const cluster = shopWith(AMBIENT).waypoint("shop", ["10.2.0.1", "10.2.0.1"]);
    expect(linesOf(cluster.service("shop/api", USES_WAYPOINT))).toEqual(through("shop"));
  });

  test("is not bypassed while it is missing or down", () => {
    const cluster = shopWith(AMBIENT).service("shop/api", USES_WAYPOINT);
    expect(linesOf(cluster)).toEqual([`${HBONE} unready`]);
    expect(linesOf(cluster.waypoint("shop", ["10.2.0.1"]))).toEqual(through("shop"));
    cluster.index.set("pods", "shop/10.2.0.1", undefined);
    expect(linesOf(cluster)).toEqual([`${HBONE} unready`]);
    expect(cluster.services.read().notes.join()).toContain("no ready pod");
  });
});

describe("a tenant", () => {
  const withEvil = (cluster: ClusterObjects, address: string) =>
    cluster
      .put("namespaces", "evil")
      .service("evil/own", {}, { clusterIP: "10.96.0.2" })
      .slice("evil/own", [{ addresses: [address] }]);
  const workload = documentOf("ironmesh.dev/v1/Workload", "bank/db", {
    hosts: ["vm"],
    serviceAccount: "db",
    process: { user: "db" },
    services: [{ name: "db", ports: [{ port: 8080 }] }],
  });
  const entry = documentOf("networking.istio.io/v1/ServiceEntry", "bank/old", {
    hosts: ["old.example"],
    addresses: ["10.7.0.0/16"],
    ports: [],
  });
  function catalogOf({ discovered }: ClusterObjects) {
    const hosts = [{ name: "vm", addresses: ["10.0.0.2"], serviceAccounts: ["bank/db"] }];
    const built = buildCatalog({
      resources: [workload, entry] as never,
      hosts,
      reservations: [],
      discovered,
      nowMs: 0,
    });
    if (!built.ok) throw new Error(JSON.stringify(built.error));
    return built.value;
  }

  test("cannot list a pod of Istio or a Workload of another namespace", () => {
    expect(linesOf(withEvil(shopWith(AMBIENT), "10.1.0.1"), "own")).toEqual([]);
    expect(catalogOf(withEvil(shopWith({}), "10.0.0.2")).endpoints.get("own.evil.mesh")).toEqual(
      [],
    );
  });

  test.each([AMBIENT, SIDECAR])("cannot capture a node's port with hostNetwork and %j", (claim) => {
    const cluster = shopWith({})
      .waypoint("shop", ["10.2.0.1"], "workload")
      .put("namespaces", "shop", USES_WAYPOINT)
      .pod(POD, claim, { hostNetwork: true });
    expect(linesOf(cluster)).toEqual([PLAIN]);
  });

  test("cannot list another namespace's pod by a different form of its address", () => {
    const cluster = withEvil(shopWith(AMBIENT, ["fd00::1"]), "FD00:0::1");
    expect(linesOf(cluster, "own")).toEqual([]);
  });

  test("cannot take the name of a Workload's service, or of an older Service", () => {
    const cluster = shopWith({}, undefined, "bank")
      .put("namespaces", "evil")
      .service("evil/api", { creationTimestamp: "2030" })
      .service("evil/db")
      .slice("evil/db", [{ addresses: ["10.6.6.6"] }]);
    expect(linesOf(cluster)).toEqual([PLAIN]);
    expect(catalogOf(cluster).endpoints.get("db.bank.mesh")).toMatchObject([{ host: "vm" }]);
  });

  test.each([
    ["10.0.0.2", false],
    ["10.7.0.1", false],
    ["10.8.0.1", true],
  ])(
    "gets the traffic to its cluster IP %s only if no host or entry has it",
    (clusterIP, isFree) => {
      const { services } = catalogOf(shopWith(AMBIENT).service("shop/api", {}, { clusterIP }));
      expect(services[0]?.clusterIps).toEqual(isFree ? [clusterIP] : []);
    },
  );
});
