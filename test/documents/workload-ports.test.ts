// Tests what `dynamicPorts` and `address: loopback` compile to, and the review of their changes.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { authorizeConnection } from "#agent/policy/authz/authorize.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import { snapshotDirectory } from "#agent/policy/explain/snapshot-directory.ts";
import { dynamicTarget } from "#agent/policy/lookup/dynamic-names.ts";
import { Tables } from "#agent/policy/lookup/tables.ts";
import { dynamicPeersAt } from "#agent/proxy/context/dynamic-ports.ts";
import { ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { findUndeclaredListeners } from "#agent/redirect/undeclared-listeners.ts";
import { comparisonOf, findLosses } from "#registry/changes/review/losses.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { AMBIENT, listed, shopWith, USES_WAYPOINT } from "#test/support/istio/cluster-objects.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const workload = (field: string) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: app, labels: { app: app } }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: app }
  services: [{ name: app, ports: [{ port: 9000, protocol: TCP }] }]
  ${field}
`;
const policy = (kind: string, spec: string) => `---
apiVersion: security.istio.io/v1
kind: ${kind}
metadata: { name: app }
spec: { ${spec} }
`;
const mtls = (spec: string) =>
  policy("PeerAuthentication", `selector: { matchLabels: { app: app } }, ${spec}`);
const STRICT = mtls("mtls: { mode: STRICT }");
const ALLOW = policy(
  "AuthorizationPolicy",
  'targetRefs: [{ group: "", kind: Service, name: app }], rules: [{ from: [{ source: { ipBlocks: [10.0.0.1] } }] }]',
);
const tablesOf = (text: string) => new Tables(compileDocuments(text).server);

test.each([
  ["no policy", "strict", ""],
  ["PERMISSIVE", "strict", mtls("mtls: { mode: PERMISSIVE }")],
  ["DISABLE", "strict", mtls("mtls: { mode: DISABLE }")],
  ["a mode for the port", "permissive", mtls('portLevelMtls: { "9000": { mode: PERMISSIVE } }')],
] as const)("a port on loopback with %s is %s", (_, mode, text) => {
  const tables = tablesOf(workload("address: loopback") + text);
  expect(tables.inboundAt("10.0.0.2", 9000)?.port.mtls).toBe(mode);
});

test.each([
  ["spec.dynamicPorts", workload("dynamicPorts: 9-1")],
  ["spec.dynamicPorts", workload("dynamicPorts: 1-65536")],
  ["spec.dynamicPorts", workload("dynamicPorts: ALL").replace("user: app", "gid: 7")],
  ["spec.probe", workload("dynamicPorts: ALL\n  probe: { tcpSocket: { port: 9001 } }")],
])("dynamic ports that cannot work are rejected at %s", (path, text) => {
  expect(readResources(text, "app.yaml").problems).toMatchObject([{ path, severity: "error" }]);
});

test("SSH and the mesh port are never dynamic", () => {
  const tables = tablesOf(workload("dynamicPorts: ALL"));
  const ports = [21, 22, 15_008, 65_535];
  expect(ports.filter((port) => tables.dynamicInbound("default/app", port))).toEqual([21, 65_535]);
});

test("a policy that targets a service covers its workload's dynamic ports", () => {
  const tables = tablesOf(workload("dynamicPorts: ALL") + ALLOW);
  const at = tables.dynamicInbound("default/app", 40_000);
  const rules = tables.snapshot.workloads[at?.workload ?? -1]?.authorization;
  const allows = (address: string) =>
    at &&
    rules &&
    authorizeConnection(rules, { identity: undefined, address }, reachedPort(at.port)).allowed;
  expect(["10.0.0.1", "10.0.0.9"].map(allows)).toEqual([true, false]);
});

test.each([
  ["the workload's listener", 1000, 0],
  ["no other program", 1001, 1],
])("a peer that names a dynamic port reaches %s", (_, listenerUid, refusals) => {
  const { client, server, clock } = new DocumentMesh(workload("dynamicPorts: ALL"), {
    listenerUid,
  });
  const rules = [{ key: "app", workload: "default/app", uid: 1000 }];
  server.plane.clientChanges.update({ rules, definitions: new Map(), ports: [] });
  const { identity = "" } = server.plane.view?.client(0) ?? {};
  const peer = { address: "10.0.0.2", workload: "app", namespace: "default", identity, ranges: [] };
  client.plane.deps.network.dial(dynamicTarget(peer, 40_000, identity, ALPN_OPAQUE), new TextEnd());
  clock.pass(1_000);
  expect(server.count("ironmesh_connections_refused_total", { reason: "not_declared" })).toBe(
    refusals,
  );
});

test("a workload's IPv6 listener does not lead a link-local client to another program", () => {
  const localAddresses = ["fe80::1"];
  const { server, clock } = new DocumentMesh(workload("dynamicPorts: ALL"), { localAddresses });
  const { plane, network } = server;
  plane.deps.listenerUidAt = ({ address }) => (address.includes(":") ? 1000 : 1001);
  const rules = [{ key: "app", workload: "default/app", uid: 1000 }];
  plane.clientChanges.update({ rules, definitions: new Map(), ports: [] });
  let reached = 0;
  network.listen(40_000, () => reached++);
  const [stream] = network.accept(new TextEnd(), { address: "fe80::2" });
  plane.accept.inbound(stream, { address: "fe80::1", port: 40_000 });
  clock.pass(1_000);
  expect(reached).toBe(0);
});

test("a cluster's pod at a host's address does not take the calls to a dynamic port", () => {
  const to = { address: "10.0.0.2", port: 40_000 };
  const { discovered } = shopWith({ ...AMBIENT, ...USES_WAYPOINT }, [to.address])
    .slice("shop/api", [listed(to.address)], { ports: [{ name: "http", port: to.port }] })
    .waypoint("shop", ["10.2.0.1"], "workload");
  const mesh = new DocumentMesh("");
  const { client } = compileDocuments("", undefined, undefined, undefined, discovered);
  const peer = { ...to, workload: "app", namespace: "default", identity: "" };
  mesh.swapClient({ ...client, dynamicPeers: [{ ...peer, ranges: [[1, 65_535]] }] });
  const { view } = mesh.client.plane;
  const peersAt = (port: number) => view && dynamicPeersAt(view, { ...to, port })?.length;
  expect([to.port, 8080].map(peersAt)).toEqual([1, undefined]);
});

const RANGE = workload("dynamicPorts: 20000-29999");
test.each([
  ["a wider range", workload("dynamicPorts: ALL") + STRICT + ALLOW, []],
  [
    "a narrower range",
    workload("dynamicPorts: 20000-20001") + STRICT + ALLOW,
    ["STRICT mTLS", "an ALLOW policy"],
  ],
  [
    "an exception for one port",
    RANGE + ALLOW + mtls('mtls: { mode: STRICT }, portLevelMtls: { "20001": { mode: DISABLE } }'),
    ["STRICT mTLS"],
  ],
  [
    "another user",
    RANGE.replace("user: app", "user: b") + STRICT + ALLOW,
    ["STRICT mTLS", "an ALLOW policy"],
  ],
  [
    "another host",
    RANGE.replace("server-vm", "b") + STRICT + ALLOW,
    ["STRICT mTLS", "an ALLOW policy"],
  ],
  ["a deleted allow-list", RANGE + STRICT, ["an ALLOW policy"]],
  ["a deleted PeerAuthentication", RANGE + ALLOW, ["STRICT mTLS"]],
])("the review of %s names what dynamic ports lose", async (_, text, lost) => {
  const read = (yaml: string) => readResources(yaml, "app.yaml").resources;
  const [before, after] = [read(RANGE + STRICT + ALLOW), read(text)];
  const edits = before.map((subject) => ({
    subject,
    before: subject,
    after: after.find(({ kind }) => kind === subject.kind),
  }));
  const work = new WorkMeter(1_000, 1_000);
  const settings = {
    trustDomain: "mesh",
    rootNamespace: "root",
    outboundPolicy: "allow_any",
  } as const;
  const how = await comparisonOf({ before, after, edits, settings, work });
  const weakened = how ? (await findLosses(how)).weakened : [];
  const losses = weakened.filter(({ subject }) => subject.includes("dynamic"));
  expect(losses.map(({ protection }) => protection)).toEqual(lost);
});

test("a service's public ALLOW does not open dynamic ports against the workload's allow-list", () => {
  const open = ALLOW.replace(/rules: .*\]/, "rules: [{}]");
  const closed = policy("AuthorizationPolicy", "rules: []").replace("name: app", "name: closed");
  const directory = snapshotDirectory(
    tablesOf(workload("dynamicPorts: ALL") + open + closed).snapshot,
  );
  const verdicts = [9000, 40_000].map((port) => {
    const explained = explainQuery(directory, { from: "plaintext", to: "app", port });
    return explained.ok ? explained.value.results[0]?.explanation.verdict : explained.error.message;
  });
  expect(verdicts).toEqual(["allowed", "denied"]);
});

test("root's listener in a range is named while the workload has none of its own there", () => {
  const { workloads } = tablesOf(RANGE + STRICT).snapshot;
  const owners = workloads
    .filter(({ name }) => name === "app")
    .map((app) => ({ owner: { is: "uid", uid: 7 } as const, workload: app }));
  const named = (...uids: number[]) => {
    const sockets = uids.map((uid) => ({
      uid,
      port: 20_000 + uid,
      address: "*",
      isUdp: false,
      cgroup: undefined,
    }));
    return [...(findUndeclaredListeners(workloads, owners, sockets).get("default/app") ?? [])];
  };
  expect(named(0, 8)).toEqual(["TCP 20000 (opened by root, so not dynamic)"]);
  expect(named(0, 7)).toEqual([]);
});
