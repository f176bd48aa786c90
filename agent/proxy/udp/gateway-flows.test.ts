// Tests UDPRoutes at a gateway.
import { describe, expect, test } from "bun:test";
import { gateway, warningsOf } from "#test/support/gateway/gateway-api-yaml.ts";
import { GATEWAY_WORKLOAD } from "#test/support/gateway/gateway-mesh.ts";
import { UdpGateway } from "#test/support/gateway/udp-gateway.ts";

const listener = (port: number, more = ""): string =>
  `{ name: dns-${port}, port: ${port}, protocol: UDP${more} }`;
const DNS = gateway(`[${listener(53)}]`);
/** Each item of `to` is `NAME` or `NAME=WEIGHT`. */
const udp = (to: readonly string[], parent = "name: public", metadata = "name: dns"): string => `
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: UDPRoute
metadata: { ${metadata} }
spec:
  parentRefs: [{ ${parent} }]
  rules:
    - backendRefs: [${to
      .map((one) => one.split("="))
      .map(([name, weight = 1]) => `{ name: ${name}, port: 53, weight: ${weight} }`)
      .join()}]
---
`;
const policy = (spec: string): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: edge, namespace: istio-system }
spec: { selector: { matchLabels: { istio: ingressgateway } }, ${spec} }
---
`;
const OTHER = { from: "203.0.113.9" };

describe("a gateway's UDP port", () => {
  test("forwards to the service of its UDPRoute, and replies from the address that the client used", () => {
    const edge = new UdpGateway(DNS + udp(["one"]));
    expect(edge.send(53)).toBe("one");
    expect(edge.send(53, { at: "10.0.0.77" })).toBe("one");
    expect(edge.send(54)).toBe("nothing");
    expect(edge.dropped("not_declared")).toBe(1);
    edge.use(DNS);
    expect([edge.send(53), edge.dropped("no_route")]).toEqual(["nothing", 1]);
    edge.use(DNS + udp(["two"]));
    expect(edge.send(53)).toBe("two");
  });

  test("counts its flows and their payload as ingress traffic", () => {
    const edge = new UdpGateway(
      gateway(`[${listener(53)}, ${listener(54)}]`) + udp(["one"], "name: public, port: 53"),
    );
    edge.send(53);
    edge.send(54);
    const count = (name: string, labels = {}) =>
      edge.world.mesh.client.count(`ironmesh_gateway_${name}_total`, labels);
    expect(["accepted", "failed"].map((event) => count("connections", { event }))).toEqual([2, 1]);
    expect(count("sent_bytes")).toBeGreaterThan(0);
  });

  test("can coexist with a TCP port of the same number", () => {
    const tcp = "{ name: tcp, port: 53, protocol: TCP }";
    const edge = new UdpGateway(gateway(`[${tcp}, ${listener(53)}]`) + udp(["one"]));
    expect(edge.send(53)).toBe("one");
    const { gateways, udpGateways } = edge.world.mesh.client.plane.view?.snapshot ?? {};
    expect([gateways?.length, udpGateways?.length]).toEqual([1, 1]);
  });

  test("uses the route that names its listener, by name or port", () => {
    const both = gateway(`[${listener(53)}, ${listener(54)}]`);
    for (const [parent, first, second] of [
      ["name: public", "one", "one"],
      ["name: public, port: 54", "nothing", "one"],
      ["name: public, sectionName: dns-53", "one", "nothing"],
    ] as const) {
      const edge = new UdpGateway(both + udp(["one"], parent));
      expect([parent, edge.send(53), edge.send(54)]).toEqual([parent, first, second]);
    }
  });

  test("spreads clients by weight, and a share whose backend is missing is refused", () => {
    const edge = new UdpGateway(DNS + udp(["one=3", "two=1", "three=0", "nobody=4"]));
    const counts: Record<string, number> = {};
    for (let fromPort = 1; fromPort <= 800; fromPort++) {
      const reply = edge.send(53, { fromPort });
      counts[reply] = (counts[reply] ?? 0) + 1;
    }
    expect(Object.keys(counts).sort()).toEqual(["nothing", "one", "two"]);
    for (const [reply, share] of [
      ["one", 300],
      ["two", 100],
      ["nothing", 400],
    ] as const)
      expect(Math.abs((counts[reply] ?? 0) - share)).toBeLessThan(60);
    expect(warningsOf(edge.world)).toEqual([
      "UDPRoute default/dns: spec.rules[0].backendRefs[3].name means nobody.default.mesh, which does not exist",
    ]);
  });

  test("keeps a client on its backend across weight changes, until its flow is idle", () => {
    const edge = new UdpGateway(DNS + udp(["one"]), { flowIdleMs: 1_000 });
    for (let i = 0; i < 5; i++) {
      expect(edge.send(53)).toBe("one");
      edge.pass(700);
    }
    edge.use(DNS + udp(["one=1", "two=1000000"]));
    expect([edge.send(53), edge.callers.size]).toEqual(["one", 1]);
    edge.pass(3_000);
    expect(edge.send(53)).toBe("two");
    edge.use(DNS + udp(["three"]));
    expect(edge.send(53)).toBe("three");
  });

  test("admits clients by address and port under the AuthorizationPolicies of the gateway's Workload", () => {
    const routes = gateway(`[${listener(53)}, ${listener(54)}]`) + udp(["one"]);
    const only = (rule: string): string => policy(`rules: [{ ${rule} }]`);
    for (const [rule, first, second, other] of [
      ["from: [{ source: { ipBlocks: [198.51.100.0/24] } }]", "one", "one", "nothing"],
      ['to: [{ operation: { ports: ["54"] } }]', "nothing", "one", "nothing"],
    ] as const) {
      const edge = new UdpGateway(routes + only(rule));
      expect([rule, edge.send(53), edge.send(54), edge.send(53, OTHER)]).toEqual([
        ...[rule, first, second, other],
      ]);
    }
  });

  test("applies policies for its own Gateway, and not those for a TCP Gateway on the same port", () => {
    const tcp = gateway("[{ name: tcp, port: 53, protocol: TCP }]", "", "name: other");
    for (const [name, reply] of [
      ["public", "nothing"],
      ["other", "one"],
    ] as const) {
      const target = `{ group: gateway.networking.k8s.io, kind: Gateway, name: ${name} }`;
      const edge = new UdpGateway(
        `${DNS + tcp + udp(["one"])}
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: guard }
spec: { targetRefs: [${target}], action: DENY, rules: [{}] }
`,
      );
      expect([name, edge.send(53)]).toEqual([name, reply]);
    }
  });

  test("reauthorizes each client when policies change, and closes a denied flow once", () => {
    const edge = new UdpGateway(DNS + udp(["one"]));
    expect(edge.send(53)).toBe("one");
    edge.use(DNS + udp(["one"]) + policy("action: DENY, rules: [{}]"));
    for (let i = 0; i < 5; i++) expect(edge.send(53)).toBe("nothing");
    expect(edge.dropped("denied")).toBe(5);
    expect(edge.world.mesh.client.count("ironmesh_udp_flows_closed_total")).toBe(1);
    edge.use(DNS + udp(["one"]));
    expect(edge.send(53)).toBe("one");
  });

  test("evicts a flow at the flow limit, but never for a denied client", () => {
    const blocks = policy("rules: [{ from: [{ source: { ipBlocks: [198.51.100.0/24] } }] }]");
    const edge = new UdpGateway(DNS + udp(["one"]) + blocks, { flowsMax: 2 });
    for (const fromPort of [1, 2]) edge.send(53, { fromPort });
    for (let fromPort = 1; fromPort < 10; fromPort++) edge.send(53, { ...OTHER, fromPort });
    const closed = () => edge.world.mesh.client.count("ironmesh_udp_flows_closed_total");
    expect(closed()).toBe(0);
    edge.send(53, { fromPort: 3 });
    expect(closed()).toBe(1);
  });

  test("counts datagrams for RateLimits of the gateway's Workload", () => {
    const limit = `
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: few, namespace: istio-system }
spec: { selector: { matchLabels: { istio: ingressgateway } }, limits: [{ name: few, requests: 2, per: 60s }] }
---
`;
    const edge = new UdpGateway(DNS + udp(["one"]) + limit);
    expect([1, 2, 3, 4].map(() => edge.send(53))).toEqual(["one", "one", "nothing", "nothing"]);
    expect(edge.dropped("rate_limited")).toBe(2);
    edge.pass(120_000);
    expect(edge.world.mesh.client.records()).toEqual([
      expect.objectContaining({ response_flags: "RL", decision_id: expect.any(String) }),
    ]);
  });

  test("logs and counts each client's flow, without an identity", () => {
    const edge = new UdpGateway(DNS + udp(["one"]));
    edge.send(53);
    edge.send(53);
    edge.pass(120_000);
    const { client } = edge.world.mesh;
    expect(client.records()).toEqual([
      expect.objectContaining({
        protocol: "UDP",
        route_name: "default/dns:0",
        downstream_remote_address: "198.51.100.7:4000",
        downstream_local_address: "10.0.0.1:53",
        datagrams_received: 2,
        datagrams_sent: 2,
      }),
    ]);
    expect(client.records()[0]).not.toHaveProperty("downstream_peer_identity");
    expect(client.count("ironmesh_udp_received_datagrams_total")).toBe(2);
  });

  test("is not served if the Workload uses the PROXY protocol", () => {
    const edge = new UdpGateway(DNS + udp(["one"]));
    const agent = "process: { agent: true }";
    edge.use(DNS + udp(["one"]), GATEWAY_WORKLOAD.replace(agent, `${agent}, proxyProtocol: true`));
    expect(edge.send(53)).toBe("nothing");
    expect(warningsOf(edge.world)).toEqual([
      "Gateway default/public: spec.listeners[0].port is not served by Workload istio-system/edge: it has proxyProtocol, and datagrams have no such header",
    ]);
  });
});

test("a UDPRoute forwards only to UDP ports of a service", () => {
  const web = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: web }
spec: { hosts: [apps], serviceAccount: web, process: { user: web }, services: [{ name: web, ports: [{ port: 53, protocol: TCP }] }] }
---
`;
  const edge = new UdpGateway(DNS + web + udp(["web"]));
  expect(edge.send(53)).toBe("nothing");
  expect(warningsOf(edge.world)).toEqual([
    "UDPRoute default/dns: spec.rules[0].backendRefs[0].port is 53, which is not a UDP port of the service: none",
  ]);
});

describe("a flow's endpoint", () => {
  /** The service `pool`, whose endpoints are these apps. */
  const pool = (...apps: readonly number[]): string =>
    DNS +
    udp(["pool"]) +
    apps
      .map(
        (i) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: pool-${i} }
spec:
  hosts: [apps]
  serviceAccount: one
  process: { uid: ${7_000 + i} }
  services: [{ name: pool, ports: [{ port: 53, targetPort: ${5_303 + i}, protocol: UDP }] }]
---
`,
      )
      .join("");
  const replies = (edge: UdpGateway): string[] =>
    Array.from({ length: 12 }, (_, i) => edge.send(53, { fromPort: 4_000 + i }));
  function withFlows(yaml = pool(0, 1)) {
    const edge = new UdpGateway(yaml);
    const before = replies(edge);
    expect(new Set(before).size).toBe(2);
    expect(before).not.toContain("nothing");
    return { edge, before };
  }

  for (const how of ["handOver", "close", "kill"] as const)
    test(`stays after an added endpoint and two replaced processes (${how})`, () => {
      const { edge, before } = withFlows();
      edge.use(pool(0, 1, 2));
      for (let i = 0; i < 2; i++) {
        edge.replace(how);
        expect(replies(edge)).toEqual(before);
        edge.pass(10_000);
      }
    });

  test("stays in its backend after ten minutes, new weights and an upgrade", () => {
    const { edge, before } = withFlows(DNS + udp(["one", "two"]));
    for (let i = 0; i < 20; i++) {
      edge.pass(30_000);
      replies(edge);
    }
    edge.use(DNS + udp(["one", "two", "three=1000000"]));
    edge.replace("handOver");
    expect(replies(edge)).toEqual(before);
  });

  test("stays if the peer's agent ends the session, and closes the next dial", () => {
    const { edge, before } = withFlows();
    edge.use(pool(0, 1, 2));
    edge.endSessions();
    edge.dialsToClose = 1;
    expect(replies(edge)).toEqual(before);
  });

  test("stays in a new version if the service hashes a header", () => {
    const yaml = `${pool(0, 1)}
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: pool }
spec: { host: pool, trafficPolicy: { loadBalancer: { consistentHash: { httpHeaderName: user } } } }
`;
    const { edge, before } = withFlows(yaml);
    edge.use(yaml);
    expect(replies(edge)).toEqual(before);
  });

  test("changes if it was removed while no process ran", () => {
    const { edge } = withFlows();
    edge.replace("close");
    edge.use(pool(2));
    expect(new Set(replies(edge))).toEqual(new Set(["pool-2"]));
  });

  test("is forgotten if no process continues the flow", () => {
    const { edge } = withFlows(DNS + udp(["one", "two"]));
    edge.replace("close");
    edge.use(DNS + udp(["one", "two", "three=1000000"]));
    edge.pass(480_000);
    expect(new Set(replies(edge))).toEqual(new Set(["three"]));
  });
});
