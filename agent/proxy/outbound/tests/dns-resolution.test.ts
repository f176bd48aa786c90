// Tests requests and connections to endpoints that are host names, before, during and after DNS
// resolution.
import { expect, test } from "bun:test";
import type { Cluster, NameLookup } from "#agent/policy/clusters.ts";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { dial, GET, ok, settle } from "#test/support/http/http-conversation.ts";
import { cluster, endpoint, MeshFixture, service } from "#test/support/mesh/mesh-fixture.ts";

const NAME = "db.example";
const ALL: NameLookup = { takes: "all", slots: [200, 205, 210] };
const FIRST: NameLookup = { takes: "first" };
const CONNECT_MS = 1_000;
const [ONE, TWO, THREE] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"] as const;

function meshOf(
  protocol: Protocol,
  lookup: NameLookup = ALL,
  changes: Partial<Cluster> = {},
): MeshFixture {
  const mesh = new MeshFixture({ accessLog: "on" });
  const ports = service().ports.map((port) => ({ ...port, protocol }));
  const limits = { ...cluster().limits, connectTimeoutMs: CONNECT_MS };
  mesh.swapClient({
    services: [service({ ports })],
    clusters: [cluster({ limits, ...changes })],
    endpoints: [endpoint(0, { id: `${NAME}:8080`, address: NAME, mesh: undefined, lookup })],
  });
  return mesh;
}

/**
 * Starts an app at each address that responds with that address. Returns the dial count per
 * address.
 */
function appsAt(mesh: MeshFixture, ...addresses: readonly string[]): Map<string, number> {
  const dialled = new Map<string, number>(addresses.map((address) => [address, 0]));
  for (const address of addresses)
    mesh.fabric.host(address).listen(8080, (stream) => {
      const end = new TextEnd().attach(stream);
      dialled.set(address, (dialled.get(address) ?? 0) + 1);
      end.onText = () => {
        const requests = end.take().split("\r\n\r\n").length - 1;
        end.send(requests === 0 ? address : ok(address).repeat(requests));
      };
    });
  return dialled;
}

const resolveTo = (mesh: MeshFixture, ...addresses: readonly (string | undefined)[]): void =>
  mesh.client.plane.onNamesResolved([
    { name: NAME, positions: addresses, first: addresses.find((one) => one) },
  ]);

function send(mesh: MeshFixture, text: string = GET): TextEnd {
  const client = dial(mesh);
  client.send(text);
  return client;
}

const flags = (mesh: MeshFixture): unknown[] =>
  mesh.client.records().map((record) => record["response_flags"]);

test("the first requests trigger one lookup, wait for it, and go to a resolved address", () => {
  const mesh = meshOf("http");
  appsAt(mesh, ONE);
  const clients = [send(mesh), send(mesh), send(mesh)];
  settle(mesh, CONNECT_MS / 2);
  expect(mesh.client.usedNames).toEqual([NAME]);
  expect(clients.map(({ text }) => text)).toEqual(["", "", ""]);
  resolveTo(mesh, ONE);
  settle(mesh);
  expect(clients.map(({ text }) => text)).toEqual([ok(ONE), ok(ONE), ok(ONE)]);
  expect(mesh.client.records().map((one) => one["upstream_host"])).toEqual([
    `${ONE}:8080`,
    `${ONE}:8080`,
    `${ONE}:8080`,
  ]);
  expect([11, 12].map((slot) => mesh.client.slots.read(slot))).toEqual([0, 0]);
});

test("a request for an unresolved name gets 503 UH after the connect timeout", () => {
  const mesh = meshOf("http");
  const client = send(mesh);
  settle(mesh, CONNECT_MS - 100);
  expect(client.text).toBe("");
  settle(mesh, 200);
  expect(client.text).toStartWith("HTTP/1.1 503 ");
  expect(flags(mesh)).toEqual(["UH"]);
  expect([10, 11, 12].map((slot) => mesh.client.slots.read(slot))).toEqual([0, 0, 0]);
});

test("a name without addresses fails new and waiting requests at once", () => {
  const mesh = meshOf("http");
  const waiting = send(mesh);
  settle(mesh, 50);
  resolveTo(mesh);
  const late = send(mesh);
  settle(mesh, 50);
  for (const { text } of [waiting, late]) expect(text).toStartWith("HTTP/1.1 503 ");
  expect(flags(mesh)).toEqual(["UH", "UH"]);
});

test("requests that wait for a name count against maxPendingRequests", () => {
  const limits = { ...cluster().limits, connectTimeoutMs: CONNECT_MS, maxPendingRequests: 2 };
  const mesh = meshOf("http", ALL, { limits });
  const clients = [send(mesh), send(mesh), send(mesh)];
  settle(mesh, 50);
  expect(clients.map(({ text }) => text.slice(0, 12)).sort()).toEqual(["", "", "HTTP/1.1 503"]);
  expect(flags(mesh)).toEqual(["UO"]);
});

test("a client that disconnects while waiting is not served, and leaks nothing", () => {
  for (const protocol of ["http", "tcp"] as const) {
    const mesh = meshOf(protocol);
    const dialled = appsAt(mesh, ONE);
    const client = send(mesh);
    settle(mesh, 50);
    client.stream?.reset();
    settle(mesh, 50);
    resolveTo(mesh, ONE);
    settle(mesh, 2 * CONNECT_MS);
    expect(dialled.get(ONE)).toBe(0);
    expect(mesh.client.plane.openConnections).toBe(0);
    expect([10, 11, 12].map((slot) => mesh.client.slots.read(slot))).toEqual([0, 0, 0]);
  }
});

test("an opaque connection waits for the lookup, and its early bytes are forwarded", () => {
  const mesh = meshOf("tcp");
  appsAt(mesh, ONE);
  const client = send(mesh, "hello");
  settle(mesh, CONNECT_MS / 2);
  expect([client.text, client.closed]).toEqual(["", undefined]);
  resolveTo(mesh, ONE);
  settle(mesh);
  expect(client.text).toBe(ONE);
  expect(mesh.client.count("istio_tcp_connections_opened_total")).toBe(1);
});

test("an opaque connection is cut with UH after the connect timeout, or if the name has no address", () => {
  for (const resolve of [() => {}, (mesh: MeshFixture) => resolveTo(mesh)]) {
    const mesh = meshOf("tcp");
    const client = send(mesh, "hello");
    settle(mesh, CONNECT_MS / 2);
    resolve(mesh);
    settle(mesh, CONNECT_MS);
    expect(client.closed).toBeDefined();
    expect(flags(mesh)).toEqual(["UH"]);
    expect([10, 11].map((slot) => mesh.client.slots.read(slot))).toEqual([0, 0]);
    // The empty result is now cached, so the next connection is refused without waiting.
    if (mesh.client.plane.context.names.find(NAME) === undefined) continue;
    send(mesh, "hello");
    settle(mesh, 10);
    const reason = { reason: "no_healthy_upstream" };
    expect(mesh.client.count("ironmesh_connections_refused_total", reason)).toBe(1);
  }
});

test("requests are balanced over all addresses, and a removed one loses its traffic and idle connections", () => {
  const mesh = meshOf("http");
  const dialled = appsAt(mesh, ONE, TWO, THREE);
  resolveTo(mesh, ONE, TWO);
  for (let i = 0; i < 4; i++) {
    send(mesh);
    settle(mesh);
  }
  expect([...dialled]).toEqual([
    [ONE, 1],
    [TWO, 1],
    [THREE, 0],
  ]);
  expect(mesh.client.slots.read(10)).toBe(2);
  resolveTo(mesh, ONE, undefined, THREE);
  settle(mesh);
  expect(mesh.client.slots.read(10)).toBe(1);
  const responses = Array.from({ length: 4 }, () => {
    const client = send(mesh);
    settle(mesh);
    return client.text;
  });
  expect(responses.sort()).toEqual([ok(ONE), ok(ONE), ok(THREE), ok(THREE)]);
});

test("an address that fails is ejected by its own counters, and the others are not", () => {
  const outlier = {
    consecutive5xx: 1,
    consecutiveGatewayErrors: 1,
    intervalMs: 10_000,
    baseEjectionMs: 60_000,
    maxEjectionPercent: 50,
    minHealthPercent: 0,
  };
  const mesh = meshOf("tcp", ALL, { outlier });
  appsAt(mesh, TWO); // Nothing listens at the other address.
  resolveTo(mesh, ONE, TWO);
  const clients = Array.from({ length: 4 }, () => {
    const client = send(mesh, "hello");
    settle(mesh);
    return client.text;
  });
  expect(clients).toEqual([TWO, TWO, TWO, TWO]);
  expect([203, 208].map((slot) => mesh.client.slots.read(slot) !== 0)).toEqual([true, false]);
  expect(mesh.client.count("ironmesh_endpoint_ejections_total")).toBe(1);
});

test("a logical name is one endpoint at its first address, and only new connections follow a change", () => {
  const mesh = meshOf("http", FIRST);
  const dialled = appsAt(mesh, ONE, TWO);
  resolveTo(mesh, ONE, TWO);
  const client = send(mesh);
  settle(mesh);
  resolveTo(mesh, TWO, ONE);
  const again = send(mesh); // Uses the pooled connection.
  settle(mesh);
  expect([client.text, again.text, dialled.get(TWO)]).toEqual([ok(ONE), ok(ONE), 0]);
  const both = [send(mesh), send(mesh)];
  settle(mesh);
  expect(both.map(({ text }) => text).sort()).toEqual([ok(ONE), ok(TWO)]);
});

test("a new snapshot keeps resolved names and the connections to their addresses", () => {
  const mesh = meshOf("http");
  const dialled = appsAt(mesh, ONE);
  resolveTo(mesh, ONE);
  send(mesh);
  settle(mesh);
  const { view } = mesh.client.plane;
  mesh.client.plane.swap({ ...(view as NonNullable<typeof view>).snapshot, version: 2 });
  const client = send(mesh);
  settle(mesh);
  expect([client.text, dialled.get(ONE)]).toEqual([ok(ONE), 1]);
});

test("a name's use is reported periodically, not per request, and a dropped name is requested again", () => {
  const mesh = meshOf("http");
  appsAt(mesh, ONE);
  resolveTo(mesh, ONE);
  for (let i = 0; i < 5; i++) {
    send(mesh);
    settle(mesh, 100);
  }
  expect(mesh.client.usedNames).toEqual([NAME]);
  settle(mesh, 30_000);
  send(mesh);
  settle(mesh);
  expect(mesh.client.usedNames).toEqual([NAME, NAME]);
  mesh.client.plane.onNamesResolved([{ name: NAME, positions: undefined, first: undefined }]);
  const client = send(mesh);
  settle(mesh);
  expect([client.text, mesh.client.usedNames.length]).toEqual(["", 3]);
  resolveTo(mesh, ONE);
  settle(mesh);
  expect(client.text).toBe(ok(ONE));
});

test("a request leaves a silent pooled connection whose address is no longer the name's first", () => {
  for (const later of [
    [TWO, ONE],
    [TWO, THREE],
  ]) {
    const mesh = meshOf("http", FIRST);
    appsAt(mesh, TWO);
    const pooled: TextEnd[] = [];
    mesh.fabric.host(ONE).listen(8080, (stream) => void pooled.push(new TextEnd().attach(stream)));
    resolveTo(mesh, ONE, TWO);
    for (let i = 0; i < 8; i++) send(mesh);
    settle(mesh, 50);
    for (const end of pooled) end.send(ok(ONE));
    settle(mesh, 50);
    expect(pooled).toHaveLength(8);

    resolveTo(mesh, ...later);
    mesh.fabric.silent.add(`${ONE}:8080`);
    for (const { stream } of pooled) stream?.pause();
    const client = send(mesh);
    settle(mesh, 700);
    expect(client.text).toBe(ok(TWO));
  }
});
