// Tests rules for one name under a wildcard ServiceEntry. They apply to calls to that name, and
// other names are unaffected.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

/** The address to which a program's own resolver maps every name. */
const THERE = "192.0.2.50";
const ENDPOINT = "192.0.2.7";
const OTHER = "192.0.2.9";

const document = (kind: string, name: string, spec: string, namespace = "default"): string => `---
apiVersion: networking.istio.io/v1
kind: ${kind}
metadata: { name: ${name}, namespace: ${namespace} }
spec: ${spec}
`;
const PORTS =
  "ports: [{ number: 80, name: http, protocol: HTTP }, { number: 443, name: tls, protocol: TLS }]";
const other = document(
  "ServiceEntry",
  "other",
  `{ hosts: [other.test], ${PORTS}, resolution: STATIC, endpoints: [{ address: ${OTHER} }] }`,
);
const wildcard = (more = ""): string =>
  document("ServiceEntry", "wild", `{ hosts: ["*.example"], ${PORTS}${more} }`);
const STATIC = `, resolution: STATIC, endpoints: [{ address: ${ENDPOINT}, labels: { version: v2 } }]`;

const virtualService = (hosts: string, rest: string): string =>
  document("VirtualService", "rule", `{ hosts: [${hosts}], ${rest} }`);
const to = (host: string, more = ""): string => `[{ destination: { host: "${host}"${more} } }]`;

/**
 * Returns the address that receives a connection for `name`, or the status of the agent's local
 * reply.
 */
function reached(mesh: DocumentMesh, name: string, port = 80, at = THERE): string {
  const seen: string[] = [];
  for (const address of [THERE, ENDPOINT, OTHER])
    mesh.fabric.host(address).listen(port, (stream) => {
      seen.push(address);
      const end = new TextEnd().attach(stream);
      end.onText = () => end.send((port === 80 ? respondEach(OK)(end, 0) : "hi") ?? "");
    });
  const client = mesh.dial(at, port);
  client.send(
    port === 80 ? `GET / HTTP/1.1\r\nhost: ${name}\r\n\r\n` : Uint8Array.from(helloFor(name)),
  );
  mesh.clock.pass(100);
  const names = [...mesh.client.usedNames];
  mesh.client.plane.onNamesResolved(
    names.map((one) => ({ name: one, positions: [ENDPOINT], first: ENDPOINT })),
  );
  mesh.clock.pass(100);
  expect(mesh.bugs).toEqual([]);
  return seen.join() || client.text.slice(9, 12) || "nobody";
}

const problemsOf = (mesh: DocumentMesh): readonly string[] =>
  mesh.problems.map(({ reason }) => reason);

test("rules for one name apply only to it, for any resolution of the wildcard", () => {
  for (const [resolution, usual] of [
    ["", THERE],
    [", resolution: DYNAMIC_DNS", ENDPOINT],
    [STATIC, ENDPOINT],
    [STATIC.replace("STATIC", "DNS"), ENDPOINT],
  ] as const)
    for (const [host, name, isMeant] of [
      ["a.example", "A.example:80", true],
      ["a.example", "b.example", false],
      ["a.example", "x.a.example", false],
      ["'*.a.example'", "x.a.example", true],
      ["'*.a.example'", "a.example", false],
    ] as const)
      for (const port of [80, 443]) {
        const route = `route: ${to("other.test")}`;
        const tls = `tls: [{ match: [{ sniHosts: [${host}] }], ${route} }]`;
        const rule = virtualService(host, `http: [{ ${route} }], ${tls}`);
        const mesh = new DocumentMesh(wildcard(resolution) + other + rule);
        const requested = port === 80 ? name : name.toLowerCase().replace(":80", "");
        expect(problemsOf(mesh)).toEqual([]);
        expect([resolution, host, name, port, reached(mesh, requested, port)]).toEqual([
          ...[resolution, host, name, port],
          isMeant ? OTHER : usual,
        ]);
      }
});

test("a route can target the name itself or the wildcard", () => {
  for (const [resolution, expected] of [
    ["", THERE],
    [", resolution: DYNAMIC_DNS", ENDPOINT],
    [STATIC, ENDPOINT],
  ] as const)
    for (const host of ["a.example", "*.example"]) {
      const routes = `http: [{ match: [{ uri: { exact: / } }], route: ${to(host)} }]`;
      const mesh = new DocumentMesh(wildcard(resolution) + virtualService("a.example", routes));
      expect([resolution, host, reached(mesh, "a.example")]).toEqual([resolution, host, expected]);
      const missed = routes.replace("exact: /", "exact: /other");
      mesh.apply(wildcard(resolution) + virtualService("a.example", missed));
      expect(reached(mesh, "a.example")).toBe("404");
    }
});

test("rules for one name apply if the wildcard is dialled by its addresses or through a local port", () => {
  const route = `route: ${to("other.test")}`;
  const tls = `tls: [{ match: [{ sniHosts: [a.example] }], ${route} }]`;
  const rule = other + virtualService("a.example", `http: [{ ${route} }], ${tls}`);
  for (const addresses of [`[${THERE}]`, "[192.0.2.48/29]"])
    for (const port of [80, 443]) {
      const mesh = new DocumentMesh(wildcard(`, addresses: ${addresses}`) + rule);
      expect(reached(mesh, "a.example", port)).toBe(OTHER);
      expect(reached(mesh, "b.example", port)).toBe(THERE);
    }
  for (const hosts of ["['*/*.example']", "['*/*.example', '*/server.default.mesh']"]) {
    const port = "port: { number: 80, name: http, protocol: HTTP }";
    const sidecar = `{ egress: [{ ${port}, bind: 127.0.0.9, hosts: ${hosts} }, { hosts: ["*/*"] }] }`;
    const text = wildcard(STATIC) + rule + document("Sidecar", "own", sidecar);
    const reach = (name: string) => reached(new DocumentMesh(text), name, 80, "127.0.0.9");
    // If the listener has only one service, any Host matches it.
    const unknown = hosts.includes("server") ? "404" : ENDPOINT;
    expect([hosts, reach("a.example"), reach("b.example"), reach("127.0.0.9")]).toEqual([
      ...[hosts, OTHER, ENDPOINT, unknown],
    ]);
  }
});

test("rules for one name apply to the clients that `gateways` and `exportTo` select", () => {
  const route = `http: [{ route: ${to("other.test")} }]`;
  for (const [more, expected] of [
    ["gateways: [mesh]", OTHER],
    ["gateways: [edge]", THERE],
    ["exportTo: [default]", OTHER],
    ["exportTo: [jobs]", THERE],
  ] as const) {
    const mesh = new DocumentMesh(
      wildcard() + other + virtualService("a.example", `${more}, ${route}`),
    );
    expect([more, reached(mesh, "a.example")]).toEqual([more, expected]);
  }
});

test("a DestinationRule for one name applies too, and keeps the wildcard's HTTPRoutes", () => {
  const subsets = (version: string): string =>
    document(
      "DestinationRule",
      "own",
      `{ host: a.example, subsets: [{ name: some, labels: { version: ${version} } }] }`,
    );
  const rule = virtualService(
    "a.example",
    `http: [{ route: ${to("a.example", ", subset: some")} }]`,
  );
  const reach = (text: string): string => reached(new DocumentMesh(text), "a.example");
  expect(reach(wildcard(STATIC) + subsets("v2") + rule)).toBe(ENDPOINT);
  expect(reach(wildcard(STATIC) + subsets("v1") + rule)).toBe("503");
  const attached = `---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: wild }
spec:
  parentRefs: [{ group: networking.istio.io, kind: ServiceEntry, name: wild }]
  rules: [{ filters: [{ type: RequestRedirect, requestRedirect: { statusCode: 302 } }] }]
`;
  expect(reach(wildcard(STATIC) + attached)).toBe("302");
  expect(reach(wildcard(STATIC) + attached + subsets("v2"))).toBe("302");
});

test("a name under a wildcard that mesh workloads serve goes to their agents", () => {
  const picks = ", location: MESH_INTERNAL, resolution: STATIC";
  const entry = wildcard(`${picks}, workloadSelector: { labels: { app: server } }`);
  const strict = `---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: all, namespace: istio-system }
spec: { mtls: { mode: STRICT } }
`;
  const rule = "http: [{ headers: { request: { set: { x-rule: held } } }, route: ";
  const mesh = new DocumentMesh(
    entry.replace("protocol: HTTP", "protocol: HTTP, targetPort: 8080") +
      strict +
      virtualService("a.example", `${rule}${to("a.example")} }]`),
  );
  const app = new TextEnd();
  mesh.server.network.listen(8080, (stream) => app.attach(stream));
  mesh.dial(THERE, 80).send("GET / HTTP/1.1\r\nhost: a.example\r\n\r\n");
  mesh.clock.pass(100);
  expect(mesh.bugs).toEqual([]);
  expect(app.text).toContain("x-rule: held");
});

test("on a TCP port rules for one name match nothing, and give a warning", () => {
  const tcp = wildcard().replace(
    /ports: .*?\}\]/,
    "ports: [{ number: 80, name: x, protocol: TCP }]",
  );
  const mesh = new DocumentMesh(
    tcp + other + virtualService("a.example", `tcp: [{ route: ${to("other.test")} }]`),
  );
  expect(problemsOf(mesh)).toEqual([
    "means a.example, which is part of *.example, and connections to its ports carry no host name: write a ServiceEntry for a.example with `addresses`, or the rules never apply",
  ]);
  expect(reached(mesh, "a.example")).toBe(THERE);
});
