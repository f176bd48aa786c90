// Tests the connect check, which finds out whether an app listens before a client's connect()
// completes.
import { expect, spyOn, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import type { ConnectResult } from "#agent/contracts/mesh/pending-connect.ts";
import type { ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  cluster,
  endpoint,
  MeshFixture,
  serverWith,
  serverWorkload,
  service,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import { ConnectChecker } from "./checker.ts";

const TO = { address: VIP, port: 80 };
/** A removed port that admitted every client is served for less than this. */
const RELEASED_MS = 11_000;
const FROM = { address: "10.0.0.1", port: 40_000 };

function meshOf(port: Partial<ServicePort> = {}, client: Partial<Snapshot> = {}): MeshFixture {
  const mesh = new MeshFixture({});
  const ports = service().ports.map((one) => ({ ...one, protocol: "tcp" as const, ...port }));
  mesh.swapClient({ ...client, services: [service({ ports })] });
  mesh.swapServer({ workloads: [serverWorkload()] });
  return mesh;
}

function check(
  mesh: MeshFixture,
  checker: ConnectChecker,
  to = TO,
  isLocal = true,
): ConnectResult | undefined {
  let result: ConnectResult | undefined;
  checker.check({ from: FROM, to, isLocal }, (connectResult) => {
    result = connectResult;
  });
  mesh.clock.pass(500);
  expect(mesh.bugs).toEqual([]);
  return result;
}

const listen = (mesh: MeshFixture, ends: TextEnd[] = []): void =>
  mesh.server.network.listen(8080, (stream) => ends.push(new TextEnd().attach(stream)));

test("a connect to a service is refused only while none of its apps listens", () => {
  const mesh = meshOf();
  const checker = new ConnectChecker(mesh.client.plane);
  expect(check(mesh, checker)).toBe("refused");
  listen(mesh);
  expect(check(mesh, checker)).toBe("up");
  expect(check(mesh, checker, { address: VIP, port: 81 })).toBe("refused");
});

test("the check of a remote service ignores a local port with the same number", () => {
  const mesh = new MeshFixture({ localAddresses: [VIP] }); // The host's route makes the VIP a local address.
  const ports = service().ports.map((one) => ({ ...one, port: 8080, protocol: "tcp" as const }));
  const remote = endpoint(0, { id: "far", address: "10.0.0.1", port: 9000, mesh: undefined });
  mesh.swapServer({ services: [service({ ports })], endpoints: [remote] });
  const checker = new ConnectChecker(mesh.server.plane);
  const both = () =>
    [true, false].map((isLocal) => check(mesh, checker, { address: VIP, port: 8080 }, isLocal));
  listen(mesh);
  expect(both()).toEqual(["refused", "refused"]);
  mesh.server.network.unlisten(8080);
  mesh.client.network.listen(9000, (stream) => new TextEnd().attach(stream));
  expect(both()).toEqual(["up", "up"]);
});

test("a container's connect is checked too, by service address and by endpoint address", () => {
  const mesh = meshOf();
  const checker = new ConnectChecker(mesh.client.plane);
  const byAddress = { address: "10.0.0.2", port: 8080 };
  const all = () => [TO, byAddress].map((to) => check(mesh, checker, to, false));
  expect(all()).toEqual(["refused", "refused"]);
  listen(mesh);
  expect(all()).toEqual(["up", "up"]);
});

test("a check is retried if the remote agent refuses briefly, as during a certificate change", () => {
  const mesh = meshOf();
  listen(mesh);
  mesh.server.network.unlisten(15_008);
  mesh.clock.after(20, () => mesh.server.listenMesh());
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("up");
});

test("a connect waits for a host that learns of its new Workload after the client", () => {
  const mesh = meshOf();
  const checker = new ConnectChecker(mesh.client.plane);
  const results: ConnectResult[] = [];
  listen(mesh);
  for (const delayMs of [700, 60_000]) {
    expect(check(mesh, checker)).toBe("up");
    mesh.swapServer({ workloads: [] });
    mesh.clock.pass(RELEASED_MS);
    mesh.clock.after(delayMs, () => mesh.swapServer({ workloads: [serverWorkload()] }));
    checker.check({ from: FROM, to: TO, isLocal: true }, (result) => results.push(result));
    mesh.clock.pass(2_500);
  }
  expect(results).toEqual(["up", "refused"]);
});

test("one listening endpoint is enough", () => {
  const mesh = meshOf();
  const ports = service().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
  const dead = (at: number) => endpoint(at, { address: `10.0.0.${at}`, id: `10.0.0.${at}:8080` });
  mesh.swapClient({
    services: [service({ ports })],
    clusters: [cluster({ endpoints: [1, 2, 3, 4, 0] })],
    endpoints: [endpoint(0), dead(91), dead(92), dead(93), dead(94)],
  });
  listen(mesh);
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("up");
});

test("an HTTP service without endpoints passes the check, so that the client gets an error response", () => {
  const mesh = meshOf({ protocol: "http" });
  const ports = service().ports;
  mesh.swapClient({ services: [service({ ports })], clusters: [cluster({ endpoints: [] })] });
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("up");
});

test("100 concurrent checks cause only one probe of the app", () => {
  const mesh = meshOf();
  listen(mesh);
  const checker = new ConnectChecker(mesh.client.plane);
  check(mesh, checker);
  let dials = 0;
  const { network } = mesh.server;
  const dial = network.dial.bind(network);
  network.dial = (target, handler) => {
    dials++;
    return dial(target, handler);
  };
  const results: ConnectResult[] = [];
  for (let i = 0; i < 100; i++)
    checker.check({ from: FROM, to: TO, isLocal: true }, (connectResult) =>
      results.push(connectResult),
    );
  mesh.clock.pass(500);
  expect(results).toEqual(Array(100).fill("up"));
  expect(dials).toBe(1);
});

/**
 * While `isLosing` is set, dials to the app get no reply. Counts the lost dials, and those still
 * open.
 */
function loseProbes(mesh: MeshFixture) {
  const state = { isLosing: true, lost: 0, open: 0 };
  const { network } = mesh.server;
  const dial = network.dial.bind(network);
  network.dial = (target, handler) => {
    if (!state.isLosing) return dial(target, handler);
    state.lost++;
    state.open++;
    return { reset: () => void state.open-- } as ReturnType<typeof dial>;
  };
  return state;
}

/** Creates a caller whose agent is already connected to the app's agent. */
function callerOf(mesh: MeshFixture) {
  listen(mesh);
  const checker = new ConnectChecker(mesh.client.plane);
  check(mesh, checker);
  const results: ConnectResult[] = [];
  const call = (thenMs: number): void => {
    checker.check({ from: FROM, to: TO, isLocal: true }, (connectResult) =>
      results.push(connectResult),
    );
    mesh.clock.pass(thenMs);
  };
  return { results, call };
}

test("later checks do not wait behind lost probes, and their probe also resolves the earlier checks", () => {
  const mesh = meshOf();
  const { results, call } = callerOf(mesh);
  const probes = loseProbes(mesh);
  for (let i = 0; i < 4; i++) call(100);
  expect(results).toEqual([]);
  probes.isLosing = false;
  call(100);
  expect(results).toEqual(Array(5).fill("up"));
  mesh.clock.pass(5_000);
  expect(results).toHaveLength(5);
  expect([probes.open, mesh.bugs]).toEqual([0, []]);
});

test("an unresponsive app gets at most one probe per check, and counts as silent", () => {
  const mesh = meshOf();
  const { results, call } = callerOf(mesh);
  const probes = loseProbes(mesh);
  call(1_000);
  expect(probes.lost).toBe(1);
  for (let i = 0; i < 20; i++) call(100);
  mesh.clock.pass(6_000);
  expect(results).toEqual(Array(21).fill("silent"));
  expect([probes.lost, probes.open, mesh.bugs]).toEqual([21, 0, []]);
});

test("probes end when the requesting connection closes", () => {
  const mesh = meshOf();
  const { call } = callerOf(mesh);
  const probes = loseProbes(mesh);
  for (let i = 0; i < 3; i++) call(100);
  mesh.server.network.unlisten(15_008);
  mesh.fabric.faultAt = (stream) => stream.mesh && { is: "peer_resets" };
  call(100);
  mesh.clock.pass(100);
  expect([probes.open, mesh.bugs]).toEqual([0, []]);
});

test("every check gets a result even if the connection accepts only one at a time", () => {
  const mesh = meshOf();
  listen(mesh);
  const checker = new ConnectChecker(mesh.client.plane);
  const callers = [TO, { address: "10.0.0.2", port: 8080 }];
  let writes = 0;
  mesh.fabric.faultAt = (_stream, step) =>
    step === "write" && ++writes % 2 === 0 ? { is: "takes", bytes: 0 } : undefined;
  for (let round = 0; round < 3; round++) {
    const results: ConnectResult[] = [];
    for (const to of callers)
      checker.check({ from: FROM, to, isLocal: true }, (connectResult) =>
        results.push(connectResult),
      );
    mesh.clock.pass(500);
    expect(results).toEqual(["up", "up"]);
  }
  expect(writes).toBeGreaterThan(6);
});

test("a check is retried if the remote agent resets before replying", () => {
  const mesh = meshOf();
  const { plane } = mesh.server;
  const accept = plane.accept.mesh.bind(plane.accept);
  let connections = 0;
  plane.accept.mesh = (stream) => {
    connections++;
    if (connections === 1)
      stream.reset(); // Resets the first connection, which carries the check.
    else accept(stream);
  };
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("refused");
  expect(connections).toBe(2);
});

test("a port that the remote host has removed is refused, also over an open session", () => {
  const mesh = meshOf();
  const { results, call } = callerOf(mesh);
  mesh.swapServer({ workloads: [] });
  call(RELEASED_MS);
  call(2_300);
  expect(results).toEqual(["up", "refused"]);
});

test("a connect to a host's address waits for this host to learn that the Workload is deleted", () => {
  const mesh = meshOf();
  listen(mesh);
  mesh.clock.pass(60_000);
  mesh.server.plane.accept.mesh = (stream) => stream.reset();
  const results: ConnectResult[] = [];
  const call = { from: FROM, to: { address: "10.0.0.2", port: 8080 }, isLocal: true };
  new ConnectChecker(mesh.client.plane).check(call, (result) => results.push(result));
  mesh.clock.pass(1_000);
  expect(results).toEqual([]);
  mesh.swapClient({ services: [], clusters: [], endpoints: [] });
  mesh.clock.pass(300);
  expect(results).toEqual(["up"]);
});

/** A service with three endpoints without an agent, on the ports 9000 to 9002. */
function threeEndpoints() {
  const mesh = meshOf();
  const ports = service().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
  const all = [0, 1, 2];
  mesh.swapClient({
    services: [service({ ports })],
    clusters: [cluster({ endpoints: all })],
    endpoints: all.map((at) =>
      endpoint(at, { id: `${at}`, address: "10.0.0.2", port: 9000 + at, mesh: undefined }),
    ),
  });
  const state = { probed: [] as number[], silentPort: 0, results: [] as ConnectResult[] };
  const { network } = mesh.client;
  const dial = network.dial.bind(network);
  network.dial = (target, handler) => {
    state.probed.push(target.port);
    if (target.port !== state.silentPort) return dial(target, handler);
    return { reset() {} } as ReturnType<typeof dial>;
  };
  const checker = new ConnectChecker(mesh.client.plane);
  const call = (thenMs: number): void => {
    checker.check({ from: FROM, to: TO, isLocal: true }, (result) => state.results.push(result));
    mesh.clock.pass(thenMs);
  };
  return { server: mesh.server.network, state, call };
}

test("a refusal by other endpoints does not fail a connect while one endpoint is silent", () => {
  const { state, call } = threeEndpoints();
  state.silentPort = 9001;
  call(6_000);
  expect(state.results).toEqual(["silent"]);
});

test("later checks probe only the endpoint that was up, until it is silent or refuses", () => {
  const { server, state, call } = threeEndpoints();
  server.listen(9001, (stream) => new TextEnd().attach(stream));
  call(100);
  call(100);
  expect(state.probed).toEqual([9000, 9001, 9002, 9001]);
  server.listen(9002, (stream) => new TextEnd().attach(stream));
  state.silentPort = 9001;
  call(200);
  state.silentPort = 0;
  for (const port of [9001, 9002]) server.unlisten(port);
  call(100);
  expect(state.results).toEqual(["up", "up", "up", "refused"]);
});

/** The workload `client` has the uid 1000 and an open connection. Lists the identity of each check. */
function connectedClient(selector = workload("client").selector) {
  const mesh = meshOf({}, { workloads: [workload("client", { selector })] });
  const { plane } = mesh.client;
  const rules = [{ key: "uid 1000", workload: "default/client", uid: 1_000 }];
  plane.clientChanges.update({ rules, definitions: new Map(), ports: [] });
  mesh.swapServer(serverWith({ protocol: "tcp" }));
  listen(mesh);
  mesh.client.dialOut(TO, new TextEnd());
  mesh.clock.pass(100);
  const state = { identities: [] as unknown[], session: undefined as Stream | undefined };
  const accept = mesh.server.plane.accept.mesh.bind(mesh.server.plane.accept);
  mesh.server.plane.accept.mesh = (stream) => {
    state.identities.push(stream.mesh?.identity);
    state.session ??= stream.multiplexed?.parent;
    accept(stream);
  };
  const checker = new ConnectChecker(plane);
  const call = (uid: number, thenMs = 20): ConnectResult[] => {
    const results: ConnectResult[] = [];
    checker.check({ from: FROM, to: TO, isLocal: true, uid }, (result) => results.push(result));
    mesh.clock.pass(thenMs);
    return results;
  };
  const [client, host] = [0, undefined].map((at) => plane.view?.client(at).identity);
  return { mesh, state, call, client, host };
}

test("a check uses the open session of its own client, and never that of another", () => {
  const { mesh, state, call, client, host } = connectedClient();
  const results = [call(1_000), call(1_001)];
  mesh.server.network.unlisten(8080);
  results.push(call(1_000, 500));
  expect(results).toEqual([["up"], ["up"], ["refused"]]);
  expect(state.identities).toEqual([client, host, client]);
});

test("a check waits in the scheduling group of its client's workload", () => {
  const { mesh, call } = connectedClient();
  const { scheduler, http2 } = mesh.client.plane.deps;
  const groups = [1_000, 1_001].map((uid) => {
    using soon = spyOn(http2, "soon");
    let group: unknown;
    soon.mockImplementationOnce(() => {
      group = scheduler.current;
    });
    call(uid, 0);
    return group;
  });
  expect(groups[0]).toBe(scheduler.groupNamed("default/client"));
  expect(groups[1]).toBe(scheduler.root);
});

test("a check of a cgroup's process uses the session of that workload", () => {
  const { mesh, state, call, client, host } = connectedClient();
  const { clientChanges, deps } = mesh.client.plane;
  const rules = [{ key: "cgroup", workload: "default/client", cgroupIds: new Set([7]) }];
  clientChanges.update({ rules, definitions: new Map(), ports: [] });
  const results = [7, 8, undefined].map((cgroupId) => {
    deps.ownerOf = (from, to) => (from === FROM && to === TO ? { uid: 0, cgroupId } : undefined);
    return call(0);
  });
  expect(results).toEqual([["up"], ["up"], ["up"]]);
  expect(state.identities).toEqual([client, host, host]);
});

test("a check of a container uses the session of its workload", () => {
  const { mesh, state, client, host } = connectedClient({ is: "container", container: "jobs" });
  const { plane } = mesh.client;
  plane.containers.update({ containers: [["jobs", "172.18.0.2"]], isLive: true });
  const checker = new ConnectChecker(plane);
  const results: ConnectResult[] = [];
  for (const address of ["172.18.0.2", "172.18.0.3"]) {
    const from = { address, port: FROM.port };
    checker.check({ from, to: TO, isLocal: false }, (result) => results.push(result));
    mesh.clock.pass(20);
  }
  expect([results, state.identities]).toEqual([
    ["up", "up"],
    [client, host],
  ]);
});

test("a check that is stuck in its client's session is repeated in the host's, and reports once", () => {
  const { mesh, state, call, client, host } = connectedClient();
  call(1_000);
  state.session?.pause();
  mesh.server.network.unlisten(8080);
  const results = call(1_000, 100);
  expect([results, state.identities]).toEqual([["refused"], [client, host]]);
  state.session?.resume();
  mesh.clock.pass(6_000);
  expect([results, mesh.bugs]).toEqual([["refused"], []]);
});

test("a reset in the client's session does not let a connect pass unchecked", () => {
  const { mesh, call, client } = connectedClient();
  const accept = mesh.server.plane.accept.mesh.bind(mesh.server.plane.accept);
  mesh.server.plane.accept.mesh = (stream) =>
    stream.mesh?.identity === client ? stream.reset() : accept(stream);
  mesh.server.network.unlisten(8080);
  expect(call(1_000)).toEqual(["refused"]);
});

test("the verdicts of many connects leave time for other work", () => {
  const mesh = meshOf();
  const checker = new ConnectChecker(mesh.client.plane);
  const timesMs: number[] = [];
  mesh.client.cpuMs = () => timesMs.length; // each verdict takes 1 ms
  for (let count = 0; count < 100; count++)
    checker.check({ from: FROM, to: TO, isLocal: true }, () =>
      timesMs.push(mesh.client.plane.context.nowMs()),
    );
  mesh.clock.pass(500);
  expect([timesMs.length, mesh.bugs]).toEqual([100, []]);
  expect(new Set(timesMs).size).toBeGreaterThanOrEqual(50);
});

test("a connect that waits for a dead host succeeds when a snapshot replaces its endpoint", () => {
  const dead = endpoint(0, { id: "10.0.0.9:8080", address: "10.0.0.9" });
  const mesh = meshOf({}, { endpoints: [dead] });
  mesh.fabric.silent.add("10.0.0.9:15008");
  listen(mesh);
  const checker = new ConnectChecker(mesh.client.plane);
  const results: ConnectResult[] = [];
  checker.check({ from: FROM, to: TO, isLocal: true }, (result) => results.push(result));
  mesh.clock.pass(300);
  expect(results).toEqual([]);
  mesh.swapClient({});
  checker.onSnapshotChanged();
  mesh.clock.pass(300);
  expect(results).toEqual(["up"]);
});
