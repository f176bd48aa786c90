// Tests that one caller cannot starve others when the agent is at its connection limit.
import { describe, expect, test } from "bun:test";
import { SharedSlots } from "#agent/base/slots.ts";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { serveHbone } from "#agent/proxy/inbound/hbone.ts";
import { ALPN_HTTP } from "#agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import {
  app,
  GET,
  ok,
  responding,
  sendRequest,
  settle,
} from "#test/support/http/http-conversation.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  CLIENT_ID,
  Host,
  MeshFixture,
  SERVER_ID,
  SERVER_NAME,
  serverWith,
  serverWorkload,
  service,
  snapshot,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";

const LIMIT = 30;
const MANY = 40;
const HTTP = { address: VIP, port: 80 };
const TCP = { address: VIP, port: 81 };
const APP = { address: "10.0.0.2", port: 8080 };

type Dial = (mesh: MeshFixture) => TextEnd;

/**
 * Creates two workloads on the client's host. The service has an HTTP port and a TCP port, which
 * both reach the same app.
 */
function meshOf(protocol: Protocol = "http", userOf = (): number | undefined => 0): MeshFixture {
  const mesh = new MeshFixture({ config: { connectionsMax: LIMIT }, userOf });
  const [port] = service().ports;
  if (port === undefined) throw new Error("the fixture's service has no port");
  const ports = [port, { ...port, port: 81, name: "tcp", protocol: "tcp" as const }];
  mesh.swapClient({
    workloads: [workload("client"), workload("greedy", { outboundPort: 14482 })],
    services: [service({ ports })],
  });
  const inbound = serverWorkload().ports.map((one) => ({ ...one, protocol }));
  mesh.swapServer({ workloads: [serverWorkload({ ports: inbound })] });
  return mesh;
}

const fromWorkload =
  (at: number | "none", to = HTTP): Dial =>
  (mesh) => {
    const end = new TextEnd();
    return end.attach(mesh.client.dialOut(to, end, at));
  };
const fromHost =
  (address: string, identity = CLIENT_ID): Dial =>
  (mesh) => {
    const end = new TextEnd();
    const peer = { identity, serverName: SERVER_NAME, alpn: ALPN_HTTP };
    return end.attach(mesh.server.arrive(end, { address, mesh: peer }));
  };
const fromOutside =
  (address: string): Dial =>
  (mesh) => {
    const end = new TextEnd();
    return end.attach(mesh.server.arrive(end, { address, to: APP }));
  };

function many(mesh: MeshFixture, dial: Dial, count = MANY): TextEnd[] {
  const ends = Array.from({ length: count }, () => dial(mesh));
  settle(mesh);
  return ends;
}
const isOpen = ({ closed }: TextEnd): boolean => closed === undefined;

function request(mesh: MeshFixture, dial: Dial): string {
  const end = dial(mesh);
  settle(mesh);
  end.send(GET);
  settle(mesh);
  return end.text;
}

const KINDS: readonly [string, greedy: Dial, others: readonly Dial[]][] = [
  ["a workload", fromWorkload(1), [fromWorkload(0), fromWorkload("none")]],
  ["programs outside any workload", fromWorkload("none"), [fromWorkload(0), fromWorkload(1)]],
  [
    "another host",
    fromHost("10.0.0.7"),
    [fromHost("10.0.0.8"), fromOutside("10.0.0.9"), fromHost("10.0.0.1", "spiffe://mesh/x")],
  ],
  [
    "an external client",
    fromOutside("10.0.0.7"),
    [fromOutside("10.0.0.8"), fromHost("10.0.0.9"), fromOutside("fd00::1")],
  ],
  [
    "an external client with many addresses in one IPv6 network",
    (mesh) => fromOutside(`fd00::${(++nextAddress).toString(16)}`)(mesh),
    [fromOutside("fd00:0:0:1::1"), fromHost("10.0.0.9")],
  ],
];
let nextAddress = 1;

test("connections from a trusted proxy count per forwarded client, so one client blocks no other", () => {
  const isServed = (trustedProxies: number | undefined): boolean => {
    const mesh = meshOf();
    mesh.swapServer(serverWith({ trustedProxies }));
    app(mesh, (end) => (end.text.includes("/wait") ? undefined : ok()));
    const send = (client: string, path: string): TextEnd => {
      const end = fromOutside("10.0.0.9")(mesh);
      settle(mesh);
      end.send(`GET ${path} HTTP/1.1\r\nhost: a\r\nx-forwarded-for: ${client}\r\n\r\n`);
      settle(mesh);
      return end;
    };
    for (let i = 0; i < MANY; i++) {
      const { hasEnded, stream } = send("192.0.2.1", "/wait");
      if (hasEnded) stream?.close();
    }
    return send("192.0.2.2", "/").text === ok();
  };
  expect([isServed(1), isServed(undefined)]).toEqual([true, false]);
});

describe("silent connections beyond the limit", () => {
  for (const [name, greedy, others] of KINDS) {
    test(`of ${name} block no other caller`, () => {
      const mesh = meshOf();
      app(
        mesh,
        responding(() => ok()),
      );
      const before = others.map((dial) => ({ dial, end: dial(mesh) }));
      settle(mesh);
      for (const { end } of before) end.send(GET);
      settle(mesh);
      many(mesh, greedy);
      for (const dial of others) expect(request(mesh, dial)).toBe(ok());
      for (const { end } of before) {
        expect(end.take()).toBe(ok());
        end.send(GET); // The connection was kept alive, and idle meanwhile.
      }
      settle(mesh);
      for (const { end } of before) expect(end.text).toBe(ok());
    });
  }

  test.each([
    ["HTTP", HTTP],
    ["TCP", TCP],
  ])("spare one whose first %s bytes have arrived and are still unread", (_, to) => {
    const mesh = meshOf();
    app(
      mesh,
      responding(() => ok()),
    );
    const dial = fromWorkload(1, to);
    const [oldest, second] = many(mesh, dial, LIMIT);
    oldest?.send(GET);
    const newest = dial(mesh); // admitted before that event runs
    settle(mesh);
    expect([oldest?.text, second && isOpen(second), isOpen(newest)]).toEqual([ok(), false, true]);
  });

  test("are counted, and logged with the caller's name", () => {
    const mesh = meshOf();
    many(mesh, fromHost("10.0.0.7"));
    const dropped = { reason: "silent" };
    expect(mesh.server.count("ironmesh_connections_dropped_total", dropped)).toBe(MANY - LIMIT);
    expect(mesh.server.warnings).toEqual([
      {
        text: `connection limit reached: dropping the oldest silent connections of host 10.0.0.7 (${CLIENT_ID})`,
        caller: `host 10.0.0.7 (${CLIENT_ID})`,
        connections: LIMIT + 1,
        limit: LIMIT,
        hint: expect.any(String),
      },
    ]);
  });
});

test("silent HBONE tunnels block no other caller", () => {
  for (const protocol of ["http", "tcp"] as const) {
    const mesh = meshOf(protocol);
    app(
      mesh,
      responding(() => ok()),
    );
    const end = new Http2End("client");
    const peer = { identity: CLIENT_ID, serverName: "", alpn: "h2", as: SERVER_ID };
    const [local, remote] = mesh.server.network.accept(end, { address: "10.0.0.7", mesh: peer });
    end.attach(remote);
    mesh.server.plane.accept.tunnels(local, (one) => serveHbone(mesh.server.plane, local, one));
    for (let i = 0; i < MANY; i++) {
      const fields = [
        [":method", "CONNECT"],
        [":authority", "10.0.0.2:8080"],
      ] as const;
      end.headers(2 * i + 1, fields, false);
      settle(mesh);
    }
    expect(mesh.server.slots.read(0)).toBe(LIMIT);
    for (let i = 0; i < 10; i++) expect(request(mesh, fromOutside("10.0.0.9"))).toBe(ok());
  }
});

describe("the connection limit never drops", () => {
  test("a request that waits for its response, an event stream, or an upload in progress", () => {
    const mesh = meshOf();
    const apps = app(mesh, () => undefined);
    const long = fromWorkload(0)(mesh);
    long.send(GET);
    settle(mesh);
    const events = fromWorkload(0)(mesh);
    events.send(GET);
    settle(mesh);
    const upload = fromWorkload(0)(mesh);
    upload.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\n12");
    settle(mesh);
    apps[1]?.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\na\n\r\n");
    many(mesh, fromWorkload(0));
    many(mesh, fromWorkload(1));
    upload.send("34");
    settle(mesh);
    apps[0]?.send(ok("late"));
    apps[1]?.send("2\r\nb\n\r\n");
    apps[2]?.send(ok("taken"));
    settle(mesh);
    expect(long.text).toEndWith("late");
    expect(events.text).toEndWith("2\r\na\n\r\n2\r\nb\n\r\n");
    expect(upload.text).toEndWith("taken");
  });

  test("a pooled database connection, whichever side sent first", () => {
    const mesh = meshOf("tcp");
    mesh.server.network.listen(8080, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => end.send(`you said ${end.take()}`);
      if (greets) end.send("welcome ");
    });
    let greets = true;
    const greeted = fromWorkload(0, TCP)(mesh);
    settle(mesh);
    greets = false;
    const clientFirst = fromWorkload(0, TCP)(mesh);
    clientFirst.send("hello ");
    settle(mesh);
    const silent = many(mesh, fromWorkload(0, TCP));
    many(mesh, fromWorkload(1, TCP));
    greeted.send("one");
    clientFirst.send("two");
    settle(mesh);
    expect([greeted.text, clientFirst.text]).toEqual([
      "welcome you said one",
      "you said hello you said two",
    ]);
    expect(silent.filter(isOpen).length).toBeLessThan(LIMIT);
  });
});

test("a connection with an incomplete request head counts as silent", () => {
  const mesh = meshOf();
  app(
    mesh,
    responding(() => ok()),
  );
  for (const end of many(mesh, fromWorkload(1))) end.send("GET / HTTP/1.1\r\nhost: a\r\n");
  settle(mesh);
  expect(request(mesh, fromWorkload(0))).toBe(ok());
});

test("a caller with only active connections is rejected at the limit, while others may exceed it", () => {
  const mesh = meshOf();
  app(
    mesh,
    responding(() => ok()),
  );
  for (let i = 0; i < LIMIT; i++) expect(request(mesh, fromWorkload(1))).toBe(ok());
  expect(isOpen(fromWorkload(1)(mesh))).toBe(true); // The reset arrives a moment later.
  const [refused] = many(mesh, fromWorkload(1), 1);
  expect(refused?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
  expect(request(mesh, fromWorkload(0))).toBe(ok());
  expect(
    mesh.client.count("ironmesh_connections_refused_total", { reason: "connection_limit" }),
  ).toBe(2);
  expect(mesh.client.warnings).toMatchObject([
    {
      text: "connection limit reached: refusing new connections of workload default/greedy",
      caller: "workload default/greedy",
    },
  ]);
});

test("a user outside any workload that uses every connection blocks no other user", () => {
  let user: number | undefined = 1_000;
  const mesh = meshOf("http", () => user);
  app(
    mesh,
    responding(() => ok()),
  );
  const dial = fromWorkload("none");
  for (let i = 0; i < LIMIT; i++) expect(request(mesh, dial)).toBe(ok());
  expect(request(mesh, dial)).toBe("");
  for (const other of [1_001, undefined]) {
    user = other;
    expect(request(mesh, dial)).toBe(ok());
  }
  expect(mesh.client.warnings).toMatchObject([
    { caller: "programs outside any workload (uid 1000)" },
  ]);
});

test("silent connections on one thread are evicted for clients on another", () => {
  const mesh = new MeshFixture();
  app(
    mesh,
    responding(() => ok()),
  );
  const slots = new SharedSlots(new ArrayBuffer(4096));
  const threads: Host[] = [];
  for (const seed of [1, 2]) {
    const options = {
      seed,
      slots,
      config: { connectionsMax: LIMIT },
      shedElsewhere: () => {
        for (const one of threads) mesh.clock.after(1, () => one.plane.shed());
      },
    };
    threads.push(new Host(mesh.fabric, "10.0.0.1", options, mesh.bugs));
  }
  const workloads = [workload("client"), workload("greedy", { outboundPort: 14482 })];
  for (const { plane } of threads) plane.swap(snapshot("10.0.0.1", { workloads }));
  const [first, second] = threads;
  const dial = (host: Host | undefined, at: number): TextEnd => {
    const end = new TextEnd();
    if (host !== undefined) end.attach(host.dialOut(HTTP, end, at));
    return end;
  };
  const greedy = Array.from({ length: LIMIT }, () => dial(first, 1));
  for (let i = 0; i < 10; i++) {
    const end = dial(second, 0);
    end.send(GET);
    settle(mesh);
    expect(end.text).toBe(ok());
  }
  expect(greedy.filter(isOpen)).toHaveLength(LIMIT - 10);
  expect(slots.read(0)).toBe(LIMIT);
});

test("every count is zero again once all connections have ended", () => {
  const mesh = meshOf("auto");
  app(
    mesh,
    responding(() => ok()),
  );
  const dials = [fromWorkload(0), fromWorkload(1, TCP), fromWorkload("none")];
  for (const dial of dials) for (const end of many(mesh, dial)) if (isOpen(end)) end.send(GET);
  for (const dial of [fromHost("10.0.0.7"), fromOutside("10.0.0.8")]) many(mesh, dial);
  sendRequest(mesh);
  for (const { plane } of [mesh.client, mesh.server]) plane.drain.start();
  settle(mesh, 60_000);
  const { first, count } = mesh.client.plane.config.callerSlots;
  for (const { slots } of [mesh.client, mesh.server]) {
    expect(slots.read(0)).toBe(0);
    for (let at = first; at < first + count; at += 2) expect(slots.read(at)).toBe(0);
  }
});

test("clients behind one PROXY protocol load balancer have separate shares", () => {
  const world = new GatewayMesh(
    `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { servers: [{ port: { number: 80, name: http, protocol: HTTP }, hosts: ["*"] }] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ["*"], gateways: [public], http: [{ directResponse: { status: 204 } }] }
`,
    [],
    { connectionsMax: LIMIT },
  );
  const agent = '"process":{"agent":true}';
  const text = JSON.stringify(world.resources).replace(agent, `${agent},"proxyProtocol":true`);
  world.use(JSON.parse(text));
  const statusFor = (address: string): string | undefined => {
    const client = world.dial(80, "10.0.0.9");
    client?.send(`PROXY TCP4 ${address} 10.0.0.1 4321 80\r\n${GET}`);
    settle(world.mesh);
    return client?.text.slice(9, 12);
  };
  const greedy = Array.from({ length: MANY }, () => statusFor("203.0.113.1"));
  expect(greedy.filter((status) => status === "204")).toHaveLength(LIMIT);
  expect(statusFor("203.0.113.2")).toBe("204");
});
