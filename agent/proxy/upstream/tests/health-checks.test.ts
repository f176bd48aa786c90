// Tests HealthChecks from the document to the data path: the addresses that probers dial, and where
// connections go while endpoints fail.
import { expect, test } from "bun:test";
import { withReadiness } from "#agent/policy/lookup/readiness.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const [A, B] = ["192.0.2.1", "192.0.2.2"] as const;
const STATIC = `resolution: STATIC, endpoints: [{ address: ${A} }, { address: ${B} }]`;
const PORTS = "ports: [{ number: 80, name: tcp, protocol: TCP, targetPort: 8080 }]";

const check = (fields = "probe: { tcpSocket: { port: 80 } }", name = "out"): string => `
---
apiVersion: ironmesh.dev/v1
kind: HealthCheck
metadata: { name: ${name} }
spec: { serviceEntry: out, ${fields} }`;
const entry = (fields: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec: { hosts: [out.example], ${PORTS}, ${fields} }`;

const targetsOf = (text: string) =>
  compileDocuments(text).client.healthChecks?.flatMap(({ targets }) =>
    targets.map(({ address, port, isName }) => `${address} ${port}${isName ? " name" : ""}`),
  );
const warningsOf = (text: string): string =>
  compileDocuments(text)
    .problems.map(({ document, reason }) => `${document}: ${reason}`)
    .join("\n");

test("a probe of a service port goes to each endpoint's own port, and any other port is literal", () => {
  const text = entry(
    `resolution: STATIC, endpoints: [{ address: ${A} }, { address: ${A}, ports: { tcp: 81 } }, { address: "2001:DB8:0::1" }]`,
  );
  expect(targetsOf(text + check())).toEqual([`${A} 8080`, `${A} 81`, "2001:db8::1 8080"]);
  expect(targetsOf(text + check("probe: { grpc: { port: 9 } }"))).toEqual([
    `${A} 9`,
    "2001:db8::1 9",
  ]);
});

test("selected WorkloadEntries and host names are probed, but no Workload or mesh service", () => {
  const machine = `
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: { name: one }
spec: { address: ${A} }`;
  expect(targetsOf(entry("resolution: STATIC, workloadSelector: {}") + machine + check())).toEqual([
    `${A} 8080`,
  ]);
  expect(targetsOf(entry("resolution: DNS") + check())).toEqual(["out.example 8080 name"]);
  const names =
    "resolution: DNS, endpoints: [{ address: DB.example }, { address: server.default.svc.cluster.local }]";
  expect(targetsOf(entry(names) + check())).toEqual(["db.example 8080 name"]);
});

test("a host without clients of the service still gets its targets, to probe for others", () => {
  const compiled = (exportTo: string) =>
    compileDocuments(entry(`${STATIC}, exportTo: [${exportTo}]`) + check()).client.healthChecks;
  expect(compiled("other")).toMatchObject([{ isVisible: false, targets: [{}, {}] }]);
  expect(compiled("default")).toMatchObject([{ isVisible: true }]);
});

test("a HealthCheck without an effect gets a warning", () => {
  expect(warningsOf(entry(STATIC) + check())).toBe("");
  expect(warningsOf(check())).toContain("is not a ServiceEntry in namespace default");
  expect(warningsOf(entry(STATIC) + check() + check(undefined, "second"))).toContain(
    "HealthCheck default/second: already has HealthCheck default/out",
  );
  for (const fields of [
    "resolution: NONE",
    "resolution: STATIC, endpoints: [{ address: 127.0.0.1 }, { address: 'unix:///a' }]",
  ])
    expect(warningsOf(entry(fields) + check())).toContain("has no endpoint to check");
});

test.each([
  ["exec: { command: [id] }", "spec.probe.exec"],
  ["tcpSocket: { port: 80, host: a }", "spec.probe.tcpSocket.host"],
  ["httpGet: { port: 80, host: a }", "spec.probe.httpGet.host"],
])("a probe with `%s` is rejected", (probe, path) => {
  expect(() => compileDocuments(entry(STATIC) + check(`probe: { ${probe} }`))).toThrow(path);
});

/** The addresses that 20 connections reach, while these addresses fail. */
function reached(
  text: string,
  failing: readonly string[],
  host = "out.example",
  port = 80,
  passing?: readonly string[],
): string[] {
  const mesh = new DocumentMesh(text);
  const idsOf = (addresses: readonly string[]) => addresses.map((address) => `${address}:8080`);
  const results = {
    "default/out": idsOf(failing),
    ...(passing && { "passing:default/out": idsOf(passing) }),
  };
  mesh.swapClient({ ...compileDocuments(text).client, failing: results });
  const seen = new Set<string>();
  for (const address of [A, B])
    mesh.fabric.host(address).listen(8080, (stream) => {
      new TextEnd().attach(stream);
      seen.add(address);
    });
  for (let i = 0; i < 20; i++) {
    mesh.dial(host, port).send("hello");
    mesh.clock.pass(5);
  }
  return [...seen].sort();
}

test("connections skip a failing endpoint, unless they dial its own address", () => {
  const text = entry(STATIC) + check();
  expect(reached(text, [])).toEqual([A, B]);
  expect(reached(text, [A])).toEqual([B]);
  expect(reached(text, [A], A, 8080)).toEqual([A]);
});

test("if all endpoints fail, all are used, or none with failTrafficOnPanic", () => {
  expect(reached(entry(STATIC) + check(), [A, B])).toEqual([A, B]);
  const strict = check("probe: { tcpSocket: { port: 80 } }, failTrafficOnPanic: true");
  expect(reached(entry(STATIC) + strict, [A, B])).toEqual([]);
  expect(reached(entry(STATIC) + strict, [A])).toEqual([B]);
});

test.each([true, false])(
  "connections to a skipped endpoint end only with closeConnectionsWhenUnready: %p",
  (closes) => {
    const text =
      entry(STATIC) +
      check(`probe: { tcpSocket: { port: 80 } }, closeConnectionsWhenUnready: ${closes}`);
    const mesh = new DocumentMesh(text);
    const fail = (...addresses: string[]): void => {
      const failing = { "default/out": addresses.map((one) => `${one}:8080`) };
      mesh.swapClient({ ...compileDocuments(text).client, failing });
      mesh.clock.pass(5);
    };
    for (const address of [A, B])
      mesh.fabric
        .host(address)
        .listen(8080, (stream) => new TextEnd().attach(stream).send(address));
    const clients = Array.from({ length: 20 }, () => mesh.dial("out.example", 80));
    mesh.clock.pass(50);
    const open = () =>
      [...new Set(clients.flatMap((one) => (one.stream?.isOpen ? one.text : [])))].sort();
    fail(A, B);
    expect(open()).toEqual([A, B]);
    fail(A);
    expect(open()).toEqual(closes ? [B] : [A, B]);
  },
);

test("an endpoint without a result waits, unless no endpoint has one, or all others fail", () => {
  const strict = check("probe: { tcpSocket: { port: 80 } }, failTrafficOnPanic: true");
  const used = (text: string, failing: string[], passing: string[]): string[] =>
    reached(entry(STATIC) + text, failing, "out.example", 80, passing);
  expect(used(check(), [], [A])).toEqual([A]);
  expect(used(strict, [], [])).toEqual([A, B]);
  expect(used(check(), [A], [])).toEqual([B]);
  expect(used(strict, [A], [])).toEqual([]);
});

test("a backup endpoint is used only while no other one passes", () => {
  const backup = `{ address: ${B}, labels: { ironmesh.dev/backup: "true" } }`;
  const text = entry(`resolution: STATIC, endpoints: [${backup}, { address: ${A} }]`) + check();
  expect([reached(text, []), reached(text, [A])]).toEqual([[A], [B]]);
});

const rule = (host: string, fields: string): string => `
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: ${host}, ${fields} }`;

test("a probe of a port with traffic has that traffic's PROXY header and TLS", () => {
  const policy = "trafficPolicy: { proxyProtocol: { version: V2 }, tls: { mode: SIMPLE } }";
  const first = (port: number, fields = policy) =>
    compileDocuments(
      entry(STATIC) + check(`probe: { httpGet: { port: ${port} } }`) + rule("out.example", fields),
    ).client.healthChecks?.[0]?.targets[0];
  const target = { address: A, isName: false, port: 8080 };
  const routed = { ...target, proxyHeader: 2, tls: { serverName: "out.example" } } as const;
  expect([first(80), first(8080), first(9)]).toEqual([routed, routed, { ...target, port: 9 }]);
  expect(first(80, `subsets: [{ name: all, ${policy} }]`)).toEqual(routed);
});

const DATABASE = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: db }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: postgres }
  services:
    - { name: primary, ports: [{ port: 80, targetPort: 5432, protocol: TCP }], probe: { httpGet: { port: 5432 } } }
    - { name: replicas, ports: [{ port: 80, targetPort: 5432, protocol: TCP }], probe: { httpGet: { port: 5432 } } }`;

test("a Workload's probe sends the PROXY header that its port's clients send", () => {
  const proxied = rule("primary", "trafficPolicy: { proxyProtocol: { version: V1 } }");
  expect(compileDocuments(DATABASE).server.proxyHeaders).toBeUndefined();
  expect(compileDocuments(DATABASE + proxied).server.proxyHeaders).toEqual({ 5432: 1 });
});

test("a ServiceEntry of two roles follows an app's promotion without a new version", () => {
  const roles = "[{ address: replicas.default.mesh }, { address: primary.default.mesh }]";
  const reads = entry(`resolution: DNS, endpoints: ${roles}`).replace(", targetPort: 8080", "");
  const { client } = compileDocuments(`${DATABASE}\n---${reads}`);
  const { clusters, endpoints } = withReadiness(client, { "server-vm default/db/primary": true });
  const ready = clusters.find(({ name }) => name.endsWith("out.example"))?.endpoints;
  expect(ready?.map((at) => endpoints[at]?.probedService)).toEqual(["primary"]);
});
