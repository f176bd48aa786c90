// Tests HealthChecks from the document to the data path: the addresses that probers dial, and where
// connections go while endpoints fail.
import { expect, test } from "bun:test";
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
): string[] {
  const mesh = new DocumentMesh(text);
  const ids = failing.map((address) => `${address}:8080`);
  mesh.swapClient({ ...compileDocuments(text).client, failing: { "default/out": ids } });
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
