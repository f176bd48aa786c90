// Tests that the mesh listener schedules TLS handshakes fairly under load.
import { expect, test } from "bun:test";
import { connect, type Socket } from "node:net";
import { MESH_ALPN_STREAMS, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { IGNORE, type MeshTarget, type Stream, type StreamHandler } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const ACCOUNT = "spiffe://test.mesh/ns/default/sa/a";
const NAME = "9080.reviews.reviews-v1.default.ironmesh";
const AT_ONCE = 48;
const IN_ALL = 6 * AT_ONCE;

interface World {
  readonly port: number;
  /** Number of handshakes that the listener has not completed yet. */
  pending(): number;
  /** Rejection reasons from onRefused, and those from onRefusedPeer. */
  readonly refused: string[];
  readonly refusedPeers: string[];
  dial(handler: StreamHandler): void;
}

/** Runs `run` against a listener that sends each client one byte. The loop stops afterwards. */
async function withListener(
  run: (world: World) => Promise<void>,
  handshakesMax?: number,
  beforeItAccepts?: (port: number) => Promise<unknown>,
): Promise<void> {
  const root = await testCa();
  const leaf = await testLeaf(root, [ACCOUNT]);
  const loop = new Loop();
  const mesh = new MeshTls(loop, MESH_ALPNS, 0, handshakesMax);
  mesh.setKeys({ identities: [leaf], trustBundle: [root.anchor] });
  const fd = listenTcp(loop, "127.0.0.1", 0);
  if (!fd.ok) throw new Error(fd.error);
  const { port } = localEnd(loop, fd.value);
  const [refused, refusedPeers]: [string[], string[]] = [[], []];
  const acceptor = {
    onAccept(stream: Stream) {
      stream.handler = IGNORE;
      stream.write(Buffer.from("x"), 0, 1);
    },
    onRefused: (reason: string) => void refused.push(reason),
    onRefusedPeer: (reason: string) => void refusedPeers.push(reason),
    onVerified() {},
    identityFor: () => ACCOUNT,
    namelessAlpn: "h2",
  };
  await beforeItAccepts?.(port);
  await loop.start();
  const listener = mesh.listen(fd.value, acceptor, leaf);
  const target: MeshTarget = {
    is: "mesh" as const,
    address: "127.0.0.1",
    port,
    serverName: NAME,
    as: ACCOUNT,
    alpn: MESH_ALPN_STREAMS,
    peers: [ACCOUNT],
  };
  try {
    await run({
      port,
      refused,
      refusedPeers,
      pending: () => mesh.handshakes,
      dial: (handler) => void mesh.dial(target, handler),
    });
  } finally {
    listener.stop(true);
    loop.stop();
  }
}

// Simulates clients with one connection per request: each finished dial starts the next.
test("concurrent dials are served roughly in order, and none starves", () =>
  withListener(async ({ dial, refused }) => {
    let begun = 0;
    let done = 0;
    /** For each dial, how many others completed between its start and its end. */
    const passedBy: number[] = [];
    await new Promise<void>((resolve, reject) => {
      const next = (): void => {
        if (begun === IN_ALL) return;
        begun++;
        const from = done;
        dial({
          ...IGNORE,
          onData(stream) {
            passedBy.push(done - from);
            done++;
            stream.close();
            next();
            if (done === IN_ALL) resolve();
          },
          onClose: (_stream, reason) => reject(new Error(JSON.stringify(reason))),
        });
      };
      for (let i = 0; i < AT_ONCE; i++) next();
    });
    expect(refused).toEqual([]);
    expect(Math.max(...passedBy)).toBeLessThan(3 * AT_ONCE);
  }));

test("handshakes queued for over two seconds are rejected, and a new client is served", () =>
  withListener(async ({ dial, port, refused, refusedPeers, pending }) => {
    const clientCount = 200;
    let gone = 0;
    const callers = Array.from({ length: clientCount }, () => {
      const socket = connect(port, "127.0.0.1").on("error", () => {});
      socket.on("close", () => void gone++);
      return new Promise((resolve) => socket.on("connect", resolve));
    });
    await Promise.all(callers);
    await until(() => pending() >= clientCount / 2);
    const behind = pending();
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_100); // Stalls the thread.
    const served = new Promise<void>((resolve, reject) => {
      dial({
        ...IGNORE,
        onData: () => resolve(),
        onClose: (_stream, reason) => reject(new Error(JSON.stringify(reason))),
      });
    });
    await served;
    await until(() => gone >= refused.length);
    expect(refused.length).toBeGreaterThan(behind - 20); // A few handshakes started before the stall.
    expect(new Set(refused)).toEqual(new Set(["overloaded"]));
    expect(refusedPeers).toEqual(refused);
  }));

test("an address with many stalled handshakes loses its own, and blocks no other client", () =>
  withListener(async ({ dial, port, refused, pending }) => {
    const silent = Array.from({ length: 40 }, () => {
      const socket = connect({ host: "127.0.0.1", port, localAddress: "127.0.0.2" });
      return socket.on("error", () => {});
    });
    await until(() => refused.length === 32);
    expect(pending()).toBe(8);
    for (let i = 0; i < 20; i++) {
      await new Promise<void>((resolve, reject) => {
        dial({
          ...IGNORE,
          onData: () => resolve(),
          onClose: (_stream, reason) => reject(new Error(JSON.stringify(reason))),
        });
      });
    }
    expect(new Set(refused)).toEqual(new Set(["overloaded"]));
    for (const socket of silent) socket.destroy();
  }, 8));

test("an address that sends garbage on many connections does not delay other clients", () => {
  const clientCount = 400;
  const floodSockets: Socket[] = [];
  const flood = (port: number): Promise<unknown> => {
    const sent = Array.from({ length: clientCount }, () => {
      const socket = connect({ host: "127.0.0.1", port, localAddress: "127.0.0.2" });
      floodSockets.push(socket.on("error", () => {}));
      return new Promise((resolve) => socket.write("GET / HTTP/1.1\r\n\r\n", resolve));
    });
    return Promise.all(sent);
  };
  const run = async ({ dial, refused }: World): Promise<void> => {
    await new Promise<void>((resolve, reject) => {
      dial({
        ...IGNORE,
        onData: () => resolve(),
        onClose: (_stream, reason) => reject(new Error(JSON.stringify(reason))),
      });
    });
    expect(refused.length).toBeLessThan(clientCount / 4);
    for (const socket of floodSockets) socket.destroy();
  };
  return withListener(run, undefined, flood);
});

async function until(condition: () => boolean): Promise<void> {
  for (const end = Date.now() + 5_000; !condition(); ) {
    if (Date.now() > end) throw new Error("it did not come to that within 5 s");
    await new Promise((resolve) => setImmediate(resolve));
  }
}
