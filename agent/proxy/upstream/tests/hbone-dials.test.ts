// Tests outbound HBONE. An endpoint that is marked for it is dialled through a tunnel, here to the
// other agent's inbound HBONE.
import { describe, expect, test } from "bun:test";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { CODE, FRAME, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { ALPN_HBONE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, GET, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { type Fields, Http2End } from "#test/support/http/http2-end.ts";
import {
  CLIENT_ID,
  endpoint,
  MeshFixture,
  SERVER_ID,
  serverWith,
  service,
} from "#test/support/mesh/mesh-fixture.ts";

const TO = "10.0.0.2:8080";

function meshOf(protocol: Protocol, identity = SERVER_ID): MeshFixture {
  const mesh = new MeshFixture({ accessLog: "on" });
  const ports = service().ports.map((port) => ({ ...port, protocol }));
  const tunnel = { port: 15008, serverName: "", identity, tunnelTo: TO };
  mesh.swapClient({ services: [service({ ports })], endpoints: [endpoint(0, { mesh: tunnel })] });
  mesh.swapServer(serverWith({ protocol }));
  return mesh;
}

/** Replaces the destination agent with a scripted HTTP/2 peer. */
function ztunnel(mesh: MeshFixture): Http2End[] {
  const ends: Http2End[] = [];
  mesh.server.network.listenMesh(15008, {
    alpns: [ALPN_HBONE],
    accept: (stream) => {
      const end = new Http2End("server");
      end.attach(stream);
      ends.push(end);
    },
    identityOf: (serverName) => (serverName === "" ? SERVER_ID : undefined),
  });
  return ends;
}

function send(mesh: MeshFixture, text: string = GET) {
  const client = dial(mesh);
  client.send(text);
  settle(mesh);
  return client;
}
const flags = (mesh: MeshFixture): unknown[] =>
  mesh.client.records().map((record) => record["response_flags"]);

describe("an HBONE peer", () => {
  test("is reached by CONNECT to the endpoint, with requests over pooled tunnels", () => {
    const mesh = meshOf("http");
    app(
      mesh,
      responding(() => ok()),
    );
    expect([send(mesh), send(mesh)].map(({ text }) => text)).toEqual([ok(), ok()]);
    const labels = { source_principal: CLIENT_ID, connection_security_policy: "mutual_tls" };
    const successful = { ...labels, response_code: "200" };
    expect(mesh.server.count("istio_requests_total", successful)).toBe(2);
    expect(mesh.client.count("istio_requests_total", successful)).toBe(2);
    expect(mesh.client.records()).toMatchObject([{ upstream_host: TO }, { upstream_host: TO }]);
  });

  test("accepts a request with the most fields that the caller's agent allows, plus the added ones", () => {
    const mesh = meshOf("http");
    app(
      mesh,
      responding(() => ok()),
    );
    const most = Array.from({ length: 99 }, (_, i) => `x-${i}: 1\r\n`).join("");
    const { text } = send(mesh, `GET / HTTP/1.1\r\nhost: server\r\n${most}\r\n`);
    expect(text).toBe(ok());
  });

  test("carries opaque bytes in both directions, each with its own half-close", () => {
    const mesh = meshOf("tcp");
    const apps = app(mesh, () => undefined);
    const client = send(mesh, "ping");
    expect(apps[0]?.text).toBe("ping");
    client.end();
    settle(mesh);
    apps[0]?.send("x".repeat(300_000));
    apps[0]?.end();
    settle(mesh, 5_000);
    expect([client.bytesReceived, client.closed]).toEqual([300_000, { is: "ended" }]);
    settle(mesh, 70_000);
    expect(mesh.client.plane.openConnections + mesh.server.plane.openConnections).toBe(0);
  });

  test("gives 403 if its policy denies the tunnel, and 503 if no app listens", () => {
    const rules = [{ from: [{ principals: ["*/sa/nobody"] }], to: [], when: [] }];
    const authorization = { deny: [], allow: [{ policy: "default/p", rules }] };
    const denied = meshOf("http");
    denied.swapServer(serverWith({ protocol: "tcp" }, { authorization })); // Like ztunnel, which does not parse HTTP.
    const alone = meshOf("http");
    alone.swapServer(serverWith({ protocol: "tcp" }));
    expect(send(denied).text).toStartWith("HTTP/1.1 403 ");
    expect(send(alone).text).toStartWith("HTTP/1.1 503 ");
    for (const mesh of [denied, alone]) settle(mesh, 1_000);
    expect([flags(denied), flags(alone)]).toEqual([["-"], ["UF,URX"]]);
    const code = { code: "tunnel_denied" };
    expect(denied.client.count("ironmesh_upstream_connect_failures_total", code)).toBe(3);
  });

  test("must present the identity of its endpoint", () => {
    const mesh = meshOf("tcp", "spiffe://mesh/ns/default/sa/another");
    const apps = app(mesh, () => undefined);
    const client = send(mesh, "secret");
    settle(mesh, 1_000);
    expect([apps, client.closed !== undefined, flags(mesh)]).toEqual([[], true, ["UF"]]);
  });

  test("receives only the authority, without scheme or path, and no client data before its 200", () => {
    const mesh = meshOf("tcp");
    const peers = ztunnel(mesh);
    const client = send(mesh, "hello");
    const [peer] = peers;
    const connectLine = `HEADERS 1 :method=CONNECT :authority=${TO}`;
    expect(peer?.take()).toEqual([connectLine, "SETTINGS ACK"]);
    peer?.headers(1, [[":status", "103"]] as Fields, false);
    peer?.headers(1, [[":status", "200"]] as Fields, false);
    settle(mesh);
    expect(peer?.take()).toEqual(["DATA 1 hello"]);
    peer?.data(1, "well");
    settle(mesh);
    expect(client.text).toBe("well");
    peer?.word(FRAME.rstStream, 1, CODE.cancel);
    settle(mesh);
    expect(client.closed?.is).toBe("failed");
  });

  test("gets a connection for each source address that clients have bound", () => {
    const mesh = meshOf("tcp");
    const ends = ztunnel(mesh);
    const peer = { address: "10.0.0.2", port: 15008, serverName: "", peers: [SERVER_ID] };
    const tunnel = { is: "mesh", ...peer, as: CLIENT_ID, alpn: ALPN_HBONE, tunnelTo: TO } as const;
    for (const source of [undefined, "10.0.0.8", "10.0.0.9", "10.0.0.8"])
      mesh.client.tunnels.dial({ ...tunnel, source }, new TextEnd());
    settle(mesh);
    expect(ends).toHaveLength(3);
  });

  test("that allows one tunnel at a time gets another connection for the next", () => {
    const mesh = meshOf("tcp");
    const peers = ztunnel(mesh);
    const first = send(mesh, "one");
    const [peer] = peers;
    peer?.setting(SETTING.maxConcurrentStreams, 1);
    settle(mesh);
    const second = send(mesh, "two");
    peer?.headers(1, [[":status", "200"]] as Fields, false);
    settle(mesh);
    expect(peer?.take().slice(-1)).toEqual(["DATA 1 one"]);
    peers[1]?.headers(1, [[":status", "200"]] as Fields, false);
    settle(mesh);
    expect(peers[1]?.take()).toContain("DATA 1 two");
    expect([first.closed, second.closed]).toEqual([undefined, undefined]);
  });

  test("is dialled again for new tunnels after a certificate renewal, and open tunnels stay", () => {
    const mesh = meshOf("tcp");
    const peers = ztunnel(mesh);
    send(mesh, "one");
    peers[0]?.headers(1, [[":status", "200"]] as Fields, false);
    settle(mesh);
    mesh.client.tunnels.renewed(new Set([CLIENT_ID]));
    send(mesh, "two");
    expect(peers).toHaveLength(2);
    peers[0]?.data(1, "still here");
    settle(mesh);
    expect(peers[0]?.take().some((line) => line.startsWith("GOAWAY"))).toBe(false);
  });
});
