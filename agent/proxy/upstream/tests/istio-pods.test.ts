// Tests calls to Istio's pods, from a cluster's objects through the compiler and the data path.
// test/e2e/istio/ has the real ztunnel, sidecar and waypoint.
import { describe, expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { CODE, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { partyOf } from "#agent/proxy/context/mesh-view.ts";
import { endpointPairsOf } from "#agent/redirect/redirect-input.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  AMBIENT,
  CLUSTER_IP,
  type ClusterObjects,
  listed,
  SIDECAR,
  shopWith,
  USES_WAYPOINT,
} from "#test/support/istio/cluster-objects.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const POST = "POST / HTTP/1.1\r\nhost: api\r\ncontent-length: 0\r\n\r\n";
const API = "api.shop.svc.cluster.local";
const POD = "10.1.0.1";
const OTHER_POD = "10.1.0.2";
const WAYPOINT = "10.2.0.1";
const identityOf = (account: string) => `spiffe://mesh/ns/shop/sa/${account}`;
const resource = (kind: string, spec: string) =>
  `---\n{ apiVersion: networking.istio.io/v1, kind: ${kind}, metadata: { name: api, namespace: shop }, spec: { ${spec} } }\n`;
const speaking = (cluster: ClusterObjects, appProtocol: string) =>
  cluster.service("shop/api", {}, { ports: [{ name: "http", port: 80, appProtocol }] });

class PodMesh extends DocumentMesh {
  readonly dialled: Stream[] = [];

  constructor(cluster: ClusterObjects | undefined, documents = "") {
    super("");
    this.apply(documents, cluster?.discovered);
    this.fabric.faultAt = (stream) => {
      if (stream.mesh !== undefined && !this.dialled.includes(stream)) this.dialled.push(stream);
      return undefined;
    };
  }

  #listen(address: string, port: number, account: string, accept: (stream: Stream) => void): void {
    const alpns = [port === 15008 ? "h2" : "istio"];
    this.fabric
      .host(address)
      .listenMesh(port, { alpns, accept, identityOf: () => identityOf(account) });
  }

  /** Responds to each request with its own address. */
  sidecar(address: string, account = "api"): void {
    this.#listen(address, 8080, account, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => end.send(responding(() => ok(address))(end) ?? "");
    });
  }

  /** Sends its own address first. */
  greeter(address: string): void {
    this.#listen(address, 8080, "api", (stream) => new TextEnd().attach(stream).send(address));
  }

  http2Peer(address: string, account = "api", port = 15008): Http2End[] {
    const ends: Http2End[] = [];
    this.#listen(address, port, account, (stream) =>
      ends.push(new Http2End("server").attach(stream)),
    );
    return ends;
  }

  send(host = API, port = 80, waitMs = 200): TextEnd {
    const client = this.dial(host, port);
    client.send(POST);
    settle(this, waitMs);
    return client;
  }

  acceptTunnel(peer: Http2End | undefined): void {
    peer?.headers(1, [[":status", "200"]], false);
    settle(this);
  }
}

const authorities = (peers: readonly Http2End[]) =>
  peers.flatMap((peer) => peer.take()).flatMap((line) => /:authority=(\S+)/.exec(line)?.[1] ?? []);

test("a known pod's request has no empty workload label, which the config server would reject", () => {
  const mesh = new PodMesh(shopWith(SIDECAR));
  const pod = mesh.server.plane.view?.tables.callerAt(identityOf("api"), POD);
  const party = pod && partyOf(pod.workload, pod.namespace, identityOf("api"), pod.labels);
  expect(party).toMatchObject({ workload: "unknown", namespace: "shop" });
});

test("a sidecar gets mTLS by the service's name, its cluster IP and its own address", () => {
  const mesh = new PodMesh(shopWith(SIDECAR));
  mesh.sidecar(POD);
  const clients = [mesh.send(), mesh.send(CLUSTER_IP), mesh.send(POD, 8080)];
  expect(clients.map(({ text }) => text)).toEqual([ok(POD), ok(POD), ok(POD)]);
});

test("a mirrored request reaches a pod through a tunnel", () => {
  const route = `route: [{ destination: { host: server.default.mesh, port: { number: 80 } } }], mirror: { host: api }`;
  const mesh = new PodMesh(
    shopWith(AMBIENT),
    resource("VirtualService", `hosts: [api], http: [{ ${route} }]`),
  );
  mesh.server.network.listen(8080, (stream) => new TextEnd().attach(stream));
  const peers = mesh.http2Peer(POD);
  mesh.send();
  mesh.acceptTunnel(peers[0]);
  expect(peers[0]?.take().join()).toContain("POST / HTTP/1.1");
});

test("another service that lists a pod's address does not remove its mTLS", () => {
  const entry = `hosts: [a.example], resolution: STATIC, ports: [{ number: 8080, name: http, protocol: HTTP }], endpoints: [{ address: ${POD} }]`;
  const mesh = new PodMesh(shopWith(SIDECAR), resource("ServiceEntry", entry));
  mesh.sidecar(POD);
  expect(mesh.send(POD, 8080).text).toBe(ok(POD));
});

test("a port that the Service lacks reaches no pod in plaintext", () => {
  const mesh = new PodMesh(shopWith(AMBIENT));
  const accepted: Stream[] = [];
  mesh.fabric.host(POD).listen(9090, (stream) => accepted.push(stream));
  mesh.send(API, 9090);
  expect(accepted).toHaveLength(0);
});

test("the pods of a headless service have their own names, and their addresses are captured", () => {
  const { discovered } = shopWith(AMBIENT)
    .service("shop/api", {}, { clusterIP: "None" })
    .slice("shop/api", [listed(POD, { hostname: "api-0" })]);
  const { client } = compileDocuments("", undefined, undefined, undefined, discovered);
  expect(client.services[0]?.instances).toEqual([{ host: "api-0", address: POD }]);
  expect(endpointPairsOf(client)).toContainEqual([POD, 8080]);
});

test.each([
  ["its label", "serviceAccount: api, labels: { security.istio.io/tlsMode: istio }", "", true],
  ["its label, without an identity", "labels: { security.istio.io/tlsMode: istio }", "", false],
  ["ISTIO_MUTUAL", "serviceAccount: api", "mode: ISTIO_MUTUAL", true],
  [
    "subjectAltNames",
    "",
    `mode: ISTIO_MUTUAL, subjectAltNames: ["${identityOf("x")}", "${identityOf("api")}"]`,
    true,
  ],
  [
    "other subjectAltNames",
    "serviceAccount: api",
    `mode: ISTIO_MUTUAL, subjectAltNames: ["${identityOf("x")}"]`,
    false,
  ],
])("a hand-written endpoint is verified as a sidecar by %s", (_, fields, tls, isReached) => {
  const entry = `hosts: [a.example], location: MESH_INTERNAL, resolution: STATIC, ports: [{ number: 8080, name: http, protocol: HTTP }], endpoints: [{ address: ${POD}, ${fields} }]`;
  const rule =
    tls && resource("DestinationRule", `host: a.example, trafficPolicy: { tls: { ${tls} } }`);
  const mesh = new PodMesh(undefined, resource("ServiceEntry", entry) + rule);
  mesh.sidecar(POD);
  expect(mesh.send("a.example", 8080).text).toContain(isReached ? POD : "no healthy upstream");
});

describe("an HTTP/2 port", () => {
  test("gets HTTP/2 inside a sidecar's mTLS", () => {
    const mesh = new PodMesh(speaking(shopWith(SIDECAR), "kubernetes.io/h2c"));
    const peers = mesh.http2Peer(POD, "api", 8080);
    mesh.send();
    expect(authorities(peers)).toEqual(["api"]);
  });

  test("gets HTTP/2 inside a tunnel, and a new tunnel after GOAWAY", () => {
    const mesh = new PodMesh(speaking(shopWith(AMBIENT), "grpc"));
    const peers = mesh.http2Peer(POD);
    const first = mesh.send();
    mesh.acceptTunnel(peers[0]);
    expect(peers[0]?.take().join()).toContain("DATA 1 PRI * HTTP/2.0");
    peers[0]?.frame(FRAME.goaway, 0, 0, Uint8Array.of(0, 0, 0, 1, 0, 0, 0, 0));
    settle(mesh);
    mesh.send();
    expect([peers.length, first.text]).toEqual([2, ""]);
  });
});

test("a pooled tunnel gets no request after GOAWAY", () => {
  const mesh = new PodMesh(shopWith(AMBIENT));
  const peers = mesh.http2Peer(POD);
  mesh.send();
  mesh.acceptTunnel(peers[0]);
  peers[0]?.data(1, ok());
  settle(mesh);
  peers[0]?.frame(FRAME.goaway, 0, 0, Uint8Array.of(0, 0, 0, 1, 0, 0, 0, 0));
  settle(mesh);
  mesh.send();
  expect(peers).toHaveLength(2);
});

test("a slow reader gets all bytes of a tunnel that is reset after its end", () => {
  const mesh = new PodMesh(speaking(shopWith(AMBIENT), "tcp"));
  const peers = mesh.http2Peer(POD);
  const client = mesh.send();
  mesh.acceptTunnel(peers[0]);
  client.stream?.pause();
  for (let frame = 1; frame <= 15; frame++) peers[0]?.data(1, "x".repeat(16_000), frame === 15);
  peers[0]?.word(FRAME.rstStream, 1, CODE.noError);
  settle(mesh, 2_000);
  client.stream?.resume();
  settle(mesh, 2_000);
  expect(client.bytesReceived).toBe(240_000);
});

describe.each(["http", "tcp"])("without retries, %s leaves a pod that", (protocol) => {
  const noRetries = resource(
    "VirtualService",
    "hosts: [api], http: [{ route: [{ destination: { host: api } }], retries: { attempts: 0 } }]",
  );

  test.each<[string, (mesh: PodMesh) => unknown]>([
    ["refuses connections", () => undefined],
    ["has another identity", (mesh) => mesh.http2Peer(POD, "other")],
    ["has vanished", (mesh) => mesh.fabric.silent.add(`${POD}:15008`)],
    ["does not respond to CONNECT", (mesh) => mesh.http2Peer(POD)],
  ])("%s", (_, breakPod) => {
    const cluster = speaking(shopWith(SIDECAR, [POD, OTHER_POD]), protocol).pod(
      `shop/${POD}`,
      AMBIENT,
    );
    const mesh = new PodMesh(cluster, noRetries);
    mesh.sidecar(OTHER_POD);
    breakPod(mesh);
    for (let i = 0; i < 6; i++) expect(mesh.send(API, 80, 1_300).text).toBe(ok(OTHER_POD));
  });

  test.each([POD, OTHER_POD])("is slow, and returns to it (%s) if the other one fails", (slow) => {
    const roundRobin = resource(
      "DestinationRule",
      "host: api, trafficPolicy: { loadBalancer: { simple: ROUND_ROBIN } }",
    );
    const mesh = new PodMesh(
      speaking(shopWith(AMBIENT, [POD, OTHER_POD]), protocol),
      noRetries + roundRobin,
    );
    const peers = mesh.http2Peer(slow);
    mesh.http2Peer(slow === POD ? OTHER_POD : POD, "other");
    mesh.send(API, 80, 1_500);
    peers[0]?.headers(2 * authorities(peers).length - 1, [[":status", "200"]], false);
    settle(mesh);
    expect(peers[0]?.take().join()).toContain("POST");
  });

  test("is slow, but not if it is the only one", () => {
    const mesh = new PodMesh(speaking(shopWith(AMBIENT), protocol), noRetries);
    const peers = mesh.http2Peer(POD);
    mesh.send(API, 80, 4_000);
    mesh.acceptTunnel(peers[0]);
    expect(peers[0]?.take().join()).toContain("DATA 1 POST");
  });
});

test("a POST to a silent pod fails once the pod is removed, and not before", () => {
  const mesh = new PodMesh(shopWith(AMBIENT));
  const peers = mesh.http2Peer(POD);
  const client = mesh.send();
  mesh.acceptTunnel(peers[0]);
  for (const stream of mesh.dialled)
    Object.assign(stream, { isSilent: true }).handler.onSilence?.(stream);
  settle(mesh, 5_000);
  expect(client.text).toBe("");
  mesh.apply("", shopWith(AMBIENT, []).discovered);
  settle(mesh);
  expect(client.text).toStartWith("HTTP/1.1 503");
});

describe("a waypoint", () => {
  test("gets the cluster IP and each port in CONNECT, whatever the client's rules say", () => {
    const ports = [80, 81].map((port) => ({ name: `http-${port}`, port }));
    const cluster = shopWith(AMBIENT)
      .waypoint("shop", [WAYPOINT])
      .service("shop/api", USES_WAYPOINT, { ports });
    const rules =
      resource(
        "DestinationRule",
        "host: api, trafficPolicy: { tls: { mode: DISABLE } }, subsets: [{ name: v1, labels: { version: v1 } }]",
      ) +
      resource(
        "VirtualService",
        "hosts: [api], http: [{ route: [{ destination: { host: api, subset: v1 } }] }]",
      );
    const mesh = new PodMesh(cluster, rules);
    const peers = mesh.http2Peer(WAYPOINT, "waypoint");
    mesh.send(API, 80);
    mesh.send(CLUSTER_IP, 81);
    expect(authorities(peers)).toEqual([`${CLUSTER_IP}:80`, `${CLUSTER_IP}:81`]);
    expect(mesh.problems.map(({ path }) => path)).toContain("spec.subsets");
  });

  test("for workloads gets the traffic to a pod's address, and is not bypassed when it is down", () => {
    const cluster = shopWith({ ...AMBIENT, ...USES_WAYPOINT }).waypoint(
      "shop",
      [WAYPOINT, "10.2.0.2"],
      "workload",
    );
    const mesh = new PodMesh(cluster);
    const waypoint = mesh.http2Peer(WAYPOINT, "waypoint");
    const pod = mesh.http2Peer(POD);
    mesh.send(POD, 8080);
    mesh.send(POD, 8080);
    expect(authorities(waypoint)).toEqual([`${POD}:8080`, `${POD}:8080`]);
    mesh.apply("", cluster.slice("shop/waypoint", []).discovered);
    expect(mesh.send(POD, 8080).text).toStartWith("HTTP/1.1 503");
    expect(pod).toHaveLength(0);
    mesh.send();
    expect(authorities(pod)).toEqual([`${POD}:8080`]);
  });
});

test("a pod's HTTP/1.1 app does not get the agents' scheme header", () => {
  const mesh = new PodMesh(shopWith(AMBIENT));
  const peers = mesh.http2Peer(POD);
  mesh.dial(API, 80).send("GET / HTTP/1.1\r\nhost: api\r\nx-ironmesh-scheme: https\r\n\r\n");
  settle(mesh);
  mesh.acceptTunnel(peers[0]);
  const frames = peers[0]?.take().join();
  expect(frames).toContain("DATA 1 GET");
  expect(frames).not.toContain("x-ironmesh");
});

test("a client that is blocked in its upload is reset with its tunnel", () => {
  const mesh = new PodMesh(speaking(shopWith(AMBIENT), "tcp"));
  const peers = mesh.http2Peer(POD);
  const client = mesh.send();
  const peer = peers[0] as Http2End;
  mesh.acceptTunnel(peer);
  peer.isPolite = false;
  client.stream?.pause();
  client.send("x".repeat(1_000_000));
  for (let frame = 1; frame <= 15; frame++) peer.data(1, "x".repeat(16_000), frame === 15);
  settle(mesh);
  peer.word(FRAME.rstStream, 1, CODE.noError);
  settle(mesh, 2_000);
  expect(mesh.client.plane.openConnections).toBe(0);
  client.stream?.resume();
  settle(mesh);
  expect(client.closed?.is).toBe("failed");
});

describe.each(["http", "tcp"])("with %s", (protocol) => {
  const twoPods = (policy: string) =>
    new PodMesh(
      speaking(shopWith(AMBIENT, [POD, OTHER_POD]), protocol),
      resource("DestinationRule", `host: api, trafficPolicy: { ${policy} }`),
    );

  test("a slow pod gets a DestinationRule's whole connect timeout", () => {
    const mesh = twoPods("connectionPool: { tcp: { connectTimeout: 5s } }");
    const peers = [mesh.http2Peer(POD), mesh.http2Peer(OTHER_POD)];
    mesh.send(API, 80, 4_000);
    expect(peers.flat()).toHaveLength(1);
  });

  test.each([POD, OTHER_POD])("the slow pod %s serves if the other one is down", (address) => {
    const mesh = twoPods("loadBalancer: { simple: ROUND_ROBIN }");
    const peers = mesh.http2Peer(address);
    mesh.send(API, 80, 1_500);
    peers[0]?.headers(2 * authorities(peers).length - 1, [[":status", "200"]], false);
    settle(mesh);
    expect(peers[0]?.take().join()).toContain("POST");
  });

  test("a denied client ejects no pod, which the host's other clients would lose too", () => {
    const mesh = twoPods("outlierDetection: { consecutive5xxErrors: 1, maxEjectionPercent: 100 }");
    const peers = [mesh.http2Peer(POD), mesh.http2Peer(OTHER_POD)];
    mesh.send();
    for (let attempt = 0; attempt < 3; attempt++) {
      for (const peer of peers.flat())
        for (const [, id] of peer
          .take()
          .join()
          .matchAll(/HEADERS (\d+)/g))
          peer.headers(Number(id), [[":status", "401"]], true);
      settle(mesh, 200);
    }
    mesh.send();
    expect(authorities(peers.flat())).toHaveLength(1);
  });
});

test("a failed connection counts as opened, because an edge subtracts it from those", () => {
  const mesh = new PodMesh(speaking(shopWith(AMBIENT, [POD, OTHER_POD]), "tcp"));
  mesh.send();
  mesh.apply("", speaking(shopWith(AMBIENT, []), "tcp").discovered);
  mesh.send();
  expect(mesh.client.count("istio_tcp_connections_closed_total")).toBe(2);
  expect(mesh.client.count("istio_tcp_connections_opened_total")).toBe(2);
});

describe("a wildcard over a Kubernetes name", () => {
  const WIDEST_FIRST = ["*", "*.local", "*.cluster.local", "*.svc.cluster.local", "*.shop.mesh"];
  const named = (index: number, kind: string, spec: string) =>
    resource(kind, spec).replace("name: api", `name: rule-${index}`);
  const replying = (host: string, index: number) =>
    named(
      index,
      "VirtualService",
      `hosts: ["${host}"], http: [{ directResponse: { status: ${410 + index} } }]`,
    );

  test.each([1, 2, 3, 4])("takes precedence over %d wider ones", (last) => {
    const hosts = WIDEST_FIRST.slice(0, last + 1);
    const rules = hosts.map((host, i) =>
      named(
        i,
        "DestinationRule",
        `host: "${host}", trafficPolicy: { tls: { mode: ${i === last ? "ISTIO_MUTUAL" : "DISABLE"} } }`,
      ),
    );
    expect(new PodMesh(shopWith({}), rules.join("")).send().text).toContain("no healthy upstream");
    const routes = hosts.map(replying).slice(1).join("");
    expect(new PodMesh(shopWith({}), routes).send().text).toStartWith(`HTTP/1.1 ${410 + last}`);
  });

  test.each([
    ["*.local", "printer.local", 410],
    ["*.svc.cluster.local", "printer.local", 503],
    ["*.svc.cluster.local", API, 410],
  ])("%s gives the ServiceEntry %s the status %d", (pattern, host, status) => {
    const entry = `hosts: [${host}], resolution: STATIC, ports: [{ number: 80, name: http, protocol: HTTP }], endpoints: [{ address: ${POD} }]`;
    const mesh = new PodMesh(undefined, resource("ServiceEntry", entry) + replying(pattern, 0));
    expect(mesh.send(host).text).toStartWith(`HTTP/1.1 ${status}`);
  });
});

const behindWaypoint = (appProtocol: string) =>
  shopWith(SIDECAR)
    .waypoint("shop", [WAYPOINT])
    .service("shop/api", USES_WAYPOINT, { ports: [{ name: "http", port: 80, appProtocol }] });

/** Responds to each CONNECT with `status`, for that long. */
function refuseTunnels(
  mesh: PodMesh,
  peers: readonly Http2End[],
  forMs: number,
  status = "503",
): void {
  for (let elapsedMs = 0; elapsedMs < forMs; elapsedMs += 50) {
    for (const peer of peers)
      for (const [, id] of peer
        .take()
        .join()
        .matchAll(/HEADERS (\d+)/g))
        peer.headers(Number(id), [[":status", status]], true);
    settle(mesh, 50);
  }
}

describe.each(["http", "tcp"])("during a cluster's change, %s", (protocol) => {
  const hasFailed = ({ text, closed }: TextEnd) => text.includes("503") || closed !== undefined;

  test("waits for the removal of a waypoint that refuses it, and does not bypass it", () => {
    const mesh = new PodMesh(behindWaypoint(protocol));
    const peers = mesh.http2Peer(WAYPOINT, "waypoint");
    mesh.sidecar(POD);
    const client = mesh.send();
    refuseTunnels(mesh, peers, 600);
    expect(client.text).toBe("");
    mesh.apply("", speaking(shopWith(SIDECAR), protocol).discovered);
    refuseTunnels(mesh, peers, 1_000);
    expect(client.text).toBe(ok(POD));
  });

  test("waits for a pod to enter ambient mode, but not for long", () => {
    const mesh = new PodMesh(speaking(shopWith(AMBIENT), protocol));
    expect(hasFailed(mesh.send(API, 80, 2_500))).toBe(true);
    mesh.send(API, 80, 700);
    const peers = mesh.http2Peer(POD);
    settle(mesh, 600);
    mesh.acceptTunnel(peers[0]);
    expect(peers[0]?.take().join()).toContain("DATA 1 POST");
  });

  test("stops dialling when its client is gone", () => {
    const mesh = new PodMesh(speaking(shopWith(AMBIENT), protocol));
    mesh.send(API, 80, 600).stream?.reset();
    settle(mesh, 2_500);
    expect(mesh.client.plane.openConnections).toBe(0);
  });

  test("does not wait for an app that is down", () => {
    const mesh = new PodMesh(speaking(shopWith(AMBIENT), protocol));
    const peers = mesh.http2Peer(POD);
    const client = mesh.send();
    refuseTunnels(mesh, peers, 600);
    expect(hasFailed(client)).toBe(true);
  });
});

test.each([
  ["GET", 200, ""],
  ["POST", 503, ""],
  ["GET", 503, "x-envoy-upstream-service-time: 1\r\n"],
])("after a removed waypoint's empty 503, a %s gets %d %j", (method, status, field) => {
  const mesh = new PodMesh(behindWaypoint("http"));
  const peers = mesh.http2Peer(WAYPOINT, "waypoint");
  mesh.sidecar(POD);
  const client = mesh.dial(API, 80);
  client.send(POST.replace("POST", method));
  settle(mesh);
  mesh.acceptTunnel(peers[0]);
  peers[0]?.data(1, `HTTP/1.1 503 Service Unavailable\r\n${field}content-length: 0\r\n\r\n`);
  settle(mesh, 200);
  mesh.apply("", speaking(shopWith(SIDECAR), "http").discovered);
  settle(mesh, 1_000);
  expect(client.text).toStartWith(`HTTP/1.1 ${status}`);
});

test.each(["http", "grpc"])("a busy %s tunnel gets new requests for only 10 s", (protocol) => {
  const mesh = new PodMesh(speaking(shopWith(AMBIENT), protocol));
  const peers = mesh.http2Peer(POD);
  mesh.send();
  mesh.acceptTunnel(peers[0]);
  const emptySettings = "\0\0\0\x04\0\0\0\0\0";
  const newTunnels = Array.from({ length: 3 }, () => {
    peers[0]?.take();
    peers[0]?.data(1, protocol === "http" ? ok() : emptySettings);
    settle(mesh, 3_500);
    mesh.send();
    return authorities(peers).length;
  });
  expect(newTunnels).toEqual([0, 0, 1]);
});

test("a denied TCP connection counts as denied, and not as a failed dial", () => {
  const mesh = new PodMesh(speaking(shopWith(AMBIENT), "tcp"));
  const peers = mesh.http2Peer(POD);
  const client = mesh.send();
  refuseTunnels(mesh, peers, 200, "401");
  expect(client.closed?.is).toBe("failed");
  expect(mesh.client.count("ironmesh_tcp_connections_denied_total")).toBe(1);
  expect(mesh.client.count("istio_tcp_connections_closed_total", { response_flags: "UF" })).toBe(0);
});

describe.each<[string, (peer: Http2End | undefined) => void]>([
  ["closes", (peer) => peer?.data(1, "", true)],
  ["resets", (peer) => peer?.word(FRAME.rstStream, 1, CODE.cancel)],
])("if a waypoint accepts a tunnel and %s it", (_, end) => {
  function loseTunnel(protocol: string, method: string) {
    const mesh = new PodMesh(behindWaypoint(protocol));
    const peers = mesh.http2Peer(WAYPOINT, "waypoint");
    const client = mesh.dial(API, 80);
    client.send(POST.replace("POST", method));
    settle(mesh);
    mesh.acceptTunnel(peers[0]);
    end(peers[0]);
    settle(mesh, 50);
    peers[0]?.take();
    return { mesh, peers, client };
  }

  test("an HTTP/2 POST is still unsent, and waits for the change", () => {
    const { mesh, peers, client } = loseTunnel("grpc", "POST");
    const pod = mesh.http2Peer(POD, "api", 8080);
    refuseTunnels(mesh, peers, 800, "200");
    mesh.apply("", speaking(shopWith(SIDECAR), "grpc").discovered);
    refuseTunnels(mesh, peers, 600, "200");
    expect([client.text, authorities(pod)]).toEqual(["", ["api"]]);
  });

  test.each([
    ["GET", 200],
    ["POST", 503],
  ])("an HTTP/1.1 %s gets %d, and later requests wait for the change", (method, status) => {
    const { mesh, peers, client } = loseTunnel("http", method);
    mesh.sidecar(POD);
    const later = mesh.send();
    expect(authorities(peers)).toEqual([]);
    mesh.apply("", speaking(shopWith(SIDECAR), "http").discovered);
    settle(mesh, 600);
    expect(client.text).toStartWith(`HTTP/1.1 ${status}`);
    expect(later.text).toBe(ok(POD));
  });

  test("each request waits for only one pause", () => {
    const { mesh, peers } = loseTunnel("http", "POST");
    const clients = Array.from({ length: 6 }, () => mesh.send(API, 80, 35));
    refuseTunnels(mesh, peers, 1_500, "200");
    for (const { text } of clients) expect(text).toStartWith("HTTP/1.1 503");
  });

  test("it gets tunnels again if no change follows", () => {
    const { mesh, peers } = loseTunnel("http", "POST");
    mesh.send(API, 80, 1_400);
    expect(authorities(peers)).toHaveLength(1);
  });
});

describe("when a Service loses its waypoint, a TCP connection", () => {
  function openTunnel() {
    const mesh = new PodMesh(behindWaypoint("tcp"));
    const peers = mesh.http2Peer(WAYPOINT, "waypoint");
    mesh.greeter(POD);
    settle(mesh, 10_000); // until the waypoint is no longer new
    const client = mesh.dial(API, 80);
    settle(mesh);
    mesh.acceptTunnel(peers[0]);
    const apply = (cluster: ClusterObjects) => {
      mesh.apply("", cluster.discovered);
      settle(mesh);
    };
    return { mesh, waypoint: peers[0], client, apply };
  }

  test("that waits for its server goes to the pod, and no earlier change moves it", () => {
    const { mesh, waypoint, client, apply } = openTunnel();
    apply(behindWaypoint("tcp"));
    expect(waypoint?.take().join()).not.toContain("RST");
    apply(speaking(shopWith(SIDECAR), "tcp"));
    expect([client.text, client.closed]).toEqual([POD, undefined]);
    expect(waypoint?.take().join()).toContain("RST");
    const count = (name: string) => mesh.client.count(`istio_tcp_connections_${name}_total`);
    expect(count("opened") - count("closed")).toBe(1);
  });

  test("whose tunnel opens only afterwards goes to the pod", () => {
    const { mesh, waypoint, apply } = openTunnel();
    const client = mesh.dial(API, 80);
    settle(mesh);
    apply(speaking(shopWith(SIDECAR), "tcp"));
    waypoint?.headers(3, [[":status", "200"]], false);
    settle(mesh);
    expect(client.text).toBe(POD);
  });

  test("of any age waits for the pod's own change, as a new one does", () => {
    const { mesh, client, apply } = openTunnel();
    settle(mesh, 200_000);
    apply(speaking(shopWith(AMBIENT), "tcp"));
    const peers = mesh.http2Peer(POD);
    settle(mesh, 600);
    expect([authorities(peers), client.closed]).toEqual([[`${POD}:8080`], undefined]);
  });

  test("stays open until a pod is ready", () => {
    const { client, apply } = openTunnel();
    apply(speaking(shopWith(SIDECAR, []), "tcp"));
    apply(speaking(shopWith(SIDECAR), "tcp"));
    expect([client.text, client.closed]).toEqual([POD, undefined]);
  });

  test.each(["client", "server"])("whose %s has sent a byte keeps its tunnel", (sender) => {
    const { mesh, waypoint, client, apply } = openTunnel();
    if (sender === "client") client.send("x");
    else waypoint?.data(1, "x");
    settle(mesh);
    apply(speaking(shopWith(SIDECAR), "tcp"));
    expect(client.text).not.toContain(POD);
    expect(waypoint?.take().join()).not.toContain("RST");
  });
});

describe("a tunnel without any byte", () => {
  /** Accepts each tunnel for that long, and counts them. */
  function countTunnels(mesh: PodMesh, peers: readonly Http2End[], forMs: number, greeting = "") {
    let count = 0;
    for (let elapsedMs = 0; elapsedMs < forMs; elapsedMs += 200) {
      settle(mesh);
      for (const peer of peers)
        for (const [, id] of peer
          .take()
          .join()
          .matchAll(/HEADERS (\d+)/g)) {
          count++;
          peer.headers(Number(id), [[":status", "200"]], false);
          if (greeting !== "") peer.data(Number(id), greeting);
        }
    }
    return count;
  }

  test("is replaced, because a new waypoint may not have known the service", () => {
    const mesh = new PodMesh(behindWaypoint("tcp"));
    const peers = mesh.http2Peer(WAYPOINT, "waypoint");
    const client = mesh.dial(API, 80);
    expect(countTunnels(mesh, peers, 1_000)).toBe(1);
    expect(countTunnels(mesh, peers, 30_000, "220")).toBe(1);
    expect([client.text, client.closed]).toEqual(["220", undefined]);
  });

  test("is replaced only while the waypoint is new, and then stays open", () => {
    const mesh = new PodMesh(behindWaypoint("tcp"));
    const client = mesh.dial(API, 80);
    expect(countTunnels(mesh, mesh.http2Peer(WAYPOINT, "waypoint"), 60_000)).toBeWithin(3, 6);
    expect(client.closed).toBeUndefined();
  });

  test("is replaced after a Service has gained its waypoint", () => {
    const mesh = new PodMesh(speaking(shopWith(SIDECAR), "tcp"));
    mesh.greeter(POD);
    mesh.send(API, 80, 60_000);
    mesh.apply("", behindWaypoint("tcp").discovered);
    mesh.dial(API, 80);
    expect(countTunnels(mesh, mesh.http2Peer(WAYPOINT, "waypoint"), 3_000)).toBe(2);
  });

  test("stays for a slow server behind an old waypoint, also just after another change", () => {
    const mesh = new PodMesh(behindWaypoint("tcp"));
    const peers = mesh.http2Peer(WAYPOINT, "waypoint");
    settle(mesh, 10_000);
    mesh.dial(API, 80);
    expect(countTunnels(mesh, peers, 30_000)).toBe(1);
    mesh.apply("", behindWaypoint("tcp").discovered);
    mesh.dial(API, 80);
    expect(countTunnels(mesh, peers, 30_000)).toBe(1);
  });

  test("stays if it leads to a pod", () => {
    const mesh = new PodMesh(speaking(shopWith(AMBIENT), "tcp"));
    mesh.dial(API, 80);
    expect(countTunnels(mesh, mesh.http2Peer(POD), 30_000)).toBe(1);
  });
});
