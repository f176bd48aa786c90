import { expect, test } from "bun:test";
import { TextEnd } from "../../../test/support/base/text-stream.ts";
import {
  cluster,
  endpoint,
  MeshFixture,
  serverWorkload,
  service,
  VIP,
} from "../../../test/support/mesh/mesh-fixture.ts";
import type { ConnectResult } from "../../base/net/pending-connect.ts";
import type { ServicePort } from "../../policy/snapshot.ts";
import { ConnectChecker } from "./checker.ts";

const TO = { address: VIP, port: 80 };
const FROM = { address: "10.0.0.1", port: 40_000 };

function meshOf(port: Partial<ServicePort> = {}): MeshFixture {
  const mesh = new MeshFixture({});
  const ports = service().ports.map((one) => ({ ...one, protocol: "tcp" as const, ...port }));
  mesh.swapClient({ services: [service({ ports })] });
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

test("a name is refused while no app behind it listens, and no longer", () => {
  const mesh = meshOf();
  const checker = new ConnectChecker(mesh.client.plane);
  expect(check(mesh, checker)).toBe("refused");
  listen(mesh);
  expect(check(mesh, checker)).toBe("up");
  expect(check(mesh, checker, { address: VIP, port: 81 })).toBe("refused");
});

test("a service on another host has nothing to do with this host's port of the same number", () => {
  const mesh = new MeshFixture({ localAddresses: [VIP] }); // as its route says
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

test("so it is for a container, by name and by address", () => {
  const mesh = meshOf();
  const checker = new ConnectChecker(mesh.client.plane);
  const byAddress = { address: "10.0.0.2", port: 8080 };
  const all = () => [TO, byAddress].map((to) => check(mesh, checker, to, false));
  expect(all()).toEqual(["refused", "refused"]);
  listen(mesh);
  expect(all()).toEqual(["up", "up"]);
});

test("an agent that refuses for a moment, as with a new certificate, is asked again", () => {
  const mesh = meshOf();
  listen(mesh);
  mesh.server.network.unlisten(15_008);
  mesh.clock.after(20, () => mesh.server.listenMesh());
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("up");
});

test("one endpoint that listens is enough", () => {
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

test("who speaks HTTP and is led to nobody on purpose is let in, and told why", () => {
  const mesh = meshOf({ protocol: "http" });
  const ports = service().ports;
  mesh.swapClient({ services: [service({ ports })], clusters: [cluster({ endpoints: [] })] });
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("up");
});

test("many who call at a time cost two looks at the server, and each hears of one after it came", () => {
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
  expect(dials).toBe(2);
});

/** While `isLosing`, dials of the app get no answer. Counts these, and those of them that are still open. */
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

/** A caller whose agent has its connection to the app's agent already. */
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
  return { checker, results, call };
}

test("later callers do not wait behind probes that were lost, and their probe answers the earlier callers too", () => {
  const mesh = meshOf();
  const { results, call } = callerOf(mesh);
  const probes = loseProbes(mesh);
  for (let i = 0; i < 4; i++) call(100);
  expect(results).toEqual([]);
  probes.isLosing = false;
  call(100);
  expect(results).toEqual(Array(5).fill("up"));
  expect([probes.open, mesh.bugs]).toEqual([0, []]);
});

test("an app that accepts nothing gets one probe a call at most, two at a time, and counts as silent", () => {
  const mesh = meshOf();
  const { results, call } = callerOf(mesh);
  const probes = loseProbes(mesh);
  call(1_000);
  expect(probes.lost).toBe(1);
  for (let i = 0; i < 20; i++) call(100);
  expect(probes).toMatchObject({ lost: 21, open: 2 });
  mesh.clock.pass(6_000);
  expect(results).toEqual(Array(21).fill("silent"));
  expect([probes.lost, probes.open, mesh.bugs]).toEqual([21, 0, []]);
});

test("probes end with the connection that asked for them", () => {
  const mesh = meshOf();
  const { checker, call } = callerOf(mesh);
  const probes = loseProbes(mesh);
  for (let i = 0; i < 3; i++) call(100);
  checker.close();
  mesh.clock.pass(100);
  expect([probes.open, mesh.bugs]).toEqual([0, []]);
});

test("every question is answered, also when a connection takes only one of them at a time", () => {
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

test("an agent that ended before it answered is asked again: it is none of an older version", () => {
  const mesh = meshOf();
  const { plane } = mesh.server;
  const accept = plane.acceptMesh.bind(plane);
  let connections = 0;
  plane.acceptMesh = (stream) => {
    connections++;
    if (connections === 1)
      stream.reset(); // the question behind the first look
    else accept(stream);
  };
  expect(check(mesh, new ConnectChecker(mesh.client.plane))).toBe("refused");
  expect(connections).toBe(2);
});

test("an agent of an older version cannot be asked, so its apps are called as before", () => {
  const mesh = new MeshFixture({ oldWire: ["10.0.0.2"] });
  const ports = service().ports.map((port) => ({ ...port, protocol: "tcp" as const }));
  mesh.swapClient({ services: [service({ ports })] });
  mesh.swapServer({ workloads: [serverWorkload()] });
  const checker = new ConnectChecker(mesh.client.plane);
  expect([check(mesh, checker), check(mesh, checker)]).toEqual(["up", "up"]);
});
