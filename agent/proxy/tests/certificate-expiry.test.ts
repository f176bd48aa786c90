// Tests that nothing begins on a connection whose peer's certificate has ended, and that a renewed
// certificate replaces the connection without a failed request (ADR 100).
import { describe, expect, test } from "bun:test";
import type { StreamHandler } from "#agent/base/net/net.ts";
import { ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import {
  CLIENT_ID,
  endpoint,
  MeshFixture,
  SERVER_ID,
  SERVER_NAME,
} from "#test/support/mesh/mesh-fixture.ts";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";

const POST = "POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 0\r\n\r\n";
const LIFETIME_MS = 400_000;
const SIDES = [
  ["client", CLIENT_ID],
  ["server", SERVER_ID],
] as const;

const issue = ({ fabric, clock }: MeshFixture, identity: string): void =>
  void fabric.notAfterMs.set(identity, clock.wallMs() + LIFETIME_MS);

function served(): { mesh: MeshFixture; requests: () => number } {
  const mesh = new MeshFixture({ sharesConnections: true });
  let requests = 0;
  app(
    mesh,
    responding(() => {
      requests++;
      return ok();
    }),
  );
  return { mesh, requests: () => requests };
}

describe.each(["streams", "HBONE"])("HTTP by %s", (way) => {
  function connected(identity: string) {
    const { mesh, requests } = served();
    const hbone = { port: 15008, serverName: "", identity: SERVER_ID, tunnelTo: "10.0.0.2:8080" };
    if (way === "HBONE") mesh.swapClient({ endpoints: [endpoint(0, { mesh: hbone })] });
    issue(mesh, identity);
    const client = dial(mesh);
    const post = (): string => {
      client.send(POST);
      settle(mesh, 1_000);
      return client.take().slice(9, 12);
    };
    expect(post()).toBe("200");
    return { mesh, post, requests };
  }

  test.each(SIDES)("no request reaches the app after the %s's certificate ended", (_, identity) => {
    const { mesh, post, requests } = connected(identity);
    settle(mesh, LIFETIME_MS);
    expect([post(), requests()]).toEqual(["503", 1]);
  });

  test("no request fails if the server's certificate was renewed", () => {
    const { mesh, post } = connected(SERVER_ID);
    settle(mesh, LIFETIME_MS / 2);
    issue(mesh, SERVER_ID);
    settle(mesh, LIFETIME_MS / 2 - 70_000);
    expect(new Set(Array.from({ length: 80 }, post))).toEqual(new Set(["200"]));
  });
});

describe("a client that keeps its own connection", () => {
  function arrive(mesh: MeshFixture, handler: StreamHandler) {
    issue(mesh, CLIENT_ID);
    const peer = { identity: CLIENT_ID, serverName: SERVER_NAME, alpn: ALPN_OPAQUE };
    const [own, other] = mesh.server.network.accept(handler, { address: "10.0.0.1", mesh: peer });
    own.peerExpiry = mesh.fabric.expiryOf(CLIENT_ID);
    mesh.server.plane.accept.mesh(own);
    return other;
  }

  test("is closed before the end while idle, and after its response while busy", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, () => undefined);
    const [idle, busy] = [new TextEnd(), new TextEnd()];
    for (const one of [idle, busy]) one.attach(arrive(mesh, one));
    busy.send(POST);
    settle(mesh, LIFETIME_MS - 70_000);
    expect(idle.hasEnded).toBe(false);
    settle(mesh, 60_000);
    expect(idle.hasEnded).toBe(true);
    settle(mesh, 60_000);
    apps[0]?.send(ok());
    settle(mesh);
    expect(busy.text).toMatch(/^HTTP\/1.1 200 .*connection: close/s);
  });

  test("gets 503 for a request that it pipelined behind a long response", () => {
    const mesh = new MeshFixture();
    const apps = app(mesh, (end) => (end.take() ? ok().slice(0, -1) : undefined));
    const client = new TextEnd();
    client.attach(arrive(mesh, client)).send(POST + POST);
    settle(mesh, LIFETIME_MS);
    apps[0]?.send("!");
    settle(mesh);
    expect(client.text).toMatch(/hell!HTTP\/1.1 503 .*has expired/s);
  });

  test("gets GOAWAY with HTTP/2, and no stream is served if it ignores that", () => {
    const { mesh, requests } = served();
    const client = new Http2End("client");
    const stream = arrive(mesh, client);
    client.attach(stream);
    client.headers(1, GET_FIELDS, true);
    settle(mesh);
    stream.pause();
    settle(mesh, LIFETIME_MS);
    for (const id of [3, 5]) client.headers(id, GET_FIELDS, true);
    settle(mesh);
    stream.resume();
    settle(mesh);
    expect(client.take().join()).toContain("GOAWAY");
    expect(requests()).toBe(1);
  });
});

describe("UDP", () => {
  function sendAcrossExpiry(identity: string, isRenewed: boolean): string[] {
    const mesh = new UdpMesh();
    issue(mesh, identity);
    for (let second = 0; second < 420; second += 10) {
      if (isRenewed && second === 200) issue(mesh, identity);
      mesh.send(`${second}`);
      mesh.settle(10_000);
    }
    return mesh.texts();
  }

  test.each(SIDES)("no datagram reaches the app after the %s's certificate ended", (_, identity) =>
    expect(sendAcrossExpiry(identity, false).at(-1)).toBe("390"),
  );

  test("no datagram is lost if the server's certificate was renewed", () =>
    expect(sendAcrossExpiry(SERVER_ID, true)).toHaveLength(42));
});
