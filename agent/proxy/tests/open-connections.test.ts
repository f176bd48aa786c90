// Tests that an open connection behaves like a new one after a change, or is closed (ADR 100).
import { describe, expect, test } from "bun:test";
import { defaultHttpRoute } from "#agent/policy/default-route.ts";
import { countSurvivors } from "#test/support/base/survivors.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, GET, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { MeshFixture, serverWith, workload } from "#test/support/mesh/mesh-fixture.ts";

const sidecar = (hosts: string, mode: string): string => `
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: default, namespace: default }
spec: { egress: [{ hosts: ["${hosts}"] }], outboundTrafficPolicy: { mode: ${mode} } }
`;
const WITH_POLICY = {
  deny: [],
  allow: [{ policy: "default/p", rules: [{ from: [], to: [], when: [] }] }],
};
const LAST = /^HTTP\/1.1 200 .*connection: close/s;
const isClosed = ({ hasEnded, closed }: TextEnd): boolean => hasEnded || closed !== undefined;

function withApp<M extends MeshFixture>(mesh: M): M {
  app(
    mesh,
    responding(() => ok()),
  );
  return mesh;
}

function get(mesh: MeshFixture, client: TextEnd): string {
  client.send(GET);
  settle(mesh);
  return client.take();
}

describe("a kept-alive HTTP connection of a local client", () => {
  test("serves one more request and closes when a Sidecar hides its service", () => {
    const mesh = withApp(new DocumentMesh(""));
    const client = mesh.dial("server", 80);
    expect(get(mesh, client)).toBe(ok());
    mesh.apply(sidecar("~/*", "ALLOW_ANY"));
    expect(get(mesh, client)).toMatch(LAST);
    expect(isClosed(client)).toBe(true);
  });

  test("leaves no plan behind for the routes of its last requests", async () => {
    const client = new DocumentMesh("").client.plane.view?.client(0);
    const plans = Array.from({ length: 100 }, () => {
      const route = defaultHttpRoute(0);
      const [destination] = route.action.is === "forward" ? route.action.destinations : [];
      return new WeakRef((destination && client?.plan(route, destination)) as object);
    });
    expect(await countSurvivors(plans)).toBeLessThan(50);
    expect(client?.workload).toBe(0);
  });

  test("gets GOAWAY with HTTP/2, and its stream in transit is served", () => {
    const mesh = withApp(new DocumentMesh(""));
    const client = new Http2End("client");
    client.attach(mesh.open("server", 80, client));
    settle(mesh);
    client.headers(1, GET_FIELDS, true);
    mesh.apply(sidecar("~/*", "ALLOW_ANY"));
    settle(mesh);
    expect(client.take().join()).toMatch(/GOAWAY.*:status=200/s);
  });

  test("is closed when its service is hidden under REGISTRY_ONLY", () => {
    const mesh = withApp(new DocumentMesh(""));
    const client = mesh.dial("server", 80);
    get(mesh, client);
    mesh.apply(sidecar("./*", "REGISTRY_ONLY"));
    expect(get(mesh, client)).toBe(ok());
    mesh.apply(sidecar("~/*", "REGISTRY_ONLY"));
    settle(mesh);
    expect(isClosed(client)).toBe(true);
  });

  test("closes after its next response when its workload gets another identity", () => {
    const mesh = withApp(new MeshFixture());
    const client = dial(mesh);
    get(mesh, client);
    mesh.swapClient({ workloads: [workload("other")] });
    expect(get(mesh, client)).toMatch(LAST);
  });
});

describe("a kept-alive HTTP connection to a local app", () => {
  function connected() {
    const mesh = withApp(new MeshFixture());
    const client = new TextEnd();
    const from = { address: "10.0.0.7", to: { address: "10.0.0.2", port: 8080 } };
    client.attach(mesh.server.arrive(client, from));
    expect(get(mesh, client)).toBe(ok());
    return { mesh, client };
  }

  test("closes after its next response when its open port leaves the mesh", () => {
    const { mesh, client } = connected();
    mesh.swapServer({ workloads: [] });
    settle(mesh);
    expect(get(mesh, client)).toMatch(LAST);
    expect(isClosed(client)).toBe(true);
  });

  test("is closed when its protected port leaves the mesh", () => {
    const { mesh, client } = connected();
    mesh.swapServer(serverWith({}, { authorization: WITH_POLICY }));
    expect(get(mesh, client)).toBe(ok());
    mesh.swapServer({ workloads: [] });
    settle(mesh);
    expect(isClosed(client)).toBe(true);
  });

  test("closes after its next response when the port is declared as TCP", () => {
    const { mesh, client } = connected();
    mesh.swapServer(serverWith({ protocol: "tcp" }));
    expect(get(mesh, client)).toMatch(LAST);
  });
});

test.each([
  ["is served if the port was open", {}, 0, true],
  ["is served if the protocol is detected", { protocol: "auto" }, 0, true],
  ["is reset if the port was STRICT", { mtls: "strict" }, 0, false],
  ["is reset if the app listens on loopback", { appAddress: "127.0.0.1" }, 0, false],
  ["is reset after a while", {}, 11_000, false],
] as const)(
  "a connection that is accepted after its port's removal %s",
  (_, port, ms, isServed) => {
    const mesh = withApp(new MeshFixture());
    mesh.swapServer(serverWith({ appAddress: "10.0.0.2", ...port }));
    mesh.swapServer({ workloads: [] });
    mesh.clock.pass(ms);
    const client = new TextEnd();
    const from = { address: "10.0.0.7", to: { address: "10.0.0.2", port: 8080 } };
    client.attach(mesh.server.arrive(client, from));
    expect(LAST.test(isClosed(client) ? "" : get(mesh, client))).toBe(isServed);
  },
);

describe("a TCP connection to a local app", () => {
  const tcp = (port = {}, changes = {}) => serverWith({ protocol: "tcp", ...port }, changes);
  const removed = { workloads: [] };
  const dynamic = tcp({}, { ports: [], dynamicPorts: [[1, 65_535]] });

  test.each([
    ["continues if its open port leaves the mesh", [removed], false],
    ["continues if that port returns", [removed, tcp()], false],
    ["is reset if that port returns as STRICT", [removed, tcp({ mtls: "strict" })], true],
    ["is reset if dynamic ports may cover that port", [removed, dynamic], true],
    [
      "is reset if its port leaves, and only the agent reached the app",
      [tcp({ appAddress: "127.0.0.1" }), removed],
      true,
    ],
    [
      "is reset if its port leaves with a policy",
      [tcp({}, { authorization: WITH_POLICY }), removed],
      true,
    ],
  ])("%s", (_, snapshots, isReset) => {
    const mesh = withApp(new MeshFixture());
    mesh.swapServer(tcp());
    const client = new TextEnd();
    const from = { address: "10.0.0.7", to: { address: "10.0.0.2", port: 8080 } };
    client.attach(mesh.server.arrive(client, from));
    for (const snapshot of snapshots) {
      expect(get(mesh, client)).toBe(ok());
      mesh.swapServer(snapshot);
      settle(mesh);
    }
    expect(isClosed(client)).toBe(isReset);
  });

  test("through a Sidecar's defaultEndpoint does not escape a later policy of the app's own port", () => {
    const mesh = withApp(new MeshFixture());
    mesh.swapServer(tcp({ appPort: 9080, defaultEndpoint: { port: 8080 } }));
    const client = new TextEnd();
    const from = { address: "10.0.0.7", to: { address: "10.0.0.2", port: 9080 } };
    client.attach(mesh.server.arrive(client, from));
    expect(get(mesh, client)).toBe(ok());
    mesh.swapServer(tcp({ mtls: "strict" }));
    settle(mesh);
    expect(isClosed(client)).toBe(true);
  });
});

describe("an outbound TCP connection", () => {
  function connected() {
    const mesh = new DocumentMesh("");
    mesh.server.network.listen(7070, () => {});
    mesh.fabric.host("192.0.2.1").listen(5432, () => {});
    const clients = [mesh.dial("server", 7070), mesh.dial("192.0.2.1", 5432)];
    const closedAfter = (change: () => void): boolean[] => {
      settle(mesh);
      change();
      settle(mesh);
      return clients.map(isClosed);
    };
    return { mesh, closedAfter };
  }

  test.each([
    ["~/*", "ALLOW_ANY", [false, false]],
    ["./*", "REGISTRY_ONLY", [false, true]],
    ["~/*", "REGISTRY_ONLY", [true, true]],
  ])("is reset only if a Sidecar for %s with %s rejects new ones", (hosts, mode, expected) => {
    const { mesh, closedAfter } = connected();
    expect(closedAfter(() => mesh.apply(sidecar(hosts, mode)))).toEqual(expected);
  });

  test("can finish after its service was removed", () => {
    const { mesh, closedAfter } = connected();
    const empty = { services: [], clusters: [], endpoints: [] };
    const remove = () => mesh.swapClient({ ...empty, outboundPolicy: "registry_only" });
    expect(closedAfter(remove)).toEqual([false, true]);
  });
});

test("an outbound WebSocket is reset when its service is hidden under REGISTRY_ONLY", () => {
  const mesh = new DocumentMesh("");
  const upgrade = "connection: upgrade\r\nupgrade: chat\r\n\r\n";
  app(mesh, () => `HTTP/1.1 101 Switching Protocols\r\n${upgrade}`);
  const client = mesh.dial("server", 80);
  client.send(`GET / HTTP/1.1\r\nhost: server\r\n${upgrade}`);
  settle(mesh);
  mesh.apply(sidecar("./*", "REGISTRY_ONLY"));
  settle(mesh);
  expect([client.text.slice(9, 12), isClosed(client)]).toEqual(["101", false]);
  mesh.apply(sidecar("~/*", "REGISTRY_ONLY"));
  settle(mesh);
  expect(isClosed(client)).toBe(true);
});

test("an inbound plaintext WebSocket is closed when its port becomes STRICT", () => {
  const mesh = new MeshFixture();
  const upgrade = "connection: upgrade\r\nupgrade: chat\r\n\r\n";
  app(mesh, () => `HTTP/1.1 101 Switching Protocols\r\n${upgrade}`);
  const client = new TextEnd();
  const from = { address: "10.0.0.7", to: { address: "10.0.0.2", port: 8080 } };
  client.attach(mesh.server.arrive(client, from));
  client.send(`GET / HTTP/1.1\r\nhost: server\r\n${upgrade}`);
  settle(mesh);
  mesh.swapServer(serverWith({ mtls: "permissive" }));
  settle(mesh);
  expect([client.text.slice(9, 12), isClosed(client)]).toEqual(["101", false]);
  mesh.swapServer(serverWith({ mtls: "strict" }));
  settle(mesh);
  expect(isClosed(client)).toBe(true);
});
