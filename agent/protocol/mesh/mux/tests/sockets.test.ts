// Tests TCP streams on real sockets and the runtime's TLS. A man in the middle can end either
// direction with a FIN.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { once } from "node:events";
import net from "node:net";
import { MESH_ALPN_STREAMS, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { OsNetwork } from "#agent/os/network.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { muxDeps } from "#test/support/network/mux-deps.ts";
import { CONFIG } from "#test/support/network/mux-pair.ts";
import { type TestLeaf, testCa, testLeaf } from "#test/support/security/test-pki.ts";

const A = "spiffe://test.mesh/ns/default/sa/a";
const B = "spiffe://test.mesh/ns/default/sa/b";
const NAME = "5432.db.db-1.default.ironmesh";
const loop = new Loop();
let keys: { a: TestLeaf; b: TestLeaf; trustBundle: string[] };
const stops: (() => void)[] = [];

beforeAll(async () => {
  const root = await testCa();
  keys = { a: await testLeaf(root, [A]), b: await testLeaf(root, [B]), trustBundle: [root.anchor] };
  await loop.start();
});
afterAll(() => {
  for (const stop of stops) stop();
  loop.stop();
});

const counts = { cut: 0 };

function streamsOf(mesh: MeshTls, onStream = (stream: Stream) => stream.reset()): MuxPool {
  const network = new OsNetwork(loop, mesh, new AppDials(loop, false));
  return new MuxPool(
    { ...CONFIG, sessionAlpn: MESH_ALPN_STREAMS },
    {
      ...muxDeps(network, {
        nowMs: () => loop.nowMs(),
        after: (ms, task) => loop.wheel.after(ms, task),
      }),
      stage: network.receiveRegion,
      soon: (task) => loop.again({ onReady: task }),
      onTruncated: () => counts.cut++,
      onStream,
    },
  );
}

async function until(holds: () => boolean, what: string): Promise<void> {
  const dueMs = Date.now() + 20_000;
  while (!holds()) {
    if (Date.now() > dueMs) throw new Error(`never: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/**
 * Starts a man in the middle that forwards bytes, ends and resets, and can end either direction.
 */
async function startMiddlebox(
  port: number,
): Promise<{ port: number; end(of: "client" | "server"): void }> {
  let client: net.Socket | undefined;
  let server: net.Socket | undefined;
  const middle = net.createServer({ allowHalfOpen: true }, (one) => {
    client = one;
    server = net.connect({ port, host: "127.0.0.1", allowHalfOpen: true });
    for (const socket of [one, server]) socket.on("error", () => {});
    one.on("data", (bytes) => server?.write(bytes));
    server.on("data", (bytes) => one.write(bytes));
    one.on("end", () => server?.end());
    server.on("end", () => one.end());
    one.on("close", () => server?.resetAndDestroy());
    server.on("close", () => one.resetAndDestroy());
  });
  middle.listen(0, "127.0.0.1");
  await once(middle, "listening");
  stops.push(() => middle.close());
  return {
    port: (middle.address() as net.AddressInfo).port,
    end: (of) => (of === "client" ? client : server)?.end(),
  };
}

async function connected() {
  counts.cut = 0;
  const mesh = new MeshTls(loop, MESH_ALPNS);
  mesh.setKeys({ identities: [keys.b], trustBundle: keys.trustBundle });
  const accepting = streamsOf(mesh, (stream) => server.attach(stream));
  const server = new TextEnd();
  const fd = listenTcp(loop, "127.0.0.1", 0);
  if (!fd.ok) throw new Error(fd.error);
  const { port } = localEnd(loop, fd.value);
  const listener = mesh.listen(
    fd.value,
    {
      onAccept: (stream) => accepting.accept(stream),
      onRefused: () => {},
      onRefusedPeer: () => {},
      onVerified: () => {},
      identityFor: (name) => (name === NAME ? B : undefined),
      namelessAlpn: "h2",
    },
    keys.b,
  );
  stops.push(() => listener.stop(true));
  const middle = await startMiddlebox(port);
  const own = new MeshTls(loop, MESH_ALPNS);
  own.setKeys({ identities: [keys.a], trustBundle: keys.trustBundle });
  const client = new TextEnd();
  client.stream = streamsOf(own).dial(
    {
      is: "mesh",
      address: "127.0.0.1",
      port: middle.port,
      as: A,
      serverName: NAME,
      alpn: CONFIG.alpns.tcp,
      peers: [B],
    },
    client,
  );
  client.send("hello");
  await until(() => server.text === "hello", "the first bytes");
  return { client, server, end: middle.end };
}

test("each direction half-closes independently and in order", async () => {
  const { client, server } = await connected();
  client.end();
  await until(() => server.hasEnded, "the client's end");
  server.send("late answer");
  server.end();
  await until(() => client.hasEnded && server.hasEnded, "both ends");
  expect(client.text).toBe("late answer");
  expect([client.closed, server.closed]).toEqual([undefined, undefined]);
  expect(counts).toEqual({ cut: 0 });
});

describe("a FIN that neither agent sent is a reset", () => {
  for (const of of ["client", "server"] as const) {
    test(`at the ${of}, while both directions are open`, async () => {
      const ends = await connected();
      ends.end(of);
      await until(() => ends[of].closed !== undefined, "the cut");
      expect(ends[of].closed).toEqual({ is: "failed", code: "ECONNRESET" });
      expect(ends[of].hasEnded).toBe(false);
      await until(() => ends.client.closed !== undefined, "its peer is told");
      await until(() => ends.server.closed !== undefined, "its peer is told");
      expect([ends.client.hasEnded, ends.server.hasEnded]).toEqual([false, false]);
      expect(counts.cut).toBeGreaterThan(0);
    });
  }

  test("at the client, once its own direction has ended", async () => {
    const { client, server, end } = await connected();
    client.end();
    await until(() => server.hasEnded, "the client's end");
    server.send("half of the ans");
    await until(() => client.text.length === 15, "what the server said");
    end("client");
    await until(() => client.closed !== undefined, "the cut");
    expect([client.closed, client.hasEnded]).toEqual([{ is: "failed", code: "ECONNRESET" }, false]);
  });

  test("at the client, while it does not read", async () => {
    const { client, server, end } = await connected();
    client.stream?.pause();
    server.send("half of the ans");
    end("client");
    client.stream?.resume();
    await until(() => client.closed !== undefined, "the cut");
    expect([client.closed?.is, client.hasEnded]).toEqual(["failed", false]);
  });
});

test("megabytes in both directions arrive intact at readers that pause", async () => {
  const { client, server } = await connected();
  const payload = new Uint8Array(6 << 20);
  for (let at = 0; at < payload.length; at += 65_536)
    crypto.getRandomValues(payload.subarray(at, at + 65_536));
  const hashOf = (bytes: Uint8Array): string => createHash("sha256").update(bytes).digest("hex");
  const hashes = [client, server].map((end) => {
    const hash = createHash("sha256");
    let count = 0;
    const { onData } = end;
    end.keepsText = false;
    end.bytesReceived = 0;
    end.onData = (stream, bytes, start, until) => {
      hash.update(bytes.slice(start, until));
      onData.call(end, stream, bytes, start, until);
      if (++count % 16 > 0) return;
      stream.pause();
      loop.wheel.after(3, () => stream.resume());
    };
    return hash;
  });
  for (let at = 0; at < payload.length; at += 70_001) {
    const piece = payload.subarray(at, at + 70_001);
    client.send(piece);
    server.send(piece);
  }
  client.end();
  server.end();
  await until(() => client.hasEnded && server.hasEnded, "both ends");
  expect([client.bytesReceived, server.bytesReceived]).toEqual([payload.length, payload.length]);
  expect(hashes.map((hash) => hash.digest("hex"))).toEqual([hashOf(payload), hashOf(payload)]);
  expect([client.closed, server.closed]).toEqual([undefined, undefined]);
});
