// Tests the caller identity that an app receives. On ports declared HTTP only the agent sets
// `x-forwarded-client-cert`, for every way of arrival. Other ports do not get it.
import { describe, expect, test } from "bun:test";
import { bytesOf, concat } from "#agent/base/bytes.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { FLAG, FRAME, PREFACE } from "#agent/protocol/http2/frames/frame.ts";
import { serveHbone } from "#agent/proxy/inbound/hbone.ts";
import { ALPN_HTTP, ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, GET, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { blockOf, frameOf, GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import {
  MeshFixture,
  SERVER_ID,
  SERVER_NAME,
  serverWith,
} from "#test/support/mesh/mesh-fixture.ts";

const PEER = "spiffe://mesh/ns/shop/sa/cart";
const APP = { address: "10.0.0.2", port: 8080 };
const OURS = `x-forwarded-client-cert: By=${SERVER_ID};URI=${PEER}\r\n`;
const FORGED = "X-Forwarded-Client-Cert: By=x;URI=spiffe://mesh/ns/default/sa/admin\r\n";
const forging = (fields = ""): string =>
  `GET /a HTTP/1.1\r\nhost: server\r\n${FORGED}${fields}\r\n`;

const FIVE = {
  rateLimits: [
    {
      name: "default/server:all",
      to: [],
      byIdentity: false,
      byHeader: undefined,
      requests: 5,
      perMs: 60_000,
      burst: 5,
      slot: 200,
    },
  ],
};

type Way = "plain" | "mesh HTTP" | "mesh opaque" | "HBONE";
const WAYS: readonly Way[] = ["plain", "mesh HTTP", "mesh opaque", "HBONE"];

/** Connects a remote caller that can send arbitrary bytes. `mesh` holds the destination agent. */
function callerBy(way: Way, mesh: MeshFixture): TextEnd {
  if (way === "HBONE") return throughTunnel(mesh);
  const end = new TextEnd();
  const alpn = way === "mesh HTTP" ? ALPN_HTTP : ALPN_OPAQUE;
  const peer = { identity: PEER, serverName: SERVER_NAME, alpn, as: SERVER_ID };
  const from = way === "plain" ? { to: APP } : { mesh: peer };
  return end.attach(mesh.server.arrive(end, { address: "10.0.0.9", ...from }));
}

/** Returns an end that sends into an HBONE tunnel and collects its output. */
function throughTunnel(mesh: MeshFixture): TextEnd {
  const peer = new Http2End("client");
  const [local, remote] = mesh.server.network.accept(peer, {
    address: "10.0.0.9",
    mesh: { identity: PEER, serverName: "", alpn: "h2", as: SERVER_ID },
  });
  peer.attach(remote);
  mesh.server.plane.accept.tunnels(local, (mine) => serveHbone(mesh.server.plane, local, mine));
  const fields = [
    [":method", "CONNECT"],
    [":authority", `${APP.address}:${APP.port}`],
  ] as const;
  peer.headers(1, fields, false);
  settle(mesh);
  const end = new TextEnd();
  end.send = (content) => {
    const bytes = typeof content === "string" ? bytesOf(content) : content;
    const half = bytes.length >> 1;
    const frames = [bytes.subarray(0, half), bytes.subarray(half)];
    peer.end.send(concat(frames.map((one) => frameOf(FRAME.data, 0, 1, one)))); // Both frames in one write.
  };
  end.end = () => peer.frame(FRAME.data, FLAG.endStream, 1);
  const onData = peer.onData.bind(peer);
  peer.onData = (stream, bytes, start, stop) => {
    onData(stream, bytes, start, stop);
    for (const line of peer.take()) {
      const [, text = "", last] = /^DATA 1 ([\s\S]*?)( END)?$/.exec(line) ?? [];
      end.text += text;
      if (last !== undefined) end.hasEnded = true;
      if (line.startsWith("RST 1 ")) end.closed = { is: "failed", code: line };
    }
  };
  return end;
}

function served(changes: Partial<Snapshot>) {
  const mesh = new MeshFixture({ accessLog: "on" });
  mesh.swapServer(changes);
  let seen = "";
  const apps = app(mesh, (end) => {
    seen += end.text;
    return responding(() => ok())(end);
  });
  return { mesh, apps, seen: () => seen };
}

describe("an app declared HTTP", () => {
  for (const way of WAYS) {
    test(`gets the caller's identity only from its agent (${way})`, () => {
      const { mesh, seen } = served(serverWith({}));
      const caller = callerBy(way, mesh);
      caller.send(forging());
      settle(mesh);
      expect(caller.text).toStartWith("HTTP/1.1 200");
      expect(seen()).not.toContain("sa/admin");
      expect(seen().includes(OURS)).toBe(way !== "plain");
    });

    test(`gets a gateway client's certificate only from the gateway's agent (${way})`, () => {
      for (const gatewayIdentities of [undefined, ["spiffe://mesh/ns/shop/sa/other"], [PEER]]) {
        const { mesh, seen } = served({ ...serverWith({}), gatewayIdentities });
        // Two connections of the same caller: one whose HTTP the caller's agent parsed, and one by
        // the way under test.
        const callers = [callerBy("mesh HTTP", mesh), callerBy(way, mesh)];
        callers[0]?.send(GET);
        settle(mesh);
        callers[1]?.send(forging());
        settle(mesh);
        const isForwarded = gatewayIdentities?.includes(PEER) === true && way === "mesh HTTP";
        expect(seen().includes("URI=spiffe://mesh/ns/default/sa/admin,By=")).toBe(isForwarded);
        expect(seen().includes("sa/admin")).toBe(isForwarded);
      }
    });

    test(`gets no more requests than its rate limit allows (${way})`, () => {
      const { mesh } = served(serverWith({}, FIVE));
      const caller = callerBy(way, mesh);
      for (let i = 0; i < 20; i++) {
        caller.send(GET);
        settle(mesh, 10);
      }
      expect(caller.text.match(/HTTP\/1\.1 200/g)).toHaveLength(5);
      expect(caller.text.match(/HTTP\/1\.1 429/g)).toHaveLength(15);
    });

    test(`receives nothing that is not HTTP (${way})`, () => {
      for (const prelude of [
        "\u0000\u0001 hello\r\n\r\n",
        "PROXY TCP4 10.9.9.9 10.0.0.2 4000 8080\r\n",
        "\u0016\u0003\u0001 tls",
      ]) {
        const { mesh, apps } = served(serverWith({}));
        const caller = callerBy(way, mesh);
        caller.send(`${prelude}${forging()}`);
        settle(mesh);
        expect(caller.text).toStartWith("HTTP/1.1 400");
        expect(apps).toEqual([]);
      }
    });

    test(`gets an HTTP/2 caller's requests filtered one by one (${way})`, () => {
      const { mesh, seen } = served(serverWith({}, FIVE));
      const caller = callerBy(way, mesh);
      const inner = new Http2End("client", true);
      inner.end.send = () => {};
      const requests = [1, 3, 5, 7, 9, 11, 13].map((id) =>
        frameOf(
          FRAME.headers,
          FLAG.endHeaders | FLAG.endStream,
          id,
          blockOf([...GET_FIELDS, ["x-forwarded-client-cert", "URI=admin"], ["x-nth", `${id}`]]),
        ),
      );
      caller.send(concat([PREFACE, frameOf(FRAME.settings, 0, 0), ...requests]));
      settle(mesh);
      const bytes = Uint8Array.from(caller.text, (c) => c.charCodeAt(0));
      inner.onData(caller.stream as never, bytes, 0, bytes.length);
      const statuses = inner.take().filter((line) => line.startsWith("HEADERS"));
      expect(statuses.filter((line) => line.includes(":status=200"))).toHaveLength(5);
      expect(statuses.filter((line) => line.includes(":status=429"))).toHaveLength(2);
      expect(new Set(seen().match(/x-nth: \d+/g))).toEqual(
        new Set([1, 3, 5, 7, 9].map((id) => `x-nth: ${id}`)),
      );
      expect(seen()).not.toContain("admin");
    });
  }

  test("has policy, metrics and logs applied with the HBONE peer's TLS identity", () => {
    const rules = [{ from: [], to: [{ paths: ["/a"] }], when: [] }];
    const authorization = { deny: [], allow: [{ policy: "default/p", rules }] };
    const { mesh } = served(serverWith({}, { authorization }));
    const caller = callerBy("HBONE", mesh);
    caller.send(`GET /b HTTP/1.1\r\nhost: server\r\n\r\n${GET}`);
    settle(mesh);
    expect(caller.text.match(/HTTP\/1\.1 \d+/g)).toEqual(["HTTP/1.1 403", "HTTP/1.1 200"]);
    const labels = { source_principal: PEER, response_code: "403" };
    expect(mesh.server.count("istio_requests_total", labels)).toBe(1);
    expect(mesh.server.refusals).toHaveLength(1);
    expect(mesh.server.records()).toMatchObject([
      { path: "/b", protocol: "HTTP/1.1", downstream_peer_identity: PEER, response_code: 403 },
      { path: "/a?b=c", response_code: 200 },
    ]);
  });

  test("responds to an HBONE client that half-closes after its request, and closes cleanly", () => {
    const { mesh } = served(serverWith({}));
    const caller = callerBy("HBONE", mesh);
    caller.send(GET);
    caller.end();
    settle(mesh, 2_000);
    expect(caller.text).toEndWith("hello");
    expect([caller.hasEnded, caller.closed]).toEqual([true, undefined]);
  });

  test("is not reached through a tunnel once its port belongs to another identity", () => {
    const { mesh, seen } = served(serverWith({}));
    const caller = callerBy("HBONE", mesh);
    caller.send(GET.slice(0, 5)); // the change would close an idle tunnel
    settle(mesh);
    mesh.swapServer(serverWith({}, { identity: "spiffe://mesh/ns/default/sa/other" }));
    caller.send(GET.slice(5));
    settle(mesh);
    expect(caller.text).toStartWith("HTTP/1.1 503");
    expect(seen()).toBe("");
  });
});

describe("a port without a protocol", () => {
  for (const way of WAYS) {
    test(`gets no identity header from its agent, and loses a forged one if HTTP is parsed (${way})`, () => {
      const { mesh, seen } = served(serverWith({ protocol: "auto" }));
      const caller = callerBy(way, mesh);
      caller.send(forging());
      settle(mesh);
      expect(caller.text).toStartWith("HTTP/1.1 200");
      expect(seen()).not.toContain(PEER);
      const isRead = way === "plain" || way === "mesh HTTP";
      expect(seen().includes("sa/admin")).toBe(!isRead);
    });
  }

  test("that becomes HTTP cuts opaque connections, and records the reason", () => {
    for (const way of ["plain", "mesh opaque", "HBONE"] as const) {
      const { mesh, apps } = served(serverWith({ protocol: "auto" }));
      const caller = callerBy(way, mesh);
      caller.send("\u0000 no HTTP at first");
      settle(mesh);
      expect(apps[0]?.closed).toBeUndefined();
      mesh.swapServer(serverWith({}));
      settle(mesh);
      expect(apps[0]?.closed?.is).toBe("failed");
      expect(caller.closed?.is).toBe("failed");
      expect(mesh.server.refusals).toMatchObject([{ by: "declared_http" }]);
    }
  });

  test("that becomes HTTP during protocol detection parses the first bytes as HTTP", () => {
    const { mesh, apps } = served(serverWith({ protocol: "auto" }));
    const caller = callerBy("plain", mesh);
    mesh.swapServer(serverWith({}));
    caller.send(`\u0000${forging()}`);
    settle(mesh);
    expect(caller.text).toStartWith("HTTP/1.1 400");
    expect(apps).toEqual([]);
  });

  test("gains and loses the identity header with its protocol, on an open connection", () => {
    const { mesh, seen } = served(serverWith({}));
    const caller = callerBy("mesh HTTP", mesh);
    const counts: number[] = [];
    for (const protocol of ["http", "auto", "http"] as const) {
      mesh.swapServer(serverWith({ protocol }));
      caller.send(GET);
      settle(mesh);
      counts.push(seen().split(OURS).length - 1);
    }
    expect(counts).toEqual([1, 1, 2]);
  });
});

describe("the identity header", () => {
  const passed = (text: string): { seen: string; response: string } => {
    const { mesh, seen } = served(serverWith({}));
    const caller = callerBy("mesh HTTP", mesh);
    caller.send(text);
    settle(mesh);
    return { seen: seen(), response: caller.text };
  };

  test.each(["x_forwarded_client_cert", "X.Forwarded.Client.Cert", "x-forwarded~client|cert"])(
    "is removed under a spelling that an app may treat as the same: %s",
    (name) => {
      const { seen } = passed(`GET / HTTP/1.1\r\nhost: a\r\n${name}: URI=evil\r\n\r\n`);
      expect(seen).toContain(OURS);
      expect(seen).not.toContain("evil");
    },
  );

  test("is rejected in trailers", () => {
    for (const name of ["X-Forwarded-Client-Cert", "x.forwarded.client.cert"]) {
      const { response } = passed(
        `POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n0\r\n${name}: evil\r\n\r\n`,
      );
      expect(response).toStartWith("HTTP/1.1 400");
    }
  });

  test("is set even if Connection names it as hop-by-hop", () => {
    const { seen } = passed(forging("connection: x-forwarded-client-cert\r\n"));
    expect(seen).toContain(OURS);
    expect(seen).not.toContain("sa/admin");
  });

  test.each(["TLS/1.0", "websocket, TLS/1.2", "h2c-14", "HTTP/3"])(
    "cannot be smuggled through an upgrade to %s, which would carry further requests",
    (protocol) => {
      const { seen } = passed(
        `GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: ${protocol}\r\n\r\n`,
      );
      expect(seen).toStartWith("GET / HTTP/1.1\r\n");
      expect(seen).not.toContain("upgrade");
    },
  );
});
