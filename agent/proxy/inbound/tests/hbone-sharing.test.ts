// Tests that the tunnels of an HBONE connection cannot end each other, in either direction.
import { describe, expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { CODE, FLAG, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { serveHbone } from "#agent/proxy/inbound/hbone.ts";
import { ALPN_HBONE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { app, dial, GET, settle } from "#test/support/http/http-conversation.ts";
import { type Fields, GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import {
  CLIENT_ID,
  endpoint,
  type FixtureOptions,
  MeshFixture,
  SERVER_ID,
  serverWith,
  service,
} from "#test/support/mesh/mesh-fixture.ts";

const APP = "10.0.0.2:8080";
const CONNECT: Fields = [
  [":method", "CONNECT"],
  [":authority", APP],
];
const OPENED: Fields = [[":status", "200"]];
const streamIds = (first: number, count: number): number[] =>
  Array.from({ length: count }, (_, index) => first + 2 * index);

describe("an incoming HBONE connection", () => {
  /** Stream 1 is the tunnel that must survive. */
  function connected(options: FixtureOptions = {}) {
    const mesh = new MeshFixture(options);
    mesh.swapServer(serverWith({ protocol: "tcp" }));
    const apps = app(mesh, () => undefined);
    const peer = new Http2End("client");
    const identities = { identity: CLIENT_ID, serverName: "", alpn: ALPN_HBONE, as: SERVER_ID };
    const [local, remote] = mesh.server.network.accept(peer, {
      address: "10.0.0.9",
      mesh: identities,
    });
    peer.attach(remote);
    mesh.server.plane.accept.tunnels(local, () => serveHbone(mesh.server.plane, local, identities));
    const open = (ids: readonly number[]): void => {
      for (const id of ids) peer.headers(id, CONNECT, false);
      settle(mesh, 20);
    };
    const cancel = (id: number): void => {
      peer.headers(id, CONNECT, false);
      peer.word(FRAME.rstStream, id, CODE.cancel);
    };
    const survives = (): boolean => {
      peer.data(1, "alive");
      settle(mesh);
      return apps[0]?.take() === "alive";
    };
    open([1]);
    return { mesh, apps, peer, open, cancel, survives };
  }

  test("serves a CONNECT that follows the acknowledgement of GOAWAY's PING", () => {
    const { mesh, peer, open } = connected();
    const acknowledge = () => peer.frame(FRAME.ping, FLAG.ack, 0, new Uint8Array(8));
    peer.isPolite = false;
    mesh.server.plane.drain.start();
    settle(mesh);
    peer.take();
    acknowledge();
    open([3]);
    acknowledge();
    settle(mesh);
    expect(peer.take()).toEqual(["HEADERS 3 :status=200", "GOAWAY 3 0"]);
  });

  test("does not count resets of open tunnels towards its limit", () => {
    const { peer, open, cancel, survives } = connected();
    for (let first = 3; first < 2_400; first += 480) {
      open(streamIds(first, 240));
      for (const id of streamIds(first, 240)) peer.word(FRAME.rstStream, id, CODE.cancel);
    }
    streamIds(2_403, 9_990).forEach(cancel);
    expect(survives()).toBe(true);
  });

  test("dials nothing for tunnels that are reset at once, and closes at a flood of them", () => {
    const { mesh, apps, cancel, survives } = connected();
    streamIds(3, 3_000).forEach(cancel);
    expect(survives()).toBe(true);
    streamIds(6_003, 9_000).forEach(cancel);
    expect(survives()).toBe(false);
    expect(mesh.server.count("ironmesh_http2_refused_total", { reason: "rapid_reset" })).toBe(1);
    expect(apps.length).toBeLessThan(50); // a read may end between the two frames
  });

  test("refuses tunnels above the agent's connection limit with 503", () => {
    const { mesh, peer, open, survives } = connected({ config: { connectionsMax: 8 } });
    expect(survives()).toBe(true);
    open(streamIds(3, 6));
    for (const id of streamIds(3, 6)) peer.data(id, "in use");
    for (let first = 15; first < 2_400; first += 400) open(streamIds(first, 200));
    expect(peer.take()).toContain("HEADERS 2413 :status=503 END");
    expect(mesh.server.count("ironmesh_http2_refused_total", { reason: "connections_max" })).toBe(
      1_200,
    );
    expect(survives()).toBe(true);
  });

  test("accepts one window of content that crosses the reset of a tunnel, and no flood", () => {
    const { mesh, apps, peer, open, survives } = connected();
    open([3]);
    apps[1]?.stream?.reset();
    settle(mesh);
    for (const isWithinWindow of [true, false]) {
      for (let frame = 0; frame < 13_000; frame++) peer.data(3, "x".repeat(20));
      expect(survives()).toBe(isWithinWindow);
    }
  });
});

describe("an outgoing HBONE connection", () => {
  function meshOf(protocol: "tcp" | "http" = "tcp") {
    const mesh = new MeshFixture();
    const ports = service().ports.map((port) => ({ ...port, protocol }));
    const tunnel = { port: 15008, serverName: "", identity: SERVER_ID, tunnelTo: APP };
    mesh.swapClient({ services: [service({ ports })], endpoints: [endpoint(0, { mesh: tunnel })] });
    mesh.swapServer(serverWith({ protocol }));
    return mesh;
  }

  function connected(protocol?: "http") {
    const mesh = meshOf(protocol);
    const peers: Http2End[] = [];
    mesh.server.network.listenMesh(15008, {
      alpns: [ALPN_HBONE],
      accept: (stream) => void peers.push(new Http2End("server").attach(stream)),
      identityOf: () => SERVER_ID,
    });
    const open = (id?: number) => {
      const client = dial(mesh);
      client.send(GET);
      settle(mesh, 20);
      if (id !== undefined) peers[0]?.headers(id, OPENED, false);
      settle(mesh, 20);
      return client;
    };
    return { mesh, peers, open, first: open(1) };
  }

  test("resets a cancelled CONNECT only after its response, or after 30 s", () => {
    const { mesh, peers, open } = connected();
    const clients = [open(), open()];
    peers[0]?.take();
    for (const client of clients) client.stream?.reset();
    settle(mesh, 12_000);
    expect(peers[0]?.take()).toEqual([]);
    peers[0]?.headers(3, OPENED, false);
    settle(mesh);
    expect(peers[0]?.take()).toEqual([`RST 3 ${CODE.cancel}`]);
    settle(mesh, 30_000);
    expect(peers[0]?.take()).toEqual([`RST 5 ${CODE.cancel}`]);
  });

  test("gets no new tunnels after 500 resets, and closes with its last tunnel", () => {
    const { mesh, peers, open, first } = connected();
    for (const id of streamIds(3, 500)) open(id).stream?.reset();
    settle(mesh);
    expect(peers).toHaveLength(1);
    open();
    expect(peers.map(({ isClosed }) => isClosed)).toEqual([false, false]);
    first.stream?.reset();
    settle(mesh);
    expect(peers.map(({ isClosed }) => isClosed)).toEqual([true, false]);
  });

  test("gets no new tunnels after the peer has reported STREAM_CLOSED", () => {
    const { mesh, peers, open, first } = connected();
    open(3);
    for (const code of [CODE.cancel, CODE.streamClosed]) peers[0]?.word(FRAME.rstStream, 3, code);
    settle(mesh);
    open();
    expect([peers.length, first.closed]).toEqual([2, undefined]);
  });

  test("acknowledges a PING while its only client is frozen", () => {
    const { mesh, peers, first } = connected("http");
    first.stream?.reset();
    const client = new Http2End("client");
    client.isPolite = false;
    client.attach(dial(mesh).stream as Stream).headers(1, GET_FIELDS);
    settle(mesh);
    peers[0]?.headers(3, OPENED, false);
    settle(mesh, 2_000);
    expect(peers[0]?.take().join()).toContain("DATA 3 GET");
    peers[0]?.frame(FRAME.ping, 0, 0, new Uint8Array(8));
    settle(mesh);
    expect(peers[0]?.take()).toEqual(["PONG"]);
  });

  test("keeps 600 idle tunnels beyond the idle timeouts and the end of both certificates", () => {
    const mesh = meshOf();
    for (const identity of [CLIENT_ID, SERVER_ID])
      mesh.fabric.notAfterMs.set(identity, mesh.clock.wallMs() + 400_000);
    app(mesh, (end) => end.take());
    const clients = Array.from({ length: 600 }, () => dial(mesh));
    settle(mesh);
    mesh.client.tunnels.renewed(new Set([CLIENT_ID]));
    settle(mesh, 3 * 3_600_000);
    for (const client of clients) client.send("alive");
    settle(mesh);
    expect(new Set(clients.map(({ text }) => text))).toEqual(new Set(["alive"]));
  });
});
