// Tests that open work survives a reset or silent session, case by case.
// resumption.test.ts mixes the cases at random.

import { expect, test } from "bun:test";
import { compileRetry } from "#agent/policy/compile/routes/route-fields.ts";
import { defaultHttpRoute } from "#agent/policy/default-route.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  CLIENT_ID,
  cluster,
  endpoint,
  SERVER_ID,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { MovingMesh } from "#test/support/mesh/moving-mesh.ts";

const RESET = { is: "failed", code: "ECONNRESET" } as const;
const GET = "GET / HTTP/1.1\r\nhost: server\r\n\r\n";
const POST = "POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 4\r\n\r\nbody";
const OK = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

/** Drops all packets between the agents. Returns the function that ends the outage. */
function beginOutage({ caller, fabric, clock }: MovingMesh): () => void {
  fabric.silent.add("10.0.0.2:15008");
  for (const session of caller.sessions.filter(({ isOpen }) => isOpen)) {
    session.blackHole();
    clock.after(2_000, () => session.handler.onSilence?.(session));
  }
  return () => fabric.silent.clear();
}

/** A client that has had one response. The client's agent has one thread, and the app's has eight. */
function httpMesh() {
  const mesh = new MovingMesh({ protocol: "http", threads: 1 });
  mesh.called.threadCount = 8;
  mesh.called.kill(0);
  mesh.pass(10);
  const apps: TextEnd[] = [];
  mesh.fabric.host("10.0.0.2").listen(8080, (stream) => apps.push(new TextEnd().attach(stream)));
  const send = (request: string, client = mesh.caller.connect({ address: VIP, port: 80 })) => {
    client.send(request);
    mesh.pass(100);
    return client;
  };
  /** Responds to the requests that have arrived, and returns their number. */
  const respond = (response = OK): number => {
    const waiting = apps.filter((app) => app.take() !== "");
    for (const app of waiting) app.send(response);
    mesh.pass(100);
    return waiting.length;
  };
  const client = send(GET);
  respond();
  client.take();
  return { mesh, client, send, respond, apps };
}

test("a POST whose session is reset gets its response, although new sessions reach other threads", () => {
  const { mesh, client, send, respond } = httpMesh();
  send(POST, client);
  for (let round = 0; round < 3; round++) {
    for (const session of mesh.caller.sessions) session.die(RESET);
    mesh.pass(3_000);
  }
  expect([respond(), client.text.endsWith("ok")]).toEqual([1, true]);
  expect(mesh.caller.sessions.length).toBeGreaterThan(4);
});

test("POSTs that are sent into an outage reach the app once, on old and on new streams", () => {
  const { mesh, client, send, respond } = httpMesh();
  const endOutage = beginOutage(mesh);
  const clients = [send(POST, client), send(POST)];
  mesh.pass(600_000);
  endOutage();
  mesh.pass(9_000);
  expect([respond(), ...clients.map(({ text }) => text.slice(-2))]).toEqual([2, "ok", "ok"]);
});

test("a response that the app ends with a close during an outage arrives whole", () => {
  const { mesh, send, respond, apps } = httpMesh();
  const client = send(POST);
  const endOutage = beginOutage(mesh);
  respond("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nlast words");
  for (const app of apps) app.end();
  mesh.pass(120_000);
  endOutage();
  mesh.pass(9_000);
  expect([client.text.includes("last words"), client.closed]).toEqual([true, undefined]);
});

test("late in an outage, requests wait for its end", () => {
  const { mesh, client, send, respond } = httpMesh();
  const endOutage = beginOutage(mesh);
  mesh.pass(10_000);
  send(POST, client);
  const late = send(POST);
  mesh.pass(300_000);
  endOutage();
  mesh.pass(12_000);
  expect([respond(), client.text.slice(-2), late.text.slice(-2)]).toEqual([2, "ok", "ok"]);
});

test.each([
  ["after 15 minutes by default", {}, 920_000],
  ["at a DestinationRule's connect timeout", { isConnectTimeoutSet: true }, 32_000],
] as const)("a request that waits for a dead host fails %s", (_, limits, ms) => {
  const { mesh, client, send } = httpMesh();
  const clusters = [cluster({ limits: { ...cluster().limits, ...limits } })];
  mesh.caller.swap({ ...mesh.caller.snapshot, clusters });
  beginOutage(mesh);
  mesh.pass(3_000);
  send(POST, client);
  mesh.pass(ms);
  expect(client.text).toStartWith("HTTP/1.1 503");
});

test("silence sends a GET to another endpoint at once, and leaves a POST with its own", () => {
  const { mesh, send } = httpMesh();
  const clients = [send(GET), send(POST)];
  const other: TextEnd[] = [];
  mesh.fabric.host("10.0.0.3").listen(8080, (stream) => other.push(new TextEnd().attach(stream)));
  mesh.caller.swap({
    ...mesh.caller.snapshot,
    clusters: [cluster({ endpoints: [0, 1] })],
    endpoints: [endpoint(0), endpoint(1, { mesh: undefined })],
  });
  beginOutage(mesh);
  mesh.pass(2_100);
  expect([...other, ...clients].map(({ text }) => text.slice(0, 3))).toEqual(["GET", "", ""]);
});

test.each([1, 2])("leaving a silent endpoint uses one of a route's %d attempts", (attempts) => {
  const { mesh, send, respond } = httpMesh();
  const failure = OK.replace("200", "500");
  const route = defaultHttpRoute(0);
  const action = { ...route.action, retry: compileRetry({ attempts, retryOn: "500" }) };
  const ports = service().ports.map((port) => ({ ...port, httpRoutes: [{ ...route, action }] }));
  mesh.caller.swap({ ...mesh.caller.snapshot, services: [service({ ports })] });
  const client = send(GET);
  respond(failure); // the first retry then waits at the same endpoint
  let elsewhere = 0;
  mesh.fabric.host("10.0.0.3").listen(8080, (stream) => {
    const app = new TextEnd().attach(stream);
    app.onText = () => {
      elsewhere++;
      app.send(failure);
    };
  });
  mesh.caller.swap({
    ...mesh.caller.snapshot,
    clusters: [cluster({ endpoints: [0, 1] })],
    endpoints: [endpoint(0), endpoint(1, { mesh: undefined })],
  });
  beginOutage(mesh);
  mesh.pass(2_500);
  expect([elsewhere, client.text.includes(" 500 ")]).toEqual([attempts - 1, attempts === 2]);
});

test("a request survives an upgrade that begins while its silent session is being replaced", () => {
  const { mesh, client, send, respond } = httpMesh();
  send(POST, client);
  beginOutage(mesh)();
  mesh.clock.until(() => mesh.caller.sessions[0]?.isOpen === false);
  mesh.called.upgrade();
  mesh.pass(15_000);
  expect([respond(), client.text.slice(-2)]).toEqual([1, "ok"]);
});

test("a connection ends as soon as its rebooted peer is reachable", () => {
  const mesh = new MovingMesh({ isManaged: false });
  const { client } = mesh.connect("mesh");
  const endOutage = beginOutage(mesh);
  mesh.called.kill(100);
  endOutage();
  mesh.pass(2_100);
  expect(client.closed).toEqual(RESET);
});

test.each([
  [5_000, undefined],
  [11_000, RESET],
])("after a firewall has rejected all packets for %d ms, a connection has %j", (ms, closed) => {
  const mesh = new MovingMesh();
  const { client } = mesh.connect("mesh");
  mesh.fabric.unreachable.set("10.0.0.2", "ECONNREFUSED");
  for (const session of mesh.caller.sessions) session.handler.onClose(session, RESET);
  mesh.pass(ms);
  expect(client.closed).toEqual(closed);
  mesh.fabric.unreachable.clear();
  mesh.pass(30_000);
  expect(client.closed).toEqual(closed);
});

test("a connection whose reset only its client's agent sees outlasts a following outage", () => {
  const mesh = new MovingMesh();
  const { client, app } = mesh.connect("mesh");
  const endOutage = beginOutage(mesh);
  client.send("in flight");
  mesh.pass(10);
  mesh.caller.sessions[0]?.die(RESET);
  mesh.pass(300_000);
  endOutage();
  mesh.pass(7_000);
  expect([app.text, client.closed]).toEqual(["in flight", undefined]);
});

test.each([
  [20_000, "in flight", undefined],
  [900_000, "", RESET],
])("if the kernel ends a session after %d ms of silence, the app gets %j", (ms, text, closed) => {
  const mesh = new MovingMesh();
  const { client, app } = mesh.connect("mesh");
  const endOutage = beginOutage(mesh);
  client.send("in flight");
  mesh.pass(ms);
  mesh.caller.sessions[0]?.die({ is: "failed", code: "ETIMEDOUT" });
  mesh.pass(30_000);
  endOutage();
  mesh.pass(7_000);
  expect([app.text, client.closed]).toEqual([text, closed]);
});

test("a client's abort during an outage reaches the app when its session is replaced", () => {
  const mesh = new MovingMesh();
  const { client, app } = mesh.connect("mesh");
  const endOutage = beginOutage(mesh);
  client.stream?.reset();
  mesh.pass(60_000);
  endOutage();
  mesh.pass(7_000);
  expect([app.closed, mesh.called.lost]).toEqual([RESET, []]);
});

test("an app's connection ends 10 s after a reset, if the client's agent does not return", () => {
  const mesh = new MovingMesh();
  const { app } = mesh.connect("mesh");
  mesh.caller.sessions[0]?.reset();
  mesh.pass(10_100);
  expect([app.closed, mesh.called.lost]).toEqual([RESET, ["timeout"]]);
});

test("a revocation ends a connection that waits for a new session", () => {
  const mesh = new MovingMesh();
  const serial = "6d".repeat(10);
  mesh.fabric.faultAt = (stream) => void Object.assign(stream, { peerSerial: serial });
  const { app } = mesh.connect("mesh");
  mesh.caller.sessions[0]?.reset();
  mesh.pass(100);
  for (const { streams } of mesh.called.threads) streams.setRevoked(new Set([serial]));
  mesh.pass(100);
  expect(app.closed).toEqual(RESET);
});

test.each([
  ["caller", "before"],
  ["caller", "after"],
  ["called", "before"],
  ["called", "after"],
] as const)(
  "the %s host does not wait if it learns of its revocation %s the reset",
  (side, when) => {
    const mesh = new MovingMesh();
    const { client, app } = mesh.connect("mesh");
    const own = new Set([side === "caller" ? CLIENT_ID : SERVER_ID]);
    const revoke = () => {
      for (const { streams } of mesh[side].threads) streams.setOwnRevoked(own);
    };
    if (when === "before") revoke();
    mesh.fabric.unreachable.set("10.0.0.2", "ECONNRESET");
    for (const session of mesh.caller.sessions) {
      session.reset();
      session.handler.onClose(session, RESET);
    }
    mesh.pass(100);
    if (when === "after") revoke();
    mesh.pass(1_000);
    expect((side === "caller" ? client : app).closed).toEqual(RESET);
    expect((side === "caller" ? app : client).closed).toBeUndefined();
  },
);

test("bytes before the reply to a pause arrive, although their session is reset", () => {
  const mesh = new MovingMesh();
  const { client, app } = mesh.connect("mesh");
  const [session] = mesh.caller.sessions;
  Object.assign(session ?? {}, { write: (_: unknown, start: number, end: number) => end - start });
  client.send("in flight");
  mesh.pass(10);
  mesh.called.upgrade();
  mesh.pass(100);
  session?.reset();
  mesh.pass(3_000);
  expect([app.text, client.closed]).toEqual(["in flight", undefined]);
});

test("an upload's last bytes arrive, although they cross an early 2xx and their session is reset", () => {
  const { mesh, client, send, respond, apps } = httpMesh();
  send(POST.slice(0, -2), client);
  const [session] = mesh.caller.sessions;
  Object.assign(session ?? {}, { write: (_: unknown, start: number, end: number) => end - start });
  send(POST.slice(-2), client);
  respond();
  expect(client.text).toEndWith("ok");
  session?.die(RESET);
  mesh.pass(5_000);
  expect(apps[0]?.text).toBe("dy");
});
