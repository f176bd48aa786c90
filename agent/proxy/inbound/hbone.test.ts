// Tests HBONE from a peer that is not an agent: the allowed targets, the responses, and the bytes
// that reach the app.
import { describe, expect, test } from "bun:test";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import { STOPPING_SLOT } from "#agent/base/slots.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { CODE, FRAME } from "#agent/protocol/http2/frames/frame.ts";
import { app, responding, settle } from "#test/support/http/http-conversation.ts";
import { type Fields, Http2End } from "#test/support/http/http2-end.ts";
import {
  type FixtureOptions,
  MeshFixture,
  SERVER_ID,
  serverWith,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import { serveHbone } from "./hbone.ts";

const PEER = "spiffe://cluster.local/ns/shop/sa/cart";
const APP = "10.0.0.2:8080";
const connecting = (authority: string, more: Fields = []): Fields => [
  [":method", "CONNECT"],
  [":authority", authority],
  ["baggage", "k8s.namespace.name=shop"],
  ["forwarded", "for=10.9.9.9"],
  ...more,
];

function peerOf(mesh: MeshFixture, as = SERVER_ID, serverName = ""): Http2End {
  const end = new Http2End("client");
  const peer = { identity: PEER, serverName, alpn: "h2", as };
  const [local, remote] = mesh.server.network.accept(end, { address: "10.0.0.9", mesh: peer });
  end.attach(remote);
  mesh.server.plane.accept.tunnels(local, (mine) => serveHbone(mesh.server.plane, local, mine));
  settle(mesh);
  end.take();
  return end;
}

/** Returns the frames received for a CONNECT on stream 1. */
function connectFrames(mesh: MeshFixture, fields = connecting(APP), as = SERVER_ID): string[] {
  const peer = peerOf(mesh, as);
  peer.headers(1, fields, false);
  settle(mesh);
  return peer.take();
}
const declined = (status: number): string[] => [
  `HEADERS 1 :status=${status} END`,
  `RST 1 ${CODE.noError}`,
];
const allowing = (principal: string) => {
  const rules = [{ from: [{ principals: [principal] }], to: [], when: [] }];
  const authorization = { deny: [], allow: [{ policy: "default/p", rules }] };
  return serverWith({ protocol: "tcp" }, { authorization });
};
/**
 * Uses a TCP port. Tunnels to HTTP ports are tested in
 * agent/proxy/inbound/tests/forged-identity.test.ts.
 */
function opaqueMesh(options: FixtureOptions = {}): MeshFixture {
  const mesh = new MeshFixture(options);
  mesh.swapServer(serverWith({ protocol: "tcp" }));
  return mesh;
}

function nothingIsLeft(mesh: MeshFixture): void {
  mesh.server.plane.drain.start();
  settle(mesh, 60_000);
  expect(mesh.server.plane.openConnections).toBe(0);
}

test("a peer from another network gets no tunnels, which would reach more than the one port its gateway forwards", () => {
  const isServed = (serverName: string): boolean => {
    const mesh = opaqueMesh();
    app(mesh, () => undefined);
    const peer = peerOf(mesh, SERVER_ID, serverName);
    peer.headers(1, connecting(APP), false);
    settle(mesh);
    return peer.take().includes("HEADERS 1 :status=200");
  };
  expect(isServed("9090.other.server.default.ironmesh")).toBe(true);
  expect(isServed("9090.other.server.default.server.ironmesh")).toBe(false);
});

describe("an HBONE tunnel", () => {
  for (const splits of [false, true]) {
    test(`carries bytes in both directions, each with its own half-close${splits ? ", in pieces" : ""}`, () => {
      const mesh = opaqueMesh({ network: splits ? { splits } : {} });
      const apps = app(mesh, () => undefined);
      const peer = peerOf(mesh);
      peer.headers(1, connecting(APP), false);
      peer.data(1, "early ");
      settle(mesh);
      peer.data(1, "GET / HTTP/9");
      settle(mesh);
      expect(apps[0]?.take()).toBe("early GET / HTTP/9");
      apps[0]?.send("hello");
      apps[0]?.end();
      settle(mesh);
      const seen = peer.take();
      expect(seen[0]).toBe("HEADERS 1 :status=200");
      expect(seen.join("").replaceAll("DATA 1 ", "")).toEndWith("hello END");
      peer.data(1, "bye", true);
      settle(mesh);
      expect(apps[0]?.text).toBe("bye");
      expect(apps[0]?.closed).toEqual({ is: "ended" });
      nothingIsLeft(mesh);
    });
  }

  test.each([
    ["is reset", (peer: Http2End) => peer.word(FRAME.rstStream, 1, CODE.noError)],
    ["loses its connection", (peer: Http2End) => peer.end.stream?.reset()],
  ])("that %s after its end still gives a slow app all bytes", (_, interrupt) => {
    for (const frames of [1, 5, 15]) {
      const mesh = opaqueMesh();
      const apps = app(mesh, () => undefined);
      const peer = peerOf(mesh);
      peer.headers(1, connecting(APP), false);
      settle(mesh);
      apps[0]?.stream?.pause();
      for (let frame = 1; frame <= frames; frame++)
        peer.data(1, "x".repeat(16_000), frame === frames);
      settle(mesh);
      interrupt(peer);
      settle(mesh, 2_000);
      apps[0]?.stream?.resume();
      settle(mesh, 2_000);
      expect(apps[0]?.bytesReceived).toBe(frames * 16_000);
      nothingIsLeft(mesh);
    }
  });

  test("buffers 256 KiB ahead of its app, and a dozen stalled tunnels block no other", () => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    const peer = peerOf(mesh);
    peer.isPolite = false;
    const stuck = Array.from({ length: 12 }, (_, i) => 2 * i + 1);
    for (const id of stuck) {
      peer.headers(id, connecting(APP), false);
      settle(mesh);
      apps.at(-1)?.stream?.pause();
      for (let sent = 0; sent < 16; sent++) peer.data(id, "x".repeat(16_384));
    }
    settle(mesh);
    peer.headers(25, connecting(APP), false);
    peer.data(25, "y".repeat(16_384));
    settle(mesh);
    expect(apps.at(-1)?.bytesReceived).toBe(16_384);
    expect(peer.take().filter((line) => /^(?:RST|GOAWAY)/.test(line))).toEqual([]);
    for (const end of apps) end.stream?.resume();
    settle(mesh, 2_000);
    expect(apps.map(({ bytesReceived }) => bytesReceived)).toEqual([
      ...stuck.map(() => 262_144),
      16_384,
    ]);
    peer.data(1, "z".repeat(16_384));
    settle(mesh);
    expect(apps[0]?.bytesReceived).toBe(278_528);
    expect(peer.credit.get(1)).toBeGreaterThanOrEqual(131_072);
  });

  test("that exceeds its flow control window is reset, without affecting others", () => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    const peer = peerOf(mesh);
    peer.isPolite = false;
    for (const id of [1, 3]) {
      peer.headers(id, connecting(APP), false);
      settle(mesh);
    }
    apps[0]?.stream?.pause();
    for (let sent = 0; sent < 40; sent++) peer.data(1, "x".repeat(16_384));
    peer.data(3, "well");
    settle(mesh);
    expect(peer.take()).toContain(`RST 1 ${CODE.flowControlError}`);
    expect([apps[0]?.closed?.is, apps[1]?.text]).toEqual(["failed", "well"]);
  });

  test("shares its connection with others, and ends independently", () => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    const peer = peerOf(mesh);
    for (const id of [1, 3, 5]) {
      peer.headers(id, connecting(APP), false);
      settle(mesh);
    }
    for (const id of [1, 3, 5]) peer.data(id, `of ${id}`);
    peer.word(FRAME.rstStream, 3, CODE.cancel);
    settle(mesh);
    apps[2]?.stream?.reset();
    settle(mesh);
    expect(apps.map(({ closed }) => closed?.is)).toEqual([undefined, "failed", undefined]);
    expect(apps[0]?.text).toBe("of 1");
    expect(peer.take()).toContain(`RST 5 ${CODE.cancel}`);
    nothingIsLeft(mesh);
  });

  test("appears in metrics and logs as a TCP connection of the TLS peer's identity", () => {
    const mesh = opaqueMesh({ accessLog: "on" });
    const apps = app(mesh, () => undefined);
    const peer = peerOf(mesh);
    peer.headers(1, connecting(APP), false);
    peer.data(1, "12345", true);
    settle(mesh);
    apps[0]?.end();
    settle(mesh);
    const labels = { source_principal: PEER, connection_security_policy: "mutual_tls" };
    expect(mesh.server.count("istio_tcp_connections_opened_total", labels)).toBe(1);
    expect(mesh.server.count("istio_tcp_received_bytes_total", labels)).toBe(5);
    expect(mesh.server.records()).toMatchObject([
      {
        downstream_peer_identity: PEER,
        upstream_host: APP,
        bytes_received: 5,
        response_flags: "-",
      },
    ]);
  });

  test("applies backpressure to its sender while the app does not read", () => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    const peer = peerOf(mesh);
    peer.headers(1, connecting(APP), false);
    settle(mesh);
    apps[0]?.stream?.pause();
    let sent = 0;
    for (let may = 65_535; sent + 16_384 <= may && sent < 2_000_000; sent += 16_384) {
      peer.data(1, "y".repeat(16_384));
      settle(mesh, 20);
      may = 65_535 + (peer.credit.get(1) ?? 0);
    }
    expect(sent).toBeLessThan(600_000);
    peer.end.stream?.reset();
    settle(mesh);
    expect(apps[0]?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    nothingIsLeft(mesh);
  });

  test("that policy denies gets 401 and a recorded decision", () => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    mesh.swapServer(allowing("cluster.local/ns/shop/sa/other"));
    expect(connectFrames(mesh)).toEqual(declined(401));
    expect(apps).toEqual([]);
    expect(mesh.server.refusals).toHaveLength(1);
    mesh.swapServer(allowing("cluster.local/ns/shop/sa/cart"));
    expect(connectFrames(mesh)).toEqual(["HEADERS 1 :status=200"]);
  });

  test("is reset when a new policy denies it, or its protected port is removed or changes identity", () => {
    const identity = workload("other").identity;
    for (const changes of [
      allowing("cluster.local/ns/shop/sa/other"),
      { workloads: [] },
      serverWith({ protocol: "tcp" }, { identity }),
    ]) {
      const mesh = opaqueMesh();
      mesh.swapServer(allowing("cluster.local/ns/shop/sa/cart"));
      const apps = app(mesh, () => undefined);
      const peer = peerOf(mesh);
      peer.headers(1, connecting(APP), false);
      settle(mesh);
      peer.take();
      mesh.swapServer(changes);
      settle(mesh);
      expect(peer.take()).toEqual([`RST 1 ${CODE.cancel}`]);
      expect(apps[0]?.closed?.is).toBe("failed");
    }
  });

  test("to an app that does not listen gets 503", () => {
    expect(connectFrames(opaqueMesh())).toEqual(declined(503));
  });

  test.each([
    ["10.0.0.2:8081", 404, "not_declared"],
    ["10.0.0.3:8080", 404, "not_declared"], // The port is declared on this host, but not at that address.
    ["127.0.0.1:8080", 404, "not_declared"],
    ["server:8080", 400, "authority_invalid"],
    ["10.0.0.2", 400, "authority_invalid"],
    ["10.0.0.2:0", 400, "authority_invalid"],
    ["10.0.0.2:65536", 400, "authority_invalid"],
    ["10.0.0.02:8080", 400, "authority_invalid"],
    ["user@10.0.0.2:8080", 400, "authority_invalid"],
    ["[fd00::2]", 400, "authority_invalid"],
    ["[10.0.0.2]:8080", 400, "authority_invalid"],
  ] as const)("to %s gets %d with the reason %s", (authority, status, reason) => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    expect(connectFrames(mesh, connecting(authority))).toEqual(declined(status));
    expect(mesh.server.count("ironmesh_connections_refused_total", { reason })).toBe(1);
    expect(apps).toEqual([]);
    nothingIsLeft(mesh);
  });

  test("to a port of another identity than the certificate's gets 400", () => {
    const mesh = opaqueMesh();
    const as = workload("other").identity;
    expect(connectFrames(mesh, connecting(APP), as)).toEqual(declined(400));
    const reason = "identity_mismatch";
    expect(mesh.server.count("ironmesh_connections_refused_total", { reason })).toBe(1);
  });
});

describe("on an HBONE connection", () => {
  const refused = (fields: Fields, options: FixtureOptions = {}) => {
    const mesh = opaqueMesh(options);
    const seen = connectFrames(mesh, fields);
    const count = (reason: string) => mesh.server.count("ironmesh_http2_refused_total", { reason });
    return { seen, count };
  };

  test("a request other than plain CONNECT gets 400", () => {
    const get = [
      [":method", "GET"],
      [":scheme", "http"],
      [":path", "/"],
      [":authority", APP],
    ] as const;
    const extended = [[":method", "CONNECT"], [":protocol", "websocket"], ...get.slice(1)] as const;
    for (const fields of [get, extended]) {
      const { seen, count } = refused(fields);
      expect(seen).toEqual(declined(400));
      expect(count("no_connect")).toBe(1);
    }
  });

  test("a malformed CONNECT is reset", () => {
    for (const fields of [
      [...connecting(APP), [":path", "/"]],
      connecting(APP, [["connection", "close"]]),
      connecting(APP, [["content-length", "5"]]),
    ] as Fields[])
      expect(refused(fields).seen).toEqual([`RST 1 ${CODE.protocolError}`]);
  });

  test("more than 16 KiB of fields get 431", () => {
    const { seen, count } = refused(connecting(APP, [["baggage", "x".repeat(16_200)]]));
    expect(seen).toEqual(declined(431));
    expect(count("fields_too_long")).toBe(1);
  });

  test("a drain sends GOAWAY and lets open tunnels continue", () => {
    const mesh = opaqueMesh();
    const apps = app(mesh, () => undefined);
    const peer = peerOf(mesh);
    peer.headers(1, connecting(APP), false);
    settle(mesh);
    peer.take();
    mesh.server.plane.drain.start();
    settle(mesh, 2_000);
    expect(peer.take().filter((line) => line.startsWith("GOAWAY"))).toHaveLength(2);
    peer.data(1, "still");
    settle(mesh);
    expect(apps[0]?.text).toBe("still");
    expect(apps[0]?.closed).toBeUndefined();
  });
});

describe("HBONE without SNI to a host with several identities", () => {
  const HOST = "spiffe://mesh/ns/ironmesh-system/sa/host.10.0.0.2";
  const OTHER = "spiffe://mesh/ns/default/sa/other";
  const EXPORTED = { isExported: true } as const;
  const OPENED = "HEADERS 1 :status=200";

  /** The other workload is the older one. */
  function swap(mesh: MeshFixture, server: Partial<InboundPort>, other: Partial<InboundPort>) {
    const older = serverWith({ appPort: 9090, ...other }, { name: "other", identity: OTHER });
    mesh.swapServer({ workloads: [...older.workloads, ...serverWith(server).workloads] });
    return mesh;
  }

  test.each([
    ["the oldest identity without exports", {}, {}, OTHER],
    ["the only exported identity", EXPORTED, {}, SERVER_ID],
    ["the host for several exported identities", EXPORTED, EXPORTED, HOST],
  ])("presents %s", (_, server, other, identity) => {
    expect(swap(opaqueMesh(), server, other).server.plane.view?.defaultIdentity).toBe(identity);
  });

  test("reaches only exported ports under the host's identity", () => {
    const connect = (server: Partial<InboundPort>) =>
      connectFrames(swap(opaqueMesh(), server, EXPORTED), connecting(APP), HOST);
    expect(connect(EXPORTED)).toEqual([OPENED]);
    expect(connect({})).toEqual(declined(400));
  });

  test("reaches a second exported identity on an older connection, unless SNI named the first", () => {
    const mesh = swap(opaqueMesh(), {}, EXPORTED);
    const peers = ["", "9090.server.other.default.ironmesh"].map((sni) => peerOf(mesh, OTHER, sni));
    swap(mesh, EXPORTED, EXPORTED);
    for (const peer of peers) peer.headers(1, connecting(APP), false);
    settle(mesh);
    expect(peers.map((peer) => peer.take())).toEqual([[OPENED], declined(400)]);
  });

  test("reconnects when another identity replaces the one that it verified", () => {
    const mesh = swap(opaqueMesh(), {}, EXPORTED);
    const peer = peerOf(mesh, OTHER);
    peer.headers(1, connecting(APP), false);
    swap(mesh, EXPORTED, {});
    settle(mesh);
    const frames = peer.take();
    expect(frames).toContain("HEADERS 1 :status=400 END");
    expect(frames.join()).toContain("GOAWAY");
  });
});

test("a tunnel does not bypass the TLS that the agent terminates for a port", () => {
  const mesh = new MeshFixture();
  mesh.swapServer(serverWith({ endsTls: {} as TlsSettings }));
  expect(connectFrames(mesh)).toEqual(declined(401));
});

test("an exported port detects HTTP, and announces the close during the shutdown delay", () => {
  const mesh = new MeshFixture();
  mesh.swapServer(serverWith({ protocol: "auto", isExported: true }));
  app(
    mesh,
    responding(() => "HTTP/1.1 204 No Content\r\n\r\n"),
  );
  const peer = peerOf(mesh);
  peer.headers(1, connecting(APP), false);
  const request = (): string => {
    peer.data(1, "GET / HTTP/1.1\r\nhost: server\r\n\r\n");
    settle(mesh);
    return peer.take().join();
  };
  expect(request()).not.toContain("connection: close");
  mesh.server.slots.write(STOPPING_SLOT, 1);
  expect(request()).toContain("connection: close");
});

test("a connection that arrives during an upgrade gets its first tunnel before the GOAWAY", () => {
  const mesh = new MeshFixture();
  mesh.server.plane.drain.handOver(60_000);
  const frames = connectFrames(mesh);
  expect(frames).toContain("HEADERS 1 :status=200");
  expect(frames.join()).toContain("GOAWAY");
});

test("a tunnel does not reach a gateway's listener, which would trust its PROXY header", () => {
  const mesh = new MeshFixture();
  mesh.swapServer(serverWith({ protocol: "tcp" }, { selector: { is: "agent" } }));
  const accepted = app(mesh, () => undefined);
  expect(connectFrames(mesh)).toEqual(declined(404));
  expect(accepted).toHaveLength(0);
});

test("a tunnel to a dead app counts as opened, because an edge subtracts it from those", () => {
  const mesh = opaqueMesh();
  expect(connectFrames(mesh)).toEqual(declined(503));
  expect(mesh.server.count("istio_tcp_connections_opened_total")).toBe(1);
});
