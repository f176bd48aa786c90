// Tests ServiceEntries whose names lead elsewhere: their undeclared ports, their addresses on this
// host, and endpoints that name other services.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { GET, settle } from "#test/support/http/http-conversation.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const NAME = "git.example";
/** The client's host, the server's host, and machines outside the mesh. */
const [OWN, MEMBER, ONE, TWO] = ["10.0.0.1", "10.0.0.2", "192.0.2.1", "192.0.2.2"] as const;

const entry = (host: string, rest = "resolution: DNS", port = 443, namespace = "default") => `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: e${host.replaceAll(/\W/g, "")}, namespace: ${namespace} }
spec: { hosts: ["${host}"], ports: [{ number: ${port}, name: web, protocol: HTTP }], ${rest} }
`;

/** A mesh in which a server at each address greets its clients with that address. */
function meshOf(documents: string, port: number, ...addresses: readonly string[]): DocumentMesh {
  const mesh = new DocumentMesh(documents, { localAddresses: ["127.0.0.1"] });
  for (const address of addresses)
    mesh.fabric.host(address).listen(port, (stream) => new TextEnd().attach(stream).send(address));
  return mesh;
}

const resolveTo = (mesh: DocumentMesh, ...positions: readonly string[]): void =>
  mesh.client.plane.onNamesResolved([{ name: NAME, positions, first: positions[0] }]);

function greetingAt(mesh: DocumentMesh, port: number): string {
  const client = mesh.dial(NAME, port);
  settle(mesh);
  return client.text;
}

test("a connection to an undeclared port waits for the name's address, also across a new snapshot", () => {
  const mesh = meshOf(entry(NAME), 22, ONE);
  const client = mesh.dial(NAME, 22);
  settle(mesh, 50);
  expect(mesh.client.usedNames).toEqual([NAME]);
  mesh.apply(entry(NAME) + entry("other.example"));
  resolveTo(mesh, ONE);
  settle(mesh);
  expect(client.text).toBe(ONE);
});

test("connections to an undeclared port all reach the name's first address that listens", () => {
  const mesh = meshOf(entry(NAME), 22, ONE, TWO);
  resolveTo(mesh, "192.0.2.9", ONE, TWO);
  mesh.fabric.host("192.0.2.9");
  expect([1, 2, 3, 4].map(() => greetingAt(mesh, 22))).toEqual([ONE, ONE, ONE, ONE]);
});

test("an undeclared port on this host is passed through for its programs, and not for its containers", () => {
  const mesh = meshOf(entry(NAME), 22, OWN);
  resolveTo(mesh, OWN);
  expect(greetingAt(mesh, 22)).toBe(OWN);
  const { plane, network } = mesh.client;
  const { vip4: address = "" } =
    plane.view?.snapshot.services.find((one) => one.host === NAME) ?? {};
  const container = new TextEnd();
  const [local, remote] = network.accept(container, { address: "172.17.0.2" });
  plane.accept.container(local, { address, port: 22 });
  container.attach(remote);
  settle(mesh, 10_000);
  expect([container.text, remote.isOpen]).toEqual(["", false]);
});

test("a name that resolves to a workload on this host is dialled through that workload's policies", () => {
  const mesh = meshOf(entry(NAME, "resolution: DNS", 8080), 8080);
  const { plane } = mesh.server;
  plane.onNamesResolved([{ name: NAME, positions: [MEMBER], first: MEMBER }]);
  const client = plane.view?.client(undefined);
  const { vip4: address = "", ports = [] } =
    plane.view?.snapshot.services.find((one) => one.host === NAME) ?? {};
  const declared = client?.cluster(ports[0]?.cluster ?? -1);
  const undeclared = client && plane.passThrough(client, { address, port: 7070 }, MEMBER);
  for (const cluster of [declared, undeclared])
    expect(cluster?.view.targets.map(({ dialOpaque }) => dialOpaque.is)).toEqual(["mesh"]);
});

test("a name that a client chooses under DYNAMIC_DNS never leads to this host", () => {
  const mesh = meshOf(entry("*.example", "resolution: DYNAMIC_DNS", 80), 80, OWN);
  resolveTo(mesh, OWN);
  const client = mesh.dial(ONE, 80);
  client.send(GET.replace(/host: .*/i, `host: ${NAME}`));
  settle(mesh);
  expect(client.text).toEndWith("no healthy upstream");
});

test("a name that resolves to a gateway of this host is left out, because it would forward to itself", () => {
  const gateway = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { app: edge } }
spec: { hosts: [client-vm], serviceAccount: client, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { app: edge }
  servers: [{ port: { number: 443, name: http, protocol: HTTP }, hosts: ["*"] }]
`;
  const mesh = meshOf(entry(NAME) + gateway, 443, OWN);
  resolveTo(mesh, OWN);
  const client = mesh.dial(NAME, 443);
  client.send(GET);
  settle(mesh);
  expect(client.text).toEndWith("no healthy upstream");
});

/** The endpoints of an entry at port 80 whose endpoint is `address`, each with its SNI or lookup. */
function endpointsBehind(address: string, more = ""): readonly string[] {
  const alias = entry(NAME, `resolution: DNS, endpoints: [{ address: ${address} }]`, 80);
  const { services, clusters, endpoints } = compileDocuments(alias + more).client;
  const [port] = services.find(({ host }) => host === NAME)?.ports ?? [];
  const found = clusters[port?.cluster ?? -1]?.endpoints.flatMap((at) => endpoints[at] ?? []) ?? [];
  return found.map(
    ({ id, mesh, lookup }) => `${id} ${mesh?.serverName ?? lookup?.takes ?? "plain"}`,
  );
}

test("an endpoint that names a mesh service stands for that service's endpoints, with mTLS", () => {
  for (const name of ["server", "server.default", "server.default.mesh", "server.service.consul"])
    expect(endpointsBehind(name)).toEqual([`${MEMBER}:8080 8080.server.server.default.ironmesh`]);
});

test("an endpoint that names a ServiceEntry uses its fixed addresses only within one namespace", () => {
  const fixed = `resolution: STATIC, endpoints: [{ address: ${ONE} }]`;
  const byDns = ["db.example:80 all"];
  expect(endpointsBehind("db.example", entry("db.example", fixed, 80))).toEqual([
    `${ONE}:80 plain`,
  ]);
  expect(endpointsBehind("db.example", entry("db.example", fixed, 80, "other"))).toEqual(byDns);
  expect(endpointsBehind("db.example", entry("db.example", "resolution: DNS", 80))).toEqual(byDns);
});

test("a headless service rejects a targetPort that differs from its port", () => {
  const workload = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: zk }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: zk }
  services: [{ name: zk, headless: true, ports: [{ port: 80, targetPort: 2181 }] }]
`;
  expect(() => compileDocuments(workload)).toThrow("spec.services[0].ports[0].targetPort");
});
