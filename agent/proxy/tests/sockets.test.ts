// Seeded test of the data path on real loopback sockets. Send buffers are so small that writes are
// short and sockets fill up. Clients and apps reset, end, stall and delay. At the end no
// descriptor, buffer, slot or connection may be left, and well-behaved clients must have their
// exact response.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import {
  type AddressInfo,
  createConnection,
  createServer,
  type Server,
  type Socket,
} from "node:net";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { Network } from "#agent/base/net/net.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { AccessLog } from "#agent/observe/logs/access-log.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import { SeriesTable } from "#agent/observe/metrics/series.ts";
import { Loop, SCRATCH_AT } from "#agent/os/loop/loop.ts";
import { connectTcp, localEnd, setOption } from "#agent/os/loop/socket.ts";
import { SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { SCRATCH_END, TcpStream } from "#agent/os/tcp/tcp.ts";
import { listenOn, type TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import { tokenDigest } from "#agent/pki/token-signature.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { DATA_PLANE_DEFAULTS } from "#agent/proxy/connection/config.ts";
import { DataPlane } from "#agent/proxy/data-plane.ts";
import { bucketMemory, KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { countLent } from "#test/support/base/buffer-leaks.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { endpoint, snapshot, VIP, workload } from "#test/support/mesh/mesh-fixture.ts";

const SO_SNDBUF = 7;
/** The kernel raises this to its minimum of 4,608 bytes. */
const SMALLEST = 1;
const EXCHANGES = Number(process.env["FAULT_EXCHANGES"] ?? 300);
const SEED = Number(process.env["FAULT_SEED"] ?? Date.now() % 2 ** 31);
const AT_ONCE = 24;
const BODY = "0123456789abcdef".repeat(4_096);
const QUICK = {
  headerTimeoutMs: 300,
  bodyTimeoutMs: 300,
  streamIdleTimeoutMs: 400,
  appIdleTimeoutMs: 200,
  lingerMs: 50,
};

const descriptors = (): number => readdirSync("/proc/self/fd").length;

async function until(claim: () => boolean, describeState: () => string): Promise<void> {
  const endMs = performance.now() + 10_000;
  while (!claim()) {
    if (performance.now() > endMs) throw new Error(`does not hold after 10 s: ${describeState()}`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

describe.each([
  ["epoll only", false, false],
  ["io_uring, if the kernel supports it", true, false],
  ["on a contended thread", true, true],
] as const)("%s", (_name, usesUring, hasNeighbour) => {
  const loop = new Loop({ usesUring });
  const random = new SeededRandom(SEED);
  const bugs: unknown[] = [];
  const slots = new SharedSlots(new ArrayBuffer(4096));
  let plane: DataPlane;
  let listener: TcpListener;
  let app: Server;
  const appSockets = new Set<Socket>();

  beforeAll(async () => {
    await loop.start();
    app = createServer({ allowHalfOpen: true }, (socket) => {
      appSockets.add(socket);
      socket.on("close", () => appSockets.delete(socket));
      socket.on("error", () => {});
      serveBadly(socket, random);
    });
    await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
    plane = new DataPlane(
      { ...DATA_PLANE_DEFAULTS, ...QUICK, poisonsBuffers: true },
      {
        network: smallBuffers(loop),
        http2: sharedByThread(DATA_PLANE_DEFAULTS.headersMax, {
          budget: new TestWindowBudget(),
          soon: (task) => loop.again({ onReady: task }),
          now: () => loop.nowMs(),
          arrivals: loop,
          timers: loop.wheel,
          stage: { bytes: new Uint8Array(32_768), start: 0, end: 32_768 },
          webSocketKeys,
          bug: (error) => bugs.push(error),
          count: () => {},
        }),
        clock: loop,
        wheel: loop.wheel,
        scheduler: loop.scheduler,
        random,
        slots,
        buckets: new KeyedBuckets([1, 2], bucketMemory(64)),
        metrics: new SeriesTable({ cells: 16_384 }, () => {}),
        accessLog: new AccessLog("off", { write() {}, writeAudit() {} }),
        decisions: new DenialLog({ nonce: 1, hashSeed: 2 }, { wallMs: Date.now, log: SILENT_LOG }),
        log: SILENT_LOG,
        tokens: { digest: tokenDigest, verify: () => false, requestKeys: () => {} },
        hasUnaccepted: () => false,
        listenerUidAt: () => undefined,
        terminateMeshTls: () => {},
        defaultSourceTo: () => undefined,
        isLocalAddress: () => false,
        ownerOf: () => undefined,
        useName: () => {},
        shedElsewhere: () => {},
        bug: (error) => bugs.push(error),
      },
    );
    const { port } = app.address() as AddressInfo;
    const here = endpoint(0, { mesh: undefined, address: "127.0.0.1", port, id: "app" });
    plane.swap(snapshot("10.0.0.1", { workloads: [workload("client")], endpoints: [here] }));
    listener = listenOn(loop, "127.0.0.1", 0, {
      onAccept(stream) {
        setOption(loop, stream.fd, SOL_SOCKET, SO_SNDBUF, SMALLEST);
        plane.accept.outbound(stream, { address: VIP, port: 80 }, 0);
      },
    });
  });
  afterAll(() => {
    listener.close();
    app.close();
    loop.stop();
  });

  test(`${EXCHANGES} exchanges with random faults leak nothing, seed ${SEED}`, async () => {
    const { port } = localEnd(loop, listener.fd);
    const before = descriptors();
    const lent = countLent(plane.context.buffers);
    let served = 0;
    let left = EXCHANGES;
    const one = async (): Promise<void> => {
      while (left-- > 0) if (await requestRandomly(port, random)) served++;
    };
    let wasContended = false;
    const work = (): void => {
      while (!loop.scheduler.isSliceUsed);
      wasContended ||= loop.scheduler.isContended;
      if (left > 0) loop.again({ onReady: work });
    };
    if (hasNeighbour) loop.again({ onReady: work }, loop.scheduler.groupNamed("shop/app"));
    await Promise.all(Array.from({ length: AT_ONCE }, one));
    expect(wasContended).toBe(hasNeighbour);
    expect(bugs).toEqual([]);
    // Some well-behaved clients must have met a well-behaved app.
    expect(served).toBeGreaterThan(EXCHANGES / 10);
    await until(
      () => plane.openConnections === 0 && slots.read(12) === 0 && slots.read(100) === 0,
      () => `${plane.openConnections} connections, ${slots.read(12)} requests`,
    );
    plane.drain.start();
    for (const socket of appSockets) socket.destroy();
    await until(
      () => descriptors() <= before,
      () => `${descriptors()} descriptors, ${before} before`,
    );
    expect([0, 10, 11, 12, 13, 100].map((slot) => slots.read(slot))).toEqual([0, 0, 0, 0, 0, 0]);
    expect(lent()).toBe(0);
    expect(bugs).toEqual([]);
  });
});

/** The real network, with the smallest send buffers. */
function smallBuffers(loop: Loop): Network {
  const { bytes } = loop.arena;
  return {
    scratch: { bytes, start: SCRATCH_AT, end: SCRATCH_END },
    dial(target, handler) {
      const fd = connectTcp(loop, target.address, target.port, undefined);
      if (!fd.ok) throw new Error(fd.error);
      setOption(loop, fd.value, SOL_SOCKET, SO_SNDBUF, SMALLEST);
      return new TcpStream(loop, fd.value, handler, target, true);
    },
  };
}

/** Roughly parses requests, and either responds correctly or misbehaves. */
function serveBadly(socket: Socket, random: SeededRandom): void {
  let text = "";
  const later = (ms: number, run: () => void): void => void setTimeout(run, random.unit() * ms);
  const well = (): void => {
    socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${BODY.length}\r\n\r\n`);
    socket.write(BODY);
  };
  const faults = [
    () => socket.resetAndDestroy(),
    () => socket.end("HTTP/1.1 200 OK\r\ncontent-length: 50\r\n\r\npart"),
    () => socket.end(),
    () => {},
    () => later(30, () => socket.resetAndDestroy()),
    () => socket.end(`HTTP/1.1 200 OK\r\n\r\n${BODY}`),
  ];
  socket.on("data", (piece) => {
    text += piece.toString("latin1");
    if (random.unit() < 0.05) {
      socket.pause();
      later(50, () => socket.resume());
    }
    const at = text.indexOf("\r\n\r\n");
    const length = Number(/content-length: ([0-9]+)/.exec(text)?.[1] ?? 0);
    if (at < 0 || text.length < at + 4 + length) return;
    text = "";
    (random.unit() < 0.7 ? well : (faults[Math.floor(random.unit() * faults.length)] ?? well))();
  });
}

/**
 * Sends one request on a new connection, sometimes misbehaving. Returns whether the whole response
 * arrived.
 */
function requestRandomly(port: number, random: SeededRandom): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createConnection({ port, host: "127.0.0.1", allowHalfOpen: true });
    let text = "";
    let isOver = false;
    const finish = (): void => {
      if (isOver) return;
      isOver = true;
      socket.destroy();
      resolve(text.startsWith("HTTP/1.1 200") && text.endsWith(BODY));
    };
    const later = (ms: number, run: () => void): void => void setTimeout(run, random.unit() * ms);
    socket.on("error", finish);
    socket.on("close", finish);
    socket.on("end", finish);
    socket.on("data", (piece) => {
      text += piece.toString("latin1");
      if (text.endsWith(BODY)) finish();
      else if (random.unit() < 0.1) {
        socket.pause();
        later(20, () => socket.resume());
      }
    });
    const hasBody = random.unit() < 0.5;
    const head = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n";
    socket.write(hasBody ? `${head}content-length: ${BODY.length}\r\n\r\n` : `${head}\r\n`);
    const faults = [
      () => later(20, () => socket.resetAndDestroy()),
      () => socket.end(BODY.slice(0, 1_000)),
      () => later(20, () => socket.end()),
      () => {},
    ];
    if (hasBody && random.unit() < 0.8) socket.write(BODY);
    if (random.unit() < 0.3) faults[Math.floor(random.unit() * faults.length)]?.();
  });
}
