// Tests ServiceEntries for one host name that are visible to different callers: `client` in
// namespace default, `other` in shop, and programs of no workload.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const NEIGHBOUR = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: other, namespace: shop }
spec: { hosts: [client-vm], serviceAccount: other, process: { user: other } }
`;

interface Entry {
  readonly namespace: string;
  /** Last octet of the server's address. */
  readonly server: number;
  readonly exportTo?: string;
  readonly address?: string;
}
const entry = ({ namespace, server, exportTo = '["."]', address }: Entry): string => `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: a${server}, namespace: ${namespace} }
spec:
  hosts: [a.example]
  exportTo: ${exportTo}
  ${address === undefined ? "" : `addresses: [${address}]`}
  resolution: STATIC
  ports: [{ number: 80, name: tcp, protocol: TCP }]
  endpoints: [{ address: 192.0.2.${server} }]
`;

/**
 * Returns the server that each caller reaches through the name's virtual address: its number, or
 * `outside` for the address that DNS gives.
 */
function reached(document: string): readonly unknown[] {
  const mesh = new DocumentMesh(NEIGHBOUR + document);
  for (const server of [1, 2, 3])
    mesh.fabric
      .host(`192.0.2.${server}`)
      .listen(80, (stream) => new TextEnd().attach(stream).send(`${server}`));
  mesh.fabric
    .host("192.0.2.99")
    .listen(80, (stream) => new TextEnd().attach(stream).send("outside"));
  const { view } = mesh.client.plane;
  const service = view?.tables.resolveName("a.example");
  if (service === undefined || service === "not_ours") return [];
  const { workloads = [] } = view?.snapshot ?? {};
  const callers = ["client", "other"].map((name) =>
    workloads.findIndex((one) => one.name === name),
  );
  return [...callers, "none" as const].map((caller) => {
    const end = new TextEnd();
    end.attach(mesh.client.dialOut({ address: service.vip4 ?? "", port: 80 }, end, caller));
    end.send("hello");
    mesh.clock.pass(50);
    const first = "192.0.2.99";
    mesh.client.plane.onNamesResolved([{ name: "a.example", positions: [first], first }]);
    mesh.clock.pass(50);
    expect(mesh.bugs).toEqual([]);
    return end.text;
  });
}

test("a private entry applies only to workloads of its namespace", () => {
  expect(reached(entry({ namespace: "default", server: 1 }))).toEqual(["1", "outside", "outside"]);
  expect(reached(entry({ namespace: "shop", server: 2 }))).toEqual(["outside", "2", "outside"]);
});

test("each workload uses its own namespace's entry, or else the one exported to all", () => {
  const own = entry({ namespace: "default", server: 1 });
  const others = entry({ namespace: "shop", server: 2 });
  const all = entry({ namespace: "edge", server: 3, exportTo: '["*"]' });
  expect(reached(own + others)).toEqual(["1", "2", "outside"]);
  expect(reached(others + own + all)).toEqual(["1", "2", "3"]);
  expect(reached(all + own)).toEqual(["1", "3", "3"]);
  expect(reached(all + others)).toEqual(["3", "2", "3"]);
});

test("of two entries exported to all, the client's own wins, then the first by name", () => {
  const first = entry({ namespace: "shop", server: 1, exportTo: '["*"]' });
  const second = entry({ namespace: "default", server: 2, exportTo: '["*"]' });
  expect(reached(second + first)).toEqual(["2", "1", "1"]);
});

test("entries with their own addresses send each client to its namespace's server", () => {
  const own = entry({ namespace: "default", server: 1, address: "10.7.7.1" });
  const others = entry({ namespace: "shop", server: 2, address: "10.7.7.2" });
  expect(reached(own + others)).toEqual(["1", "2", "outside"]);
});

test("a workload selected by another namespace's entry is not an endpoint of this namespace's entry", () => {
  const picking = `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: picks }
spec:
  hosts: [a.example]
  exportTo: ["."]
  resolution: STATIC
  ports: [{ number: 80, name: tcp, protocol: TCP, targetPort: 7070 }]
  workloadSelector: { labels: { app: server } }
`;
  const own = entry({ namespace: "shop", server: 2 });
  expect(Array.from({ length: 4 }, () => reached(picking + own)[1])).toEqual(["2", "2", "2", "2"]);
});

/**
 * Returns the statuses that `client`, `other` and programs of no workload get for two concurrent
 * requests to `server`. Its app does not respond.
 */
function statuses(document: string): readonly (readonly string[])[] {
  const mesh = new DocumentMesh(NEIGHBOUR + document);
  mesh.server.network.listen(8080, (stream) => new TextEnd().attach(stream));
  const { snapshot } = mesh.client.plane.view ?? {};
  const vip4 = snapshot?.services.find(({ name }) => name === "server")?.vip4 ?? "";
  const at = (name: string): number =>
    snapshot?.workloads.findIndex((one) => one.name === name) ?? -1;
  return [at("client"), at("other"), "none" as const].map((caller) => {
    const ends = [1, 2].map(() => {
      const end = new TextEnd();
      end.attach(mesh.client.dialOut({ address: vip4, port: 80 }, end, caller));
      end.send("GET / HTTP/1.1\r\nhost: server\r\n\r\n");
      return end;
    });
    mesh.clock.pass(100);
    expect(mesh.bugs).toEqual([]);
    return ends.map(({ text }) => text.slice(9, 12)).sort();
  });
}

test("private VirtualServices of two namespaces each apply to their own workloads", () => {
  const route = (namespace: string, status: number): string => `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: r, namespace: ${namespace} }
spec: { hosts: [server.default.mesh], exportTo: ["."], http: [{ directResponse: { status: ${status} } }] }
`;
  expect(statuses(route("default", 211) + route("shop", 212))).toEqual([
    ["211", "211"],
    ["212", "212"],
    ["", ""],
  ]);
});

test("private DestinationRules of two namespaces each apply to their own workloads", () => {
  const rule = (namespace: string, requests: number): string => `---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: r, namespace: ${namespace} }
spec:
  host: server.default.mesh
  exportTo: ["."]
  trafficPolicy: { connectionPool: { http: { http2MaxRequests: ${requests} } } }
`;
  expect(statuses(rule("shop", 1))).toEqual([
    ["", ""],
    ["", "503"],
    ["", ""],
  ]);
  expect(statuses(rule("default", 1) + rule("shop", 2))).toEqual([
    ["", "503"],
    ["", ""],
    ["", ""],
  ]);
});

test("a client reaches the real address if only another namespace declares the port, or needs the virtual IP", () => {
  const all = entry({ namespace: "owner", server: 1, exportTo: '["*"]' });
  const own = entry({ namespace: "shop", server: 2 });
  expect(reached(all.replace("number: 80", "number: 81") + own)).toEqual([
    "outside",
    "2",
    "outside",
  ]);
  const passing = all.replace("STATIC", "NONE").replace(/endpoints: .*/, "");
  expect(reached(passing + own)).toEqual(["outside", "2", "outside"]);
});
