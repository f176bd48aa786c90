// One agent's data path without a kernel, for measuring the cost of our own code. Streams accept
// every write at once, and time stands still.

import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { DialTarget, MeshPeer, Network, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { standaloneScheduler } from "#agent/base/scheduler.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { TimerWheel } from "#agent/base/timer-wheel.ts";
import { AccessLog } from "#agent/observe/logs/access-log.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import { SERIES_TABLE_DEFAULTS, SeriesTable } from "#agent/observe/metrics/series.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { tokenDigest } from "#agent/pki/token-signature.ts";
import { AppConnections } from "#agent/protocol/http2/pools/app-connections.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import { DATA_PLANE_DEFAULTS } from "#agent/proxy/connection/config.ts";
import { DataPlane } from "#agent/proxy/data-plane.ts";
import { STREAM_ALPNS } from "#agent/proxy/upstream/mesh-alpn.ts";
import { bucketMemory, KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { snapshot } from "#test/support/mesh/mesh-fixture.ts";
import { muxDeps } from "#test/support/network/mux-deps.ts";

const RECEIVE_AT = 0;
const SCRATCH_AT = 131_072;
const STAGE_AT = 524_288;
const arena = new Uint8Array(1 << 20);

const tasks: (() => void)[] = [];
/** Runs the tasks that wait for the end of the loop iteration. */
function runSoon(): void {
  while (tasks.length > 0) for (const task of tasks.splice(0)) task();
}

export class TakingStream implements Stream {
  handler: StreamHandler;
  readonly mesh: MeshPeer | undefined;
  readonly isOpen = true;
  readonly peerAddress = "10.0.0.9";
  readonly peerPort = 1;
  readonly #onWrite: (stream: TakingStream, bytes: Uint8Array, start: number, end: number) => void;
  constructor(
    handler: StreamHandler,
    mesh: MeshPeer | undefined,
    onWrite: (stream: TakingStream, bytes: Uint8Array, start: number, end: number) => void,
  ) {
    this.handler = handler;
    this.mesh = mesh;
    this.#onWrite = onWrite;
  }
  write(bytes: Uint8Array, start: number, end: number): number {
    this.#onWrite(this, bytes, start, end);
    return end - start;
  }
  pause(): void {}
  resume(): void {}
  endWrite(): void {}
  close(): void {}
  reset(): void {
    throw new Error("a connection was refused");
  }
  /** Delivers one data event, and ends its loop iteration. */
  receive(bytes: Uint8Array): void {
    arena.set(bytes, RECEIVE_AT);
    this.handler.onData(this, arena, RECEIVE_AT, RECEIVE_AT + bytes.length);
    runSoon();
  }
}

export const IGNORED: StreamHandler = {
  onOpen() {},
  onData() {},
  onWritable() {},
  onEnd() {},
  onClose() {},
};

const fail = (error: unknown): never => {
  throw error;
};

/**
 * Creates a data plane. A stream from `onDial` opens at the end of the loop iteration.
 * `sharesConnections` multiplexes HTTP streams between agents, as the real agent does.
 */
export function planeOf(
  host: string,
  changes: Parameters<typeof snapshot>[1],
  onDial: (handler: StreamHandler) => TakingStream,
  sharesConnections = false,
): DataPlane {
  const http2 = sharedByThread(DATA_PLANE_DEFAULTS.headersMax, {
    budget: new TestWindowBudget(),
    soon: (task) => void tasks.push(task),
    now: () => 1_000,
    arrivals: { messages: 0 },
    timers: { after: fail },
    stage: { bytes: arena, start: STAGE_AT, end: STAGE_AT + 65_536 },
    webSocketKeys,
    bug: fail,
    count: (reason) => fail(new Error(reason)),
  });
  const network: Network = {
    scratch: { bytes: arena, start: SCRATCH_AT, end: SCRATCH_AT + 196_608 },
    dial: (_target: DialTarget, handler: StreamHandler): Stream => {
      const stream = onDial(handler);
      tasks.push(() => handler.onOpen(stream));
      return stream;
    },
  };
  const streams = new MuxPool(
    { alpns: STREAM_ALPNS, sessionAlpn: "streams", meshPort: 15_008 },
    {
      ...muxDeps(network, { nowMs: () => 1_000.5, after: () => ({ cancel: () => {} }) }),
      soon: (task) => void tasks.push(task),
      stage: { bytes: arena, start: STAGE_AT, end: STAGE_AT + 65_536 },
    },
  );
  const clock = { nowMs: () => 1_000.5, wallMs: () => 1_000 };
  const plane = new DataPlane(DATA_PLANE_DEFAULTS, {
    network: new AppConnections(sharesConnections ? streams : network, http2),
    http2,
    clock,
    wheel: new TimerWheel(clock.nowMs),
    scheduler: standaloneScheduler({ nowMs: () => 0, defer: http2.soon }),
    random: new SeededRandom(7),
    slots: new SharedSlots(new SharedArrayBuffer(65_536)),
    buckets: new KeyedBuckets([1, 2], bucketMemory(64)),
    metrics: new SeriesTable(SERIES_TABLE_DEFAULTS, () => {}),
    accessLog: new AccessLog("off", { write() {}, writeAudit() {} }),
    decisions: new DenialLog({ nonce: 1, hashSeed: 2 }, { wallMs: () => 1_000, log: SILENT_LOG }),
    log: SILENT_LOG,
    tokens: { digest: tokenDigest, verify: () => true, requestKeys: () => {} },
    hasUnaccepted: () => false,
    listenerUidAt: () => undefined,
    terminateMeshTls: () => {},
    defaultSourceTo: () => undefined,
    isLocalAddress: () => false,
    ownerOf: () => undefined,
    useName: () => {},
    shedElsewhere: () => {},
    bug: fail,
  });
  plane.swap(snapshot(host, changes));
  return plane;
}
