// Tests which destinations each form of ServiceEntry opens in a REGISTRY_ONLY mesh. Every case runs
// with and without the entry.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

const REGISTRY_ONLY = `
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } }
`;
const THERE = "192.0.2.50";

const meshOf = (spec: string | undefined, more = ""): DocumentMesh =>
  new DocumentMesh(
    `${REGISTRY_ONLY}${more}${
      spec === undefined
        ? ""
        : `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec: ${spec}
`
    }`,
  );

/**
 * Returns the result for a program that dials THERE directly, as if it had resolved the address
 * itself.
 */
function request(mesh: DocumentMesh, port: number, host = "a.example"): string {
  for (const address of [THERE, "192.0.2.7"])
    mesh.fabric.host(address).listen(port, (stream) => {
      const end = new TextEnd().attach(stream);
      const respond = port === 80 ? respondEach(OK) : () => "hello";
      end.onText = () => end.send((respond(end, 0) ?? "").replace("ok", address.slice(-2)));
    });
  const client = mesh.dial(THERE, port);
  client.send(port === 80 ? `GET / HTTP/1.1\r\nhost: ${host}\r\n\r\n` : "hi");
  mesh.clock.pass(100);
  expect(mesh.bugs).toEqual([]);
  if (client.closed !== undefined) return "refused";
  return client.text.startsWith("HTTP/1.1 ") ? client.text.slice(9, 12) : client.text;
}

const HTTP = "ports: [{ number: 80, name: http, protocol: HTTP }]";
const TCP = "ports: [{ number: 5000, name: tcp, protocol: TCP }]";

test("without an entry no external host is reachable", () => {
  expect([request(meshOf(undefined), 80), request(meshOf(undefined), 5000)]).toEqual([
    "502",
    "refused",
  ]);
});

test("an HTTP entry without an address matches by Host", () => {
  for (const [spec, host, expected] of [
    [`{ hosts: [a.example], ${HTTP} }`, "a.example", "200"],
    [`{ hosts: [a.example], ${HTTP} }`, "b.example", "502"],
    [`{ hosts: ["*.example"], ${HTTP} }`, "a.example", "200"],
    [`{ hosts: ["*.example"], ${HTTP} }`, "x.a.EXAMPLE:80", "200"],
    [`{ hosts: ["*.example"], ${HTTP} }`, "example", "502"],
    [`{ hosts: ["*-dev.example"], ${HTTP} }`, "a-dev.example", "200"],
    [`{ hosts: ["*-dev.example"], ${HTTP} }`, "a-prod.example", "502"],
    [`{ hosts: [a.example], ${TCP} }`, "a.example", "502"],
  ] as const)
    expect([spec, host, request(meshOf(spec), 80, host)]).toEqual([spec, host, expected]);
});

test("a TCP entry matches by its port, or by its CIDR blocks", () => {
  for (const [addresses, expected] of [
    ["", "hello"],
    [", addresses: [192.0.2.0/24]", "hello"],
    [`, addresses: [${THERE}]`, "hello"],
    [`, addresses: [${THERE}/32]`, "hello"],
    [", addresses: [198.51.100.0/24]", "refused"],
  ] as const) {
    const spec = `{ hosts: [db.example], ${TCP}${addresses} }`;
    expect([addresses, request(meshOf(spec), 5000)]).toEqual([addresses, expected]);
    const other = `{ hosts: [db.example], ${HTTP}${addresses} }`;
    expect(request(meshOf(other), 5000)).toBe("refused");
  }
});

test("a wildcard or CIDR entry with endpoints sends traffic to those endpoints", () => {
  const endpoints = "resolution: STATIC, endpoints: [{ address: 192.0.2.7 }]";
  const reached = (spec: string): readonly string[] => {
    const mesh = meshOf(spec);
    const seen: string[] = [];
    for (const address of [THERE, "192.0.2.7"])
      mesh.fabric.host(address).listen(80, () => seen.push(address));
    mesh.dial(THERE, 80).send("GET / HTTP/1.1\r\nhost: a.example\r\n\r\n");
    mesh.clock.pass(100);
    return seen;
  };
  const block = "addresses: [192.0.2.0/24]";
  expect(reached(`{ hosts: ["*.example"], ${HTTP}, ${endpoints} }`)).toEqual(["192.0.2.7"]);
  expect(reached(`{ hosts: [b.other], ${HTTP}, ${endpoints}, ${block} }`)).toEqual(["192.0.2.7"]);
  expect(reached(`{ hosts: ["*.example"], ${HTTP} }`)).toEqual([THERE]);
});

test("routes apply to an entry that matches only by Host", () => {
  const rule = (more: string): string => `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: out }
spec: { hosts: [a.example], http: [{ route: [{ destination: { host: a.example } }]${more} }] }
`;
  const spec = `{ hosts: [a.example], ${HTTP} }`;
  const abort = ", fault: { abort: { httpStatus: 418, percentage: { value: 100 } } }";
  expect(request(meshOf(spec, rule("")), 80)).toBe("200");
  expect(request(meshOf(spec, rule(abort)), 80)).toBe("418");
});

test("a route can name a wildcard entry as its destination", () => {
  const rule = (host: string): string => `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: out }
spec:
  hosts: ["*.example"]
  http: [{ match: [{ uri: { prefix: / } }], route: [{ destination: { host: "${host}" } }] }]
`;
  const spec = `{ hosts: ["*.example"], ${HTTP} }`;
  expect(request(meshOf(spec, rule("*.example")), 80)).toBe("200");
  expect(request(meshOf(spec, rule("*.other")), 80)).toBe("503");
});

test("a STATIC entry without endpoints gives 503, and an entry without ports opens nothing", () => {
  expect(request(meshOf(`{ hosts: ["*.example"], ${HTTP}, resolution: STATIC }`), 80)).toBe("503");
  expect(request(meshOf("{ hosts: [a.example], location: MESH_EXTERNAL }"), 80)).toBe("502");
});

test("PASSTHROUGH uses the original destination, or an endpoint if that was a virtual IP", () => {
  const reached = (policy: string, at: string): readonly string[] => {
    const spec = `{ hosts: [a.example], ${HTTP}, addresses: [${THERE}], resolution: STATIC, endpoints: [{ address: 192.0.2.7 }] }`;
    const rule = `---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: a.example, ${policy === "{}" ? "" : `trafficPolicy: ${policy}`} }
`;
    const mesh = meshOf(spec, rule);
    const seen: string[] = [];
    for (const address of [THERE, "192.0.2.7"])
      mesh.fabric.host(address).listen(80, () => seen.push(address));
    mesh.dial(at, 80).send("GET / HTTP/1.1\r\nhost: a.example\r\n\r\n");
    mesh.clock.pass(100);
    return seen;
  };
  const through = "{ loadBalancer: { simple: PASSTHROUGH } }";
  expect([reached(through, THERE), reached("{}", THERE)]).toEqual([[THERE], ["192.0.2.7"]]);
  expect(reached(through, "a.example")).toEqual(["192.0.2.7"]);
});

test("UDP ports of an entry without a virtual IP are ignored", () => {
  const dns = "ports: [{ number: 53, name: dns, protocol: UDP }]";
  const portsOf = (spec: string) => {
    const { services } = meshOf(spec).client.plane.view?.snapshot ?? {};
    return services?.find(({ host }) => host.endsWith("a.example"))?.ports.map(({ port }) => port);
  };
  const there = `resolution: STATIC, endpoints: [{ address: ${THERE} }]`;
  expect(portsOf(`{ hosts: [a.example], addresses: [${THERE}], ${dns} }`)).toEqual([]);
  expect(portsOf(`{ hosts: ["*.a.example"], ${dns}, ${there} }`)).toEqual([]);
  expect(portsOf(`{ hosts: [a.example], ${dns}, ${there} }`)).toEqual([53]);
});

test("DYNAMIC_DNS dials the resolved requested name, not the original destination", () => {
  const reached = (port: number, protocol: string, request: string | Uint8Array, name: string) => {
    const ports = `ports: [{ number: ${port}, name: x, protocol: ${protocol} }]`;
    const mesh = meshOf(`{ hosts: ["*.example"], ${ports}, resolution: DYNAMIC_DNS }`);
    const seen: string[] = [];
    for (const address of [THERE, "192.0.2.7"])
      mesh.fabric.host(address).listen(port, () => seen.push(address));
    mesh.dial(THERE, port).send(request);
    mesh.clock.pass(100);
    const lookups = [...mesh.client.usedNames];
    mesh.client.plane.onNamesResolved([{ name, positions: ["192.0.2.7"], first: "192.0.2.7" }]);
    mesh.clock.pass(100);
    expect(mesh.bugs).toEqual([]);
    return { asked: lookups, seen };
  };
  const get = (host: string): string => `GET / HTTP/1.1\r\nhost: ${host}\r\n\r\n`;
  const found = { asked: ["a.example"], seen: ["192.0.2.7"] };
  expect(reached(80, "HTTP", get("A.example"), "a.example")).toEqual(found);
  expect(reached(443, "TLS", Uint8Array.from(helloFor("a.example")), "a.example")).toEqual(found);
  const nowhere = { asked: [], seen: [] };
  expect(reached(80, "HTTP", get("a.other"), "a.other")).toEqual(nowhere);
  expect(reached(80, "HTTP", get(`${"a".repeat(64)}.example`), "x.example")).toEqual(nowhere);
});

test("an unresolvable DYNAMIC_DNS name gives 503, and outlier detection for it gives a warning", () => {
  const rule = `---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: "*.example", trafficPolicy: { outlierDetection: { consecutive5xxErrors: 1 } } }
`;
  const mesh = meshOf(`{ hosts: ["*.example"], ${HTTP}, resolution: DYNAMIC_DNS }`, rule);
  expect(mesh.problems.map(({ path }) => path)).toEqual(["spec.trafficPolicy.outlierDetection"]);
  const client = mesh.dial(THERE, 80);
  client.send("GET / HTTP/1.1\r\nhost: a.example\r\n\r\n");
  mesh.clock.pass(60_000);
  expect(client.text).toStartWith("HTTP/1.1 503");
});
