// Tests `services[].probe` and `closeConnectionsWhenUnready`, from the document to the connection.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { HOST_DOWN, HOST_UP } from "#agent/base/slots.ts";
import { withReadiness } from "#agent/policy/lookup/readiness.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { settle } from "#test/support/http/http-conversation.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const PROBE = "probe: { tcpSocket: { port: 8008 }, periodSeconds: 2, failureThreshold: 2 }";
const CLOSES = "closeConnectionsWhenUnready: true";
const PORTS = "ports: [{ port: 5432, protocol: TCP }]";
const database = (primary = `${PORTS}, ${PROBE}, ${CLOSES}`) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: db, labels: { app: db } }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: db }
  services: [{ name: primary, ${primary} }, { name: replicas, ${PORTS}, ${PROBE} }]
`;

function startDatabase() {
  const mesh = new DocumentMesh(database());
  const { client, server } = compileDocuments(database());
  mesh.server.network.listen(5432, (stream) => new TextEnd().attach(stream).send("hello"));
  const clientSees = (primary: boolean, replicas = false) => {
    const overrides = {
      "server-vm default/db/primary": primary,
      "server-vm default/db/replicas": replicas,
    };
    mesh.swapClient(withReadiness(client, overrides));
    settle(mesh);
  };
  const hostSees = (isReady: boolean | undefined) => {
    mesh.swapServer({
      ...server,
      ownReadiness: isReady === undefined ? {} : { "default/db/primary": isReady },
    });
    settle(mesh);
  };
  const gossipSees = (health: number) => {
    const slot = client.endpoints.find(({ workload }) => workload === "db")?.slots.hostHealth;
    mesh.client.slots.write(slot ?? -1, health);
    mesh.client.plane.hostsChanged();
  };
  const dial = (host: string) => {
    const end = mesh.dial(host, 5432);
    settle(mesh);
    return end;
  };
  clientSees(true);
  hostSees(true);
  return { mesh, client, clientSees, hostSees, gossipSees, dial };
}
const stateOf = ({ text, closed }: TextEnd) => (closed === undefined ? text : "closed");

test("services on one port have their own endpoints, and an unready one is no last resort", () => {
  const { clientSees, dial } = startDatabase();
  expect(["primary", "replicas"].map(dial).map(stateOf)).toEqual(["hello", "closed"]);
  clientSees(false, true);
  expect(["primary", "replicas"].map(dial).map(stateOf)).toEqual(["closed", "hello"]);
});

test.each(["hostSees", "clientSees"] as const)(
  "only the service's connections close when %s the failure",
  (sees) => {
    const db = startDatabase();
    const byAddress = db.dial("10.0.0.2");
    db.clientSees(true, true);
    const ends = [db.dial("primary"), db.dial("replicas"), byAddress];
    db[sees](false);
    expect(ends.map(stateOf)).toEqual(["closed", "hello", "hello"]);
    expect(stateOf(db.dial("10.0.0.2"))).toBe("hello");
  },
);

test("before its probe's first result, a host closes nothing, and a new connection waits up to 2 s", () => {
  const { mesh, hostSees, dial } = startDatabase();
  const open = dial("primary");
  hostSees(undefined);
  const early = dial("primary");
  settle(mesh, 2_000);
  const late = dial("primary");
  expect([open, early, late].map(stateOf)).toEqual(["hello", "closed", ""]);
  hostSees(true);
  expect(stateOf(late)).toBe("hello");
});

test("a connection ends when its host has been down for as long as the probe needs to fail", () => {
  const { mesh, gossipSees, dial } = startDatabase();
  const end = dial("primary");
  for (const health of [HOST_DOWN, HOST_UP, HOST_DOWN]) {
    gossipSees(health);
    settle(mesh, 3_500);
    expect(stateOf(end)).toBe("hello");
  }
  settle(mesh, 1_000);
  expect(stateOf(end)).toBe("closed");
});

test("a deleted Workload keeps the connections to its host's address, and closes its service's", () => {
  const { mesh, dial } = startDatabase();
  const ends = [dial("10.0.0.2"), dial("primary")];
  mesh.swapServer({ workloads: [] });
  settle(mesh);
  expect(ends.map(stateOf)).toEqual(["hello", "closed"]);
  expect(stateOf(dial("10.0.0.2"))).toBe("hello");
});

test("a drain closes no connection", () => {
  const { mesh, client, dial } = startDatabase();
  const end = dial("primary");
  mesh.swapClient({
    ...client,
    endpoints: client.endpoints.map((one) => ({ ...one, isDrained: true })),
  });
  settle(mesh);
  expect([end, dial("primary")].map(stateOf)).toEqual(["hello", "closed"]);
});

test("a ServiceEntry that selects the Workload ignores its services' probes", () => {
  const { clusters } = compileDocuments(`${database()}---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: any }
spec:
  hosts: [any.test]
  resolution: STATIC
  ports: [{ number: 5432, name: tcp, protocol: TCP }]
  workloadSelector: { labels: { app: db } }
`).client;
  expect(clusters.find(({ name }) => name.endsWith("any.test"))?.endpoints).toHaveLength(1);
});

test.each([
  ["probe", `${PORTS}, ${PROBE}, headless: true`],
  ["closeConnectionsWhenUnready", `${PORTS}, ${CLOSES}`],
  ["closeConnectionsWhenUnready", `ports: [{ port: 5432 }], ${PROBE}, ${CLOSES}`],
  [
    "closeConnectionsWhenUnready",
    `${PORTS}, ${PROBE.replace("period", "initialDelay")}, ${CLOSES}`,
  ],
])("%s is rejected in a service with %s", (field, service) => {
  const { problems } = readResources(database(service), "db.yaml");
  expect(problems).toMatchObject([{ path: `spec.services[0].${field}`, severity: "error" }]);
});
