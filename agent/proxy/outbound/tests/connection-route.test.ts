// Tests TCPRoutes and TLSRoutes at a gateway and within the mesh. Tests named after Gateway API
// conformance tests use their cases.
import { describe, expect, test } from "bun:test";
import { gateway, route, TO_GATEWAY, warningsOf } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

/** Servers that respond to any input with their name. */
const SERVERS = ["one", "two", "three"]
  .map(
    (name, i) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [apps]
  serviceAccount: ${name}
  process: { user: ${name} }
  services: [{ name: ${name}, ports: [{ port: 9000, targetPort: ${9_000 + i}, protocol: TCP }] }]
---
`,
  )
  .join("");
const to = (...all: readonly string[]): string =>
  `rules: [{ backendRefs: [${all
    .map((one) => one.split("="))
    .map(([name, weight = 1]) => `{ name: ${name}, port: 9000, weight: ${weight} }`)
    .join()}] }]`;
const tcp = (spec: string, name = "tcp"): string =>
  route(`{ ${spec} }`, `name: ${name}`).replace("HTTPRoute", "TCPRoute");
const tls = (hostnames: string, app: string, parent = TO_GATEWAY): string =>
  route(`{ ${parent}, hostnames: [${hostnames}], ${to(app)} }`, `name: of-${app}`).replace(
    "HTTPRoute",
    "TLSRoute",
  );
const listener = (name: string, port: number, more = ""): string =>
  `{ name: ${name}, port: ${port}, protocol: TCP${more} }`;
const PASSED = "tls: { mode: Passthrough }";
const ENDED = "tls: { certificateRefs: [{ name: shop }] }";
const secure = (how: string, hostname = "", port = 443): string =>
  `{ name: secure-${port}, port: ${port}, protocol: TLS, ${how}${hostname && `, hostname: "${hostname}"`} }`;

/** Returns the name of the responding app, or `refused`, or `nobody listens`. */
function responderAt(
  world: GatewayMesh,
  port: number,
  serverName?: string,
  client = world.dial(port),
): string {
  if (client === undefined) return "nobody listens";
  if (serverName !== undefined) client.send(Uint8Array.from(helloFor(serverName)));
  world.mesh.clock.pass(50);
  if (client.text === "") client.send("hello");
  world.mesh.clock.pass(100);
  if (world.mesh.bugs.length > 0) throw world.mesh.bugs[0];
  const [, body = ""] = client.text.split("\r\n\r\n");
  return body.split("\n")[0] || (client.closed === undefined ? "nothing" : "refused");
}
type Row = readonly [port: number, wanted: string, serverName?: string];
function expectServers(yaml: string, rows: readonly Row[]): GatewayMesh {
  const world = new GatewayMesh(SERVERS + yaml, []);
  const got = rows.map(([port, , serverName]) => responderAt(world, port, serverName));
  expect(got).toEqual(rows.map(([, wanted]) => wanted));
  return world;
}

describe("TCPRoutes", () => {
  const both = gateway(`[${listener("a", 7001)}, ${listener("b", 7002)}]`);

  test("TCPRouteParentRefAttachAll, and TCPRouteParentRefPortAndSectionName", () => {
    for (const [parent, first, second] of [
      ["{ name: public }", "one", "one"],
      ["{ name: public, port: 7001 }", "one", "refused"],
      ["{ name: public, sectionName: b }", "refused", "one"],
      ["{ name: public, sectionName: b, port: 7002 }", "refused", "one"],
    ] as const)
      expectServers(both + tcp(`parentRefs: [${parent}], ${to("one")}`), [
        [7001, first],
        [7002, second],
      ]);
  });

  test("TCPRouteWeightedRouting, and the share of a missing backend is refused", () => {
    const world = expectServers(
      both + tcp(`${TO_GATEWAY}, ${to("one=6", "two=2", "absent=2")}`),
      [],
    );
    const counts: Record<string, number> = {};
    for (let i = 0; i < 200; i++) {
      const got = responderAt(world, 7001);
      counts[got] = (counts[got] ?? 0) + 1;
    }
    expect(Object.keys(counts).sort()).toEqual(["one", "refused", "two"]);
    expect(counts["one"]).toBeWithin(95, 145);
    expect(counts["two"]).toBeWithin(20, 65);
    expectServers(both + tcp(`${TO_GATEWAY}, ${to("one=0")}`), [[7001, "refused"]]);
  });

  test("of several for one listener the oldest wins", () => {
    const yaml = tcp(`${TO_GATEWAY}, ${to("two")}`, "b") + tcp(`${TO_GATEWAY}, ${to("one")}`, "a");
    expectServers(both + yaml, [[7001, "one"]]);
  });

  test("an HTTP listener accepts no TCPRoute", () => {
    const yaml = gateway("[{ name: http, port: 80, protocol: HTTP }]");
    const world = expectServers(yaml + tcp(`${TO_GATEWAY}, ${to("one")}`), []);
    expect(warningsOf(world)).toEqual([
      "TCPRoute default/tcp: spec.parentRefs[0] names Gateway default/public, whose listener does not accept the kind TCPRoute",
    ]);
  });
});

describe("TLSRoutes", () => {
  test("TLSRouteHostnameIntersection: passthrough uses the names common to route and listener", () => {
    const at = (host: string) => gateway(`[${secure(PASSED, host)}]`);
    expectServers(at("abc.example.com") + tls("'*.example.com'", "one"), [
      [443, "one", "abc.example.com"],
      [443, "refused", "non.matching.com"],
    ]);
    for (const [host, wide] of [
      ["*.example.com", "*.com"],
      ["*.com", "*.example.com"],
      ["", "*.com"],
    ] as const)
      expectServers(at(host) + tls(`'${wide}'`, "two") + tls("abc.example.com", "one"), [
        [443, "one", "abc.example.com"],
        [443, "two", "other.example.com"],
        [443, "refused", "non.matching.org"],
      ]);
  });

  test("of two routes for one name the more specific wins", () => {
    const yaml = tls("'*.example.com'", "one") + tls("abc.example.com", "two");
    expectServers(gateway(`[${secure(PASSED, "abc.example.com")}]`) + yaml, [
      [443, "two", "abc.example.com"],
    ]);
  });

  test("TLSRouteTerminateSimpleSameNamespace: with TLS termination they match by name too, before TCPRoutes", () => {
    const world = expectServers(
      gateway(`[${secure(ENDED)}]`) +
        tls("abc.example.com", "one") +
        tcp(`${TO_GATEWAY}, ${to("two")}`),
      [
        [443, "one", "abc.example.com"],
        [443, "two", "other.example.com"],
      ],
    );
    expect(world.hellos).toHaveLength(2);
    expect(warningsOf(world)).toEqual([]);
  });

  test("TLSRouteInvalidNoMatchingListener, and a passthrough listener accepts no TCPRoute", () => {
    const yaml = tls("abc.example.com", "one") + tcp(`${TO_GATEWAY}, ${to("one")}`);
    expect(warningsOf(expectServers(gateway(`[${listener("a", 7001)}]`) + yaml, []))).toEqual([
      "TLSRoute default/of-one: spec.parentRefs[0] names Gateway default/public, whose listener does not accept the kind TLSRoute",
    ]);
    const passed = expectServers(gateway(`[${secure(PASSED)}]`) + yaml, [
      [443, "refused", "other.example.com"],
    ]);
    expect(warningsOf(passed)).toEqual([
      "TCPRoute default/tcp: spec.parentRefs[0] names Gateway default/public, whose listener does not accept the kind TCPRoute",
    ]);
  });
});

describe("within the mesh", () => {
  const caller = (namespace: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: of-${namespace}, namespace: ${namespace} }
spec: { hosts: [edge], serviceAccount: caller, process: { user: ${namespace} } }
---
`;
  const SERVICE = 'parentRefs: [{ group: "", kind: Service, name: one, namespace: default }]';
  const reached = (yaml: string, serverName?: string, servers = SERVERS) => {
    const world = new GatewayMesh(caller("default") + caller("consumer") + servers + yaml, []);
    return ["default", "consumer"].map((namespace) => {
      const client = world.dialWithin(`of-${namespace}`, "one", 9_000);
      return responderAt(world, 9_000, serverName, client);
    });
  };
  const ofConsumer = (yaml: string): string => yaml.replace(" }", ", namespace: consumer }");

  test("a Service's TCPRoute applies to its callers, and one in another namespace only to that namespace", () => {
    expect(reached("")).toEqual(["one", "one"]);
    const own = tcp(`${SERVICE}, ${to("two")}`);
    expect(reached(own)).toEqual(["two", "two"]);
    // The consumer's namespace has no Service `two`.
    expect(reached(ofConsumer(own))).toEqual(["one", "refused"]);
    const theirs = own.replace("name: two", "name: two, namespace: default");
    expect(reached(ofConsumer(theirs))).toEqual(["one", "two"]);
  });

  test("TLS within the mesh follows TLSRoutes by server name, and an unmatched name is refused", () => {
    const servers = SERVERS.replaceAll("protocol: TCP", "protocol: TLS");
    const own = tls("a.example.com", "two", SERVICE);
    expect(reached("", "a.example.com", servers)).toEqual(["one", "one"]);
    expect(reached(own, "a.example.com", servers)).toEqual(["two", "two"]);
    expect(reached(own, "b.example.com", servers)).toEqual(["refused", "refused"]);
    expect(reached(ofConsumer(own), "b.example.com", servers)).toEqual(["one", "refused"]);
  });
});
