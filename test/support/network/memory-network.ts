// Implements the Network of agent/base/net/net.ts in memory, in virtual time, for data path tests
// and seeded simulation. It is harsher than a kernel: writes are accepted in random pieces, and
// events come at random moments. After each event the arena is filled with 0xDB, so code that keeps
// a reference to delivered bytes reads garbage.
import type { Random } from "#agent/base/clock.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import {
  type DialTarget,
  EDIT_HEADROOM,
  IGNORE,
  type MeshPeer,
  type Network,
  type Scratch,
  type Stream,
  type StreamHandler,
} from "#agent/base/net/net.ts";
import { PeerExpiry } from "#agent/base/net/peer-expiry.ts";
import { TAIL_BYTES_MAX } from "#agent/proxy/connection/config.ts";
import type { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type Fault, MemoryStream, type Step } from "./memory-stream.ts";

const POISON = 0xdb;
const POISON_STEP_BYTES = 512;
const RECEIVE_BYTES = 16_384;

export interface MemoryNetworkConfig {
  /** Bytes that one direction buffers before write() accepts no more. Default 65,536. */
  readonly windowBytes: number;
  /** Each piece is delayed by a random time up to this. Default 2. */
  readonly latencyMs: number;
  /** Accepts and delivers writes in pieces of random length. Default false. */
  readonly splits: boolean;
  /** Bounds an edited head. Default 65,536, a third of a real thread's. */
  readonly scratchBytes: number;
}
export const MEMORY_NETWORK_DEFAULTS: MemoryNetworkConfig = {
  windowBytes: 65_536,
  latencyMs: 2,
  splits: false,
  scratchBytes: 65_536,
};

/** By size. Events run one at a time, so all hosts share an arena, which stays in the CPU's cache. */
const arenas = new Map<number, Uint8Array>();

function arenaOf(bytes: number): Uint8Array {
  const arena = arenas.get(bytes) ?? new Uint8Array(bytes).fill(POISON);
  arenas.set(bytes, arena);
  return arena;
}

type Accept = (stream: Stream) => void;

interface MeshListener {
  readonly accept: Accept;
  /** The identity that serves a server name. Undefined rejects the handshake. */
  identityOf(serverName: string): string | undefined;
  /**
   * Supported ALPN protocols, in order of preference. Default: the protocol that the client dials.
   */
  readonly alpns?: readonly string[];
}

/** The network that joins all hosts of one test. */
export class MemoryFabric {
  readonly config: MemoryNetworkConfig;
  readonly clock: VirtualClock;
  readonly random: Random;
  readonly plain = new Map<string, Accept>();
  readonly mesh = new Map<string, MeshListener>();
  /** Maps each secondary address of a host to its primary address. */
  readonly others = new Map<string, string>();
  /** Dials to these `ADDRESS:PORT` targets never complete. */
  readonly silent = new Set<string>();
  /** Dials to these addresses fail at once, with this error code. */
  readonly unreachable = new Map<string, string>();
  /** The end of each identity's current certificate, in wall time. Default: never. */
  readonly notAfterMs = new Map<string, number>();
  nextPort = 32_768;
  /**
   * Fault injection hook. Called at each step of each stream that a host got from dial() or
   * accept().
   */
  faultAt: ((stream: MemoryStream, step: Step) => Fault | undefined) | undefined;

  constructor(config: Partial<MemoryNetworkConfig>, deps: { clock: VirtualClock; random: Random }) {
    this.config = { ...MEMORY_NETWORK_DEFAULTS, ...config };
    this.clock = deps.clock;
    this.random = deps.random;
  }

  /** The network as the processes of one host see it. */
  host(address: string): MemoryNetwork {
    return new MemoryNetwork(this, address);
  }

  expiryOf(identity: string): PeerExpiry | undefined {
    const notAfterMs = this.notAfterMs.get(identity);
    return notAfterMs === undefined ? undefined : new PeerExpiry(notAfterMs, this.clock);
  }

  later(task: () => void): void {
    this.clock.after(this.random.unit() * this.config.latencyMs, task);
  }
}

export class MemoryNetwork implements Network {
  readonly address: string;
  readonly scratch: Scratch;
  /** A separate region, including EDIT_HEADROOM, that is poisoned with the rest of the arena. */
  readonly stage: Scratch;
  readonly #fabric: MemoryFabric;
  readonly #arena: Uint8Array;

  constructor(fabric: MemoryFabric, address: string) {
    this.#fabric = fabric;
    this.address = address;
    const start = RECEIVE_BYTES + EDIT_HEADROOM;
    const { scratchBytes } = fabric.config;
    this.#arena = arenaOf(2 * start + scratchBytes);
    this.scratch = { bytes: this.#arena, start, end: start + scratchBytes };
    this.stage = { bytes: this.#arena, start: this.scratch.end, end: this.#arena.length };
  }

  listen(port: number, accept: Accept, address = this.address): void {
    this.#fabric.plain.set(`${address}:${port}`, accept);
  }

  listenMesh(port: number, listener: MeshListener): void {
    this.#fabric.mesh.set(`${this.address}:${port}`, listener);
  }

  unlisten(port: number, address = this.address): void {
    this.#fabric.plain.delete(`${address}:${port}`);
    this.#fabric.mesh.delete(`${address}:${port}`);
  }

  dial(target: DialTarget, handler: StreamHandler): MemoryStream {
    const fabric = this.#fabric;
    const from = target.is === "plain" && target.from !== undefined ? target.from : this.address;
    const local = new MemoryStream(fabric, this, handler, true);
    local.peerAddress = target.address;
    local.peerPort = target.port;
    local.fromPort = fabric.nextPort++;
    if (!fabric.silent.has(`${target.address}:${target.port}`)) {
      fabric.later(() => this.#connect(local, target, from));
    }
    return local;
  }

  /**
   * Returns a connected pair of streams: the host's end, then the test's end, as if the test had
   * dialled from `address`.
   */
  accept(
    handler: StreamHandler,
    from: { address: string; mesh?: MeshPeer },
  ): [MemoryStream, MemoryStream] {
    const fabric = this.#fabric;
    const remote = new MemoryStream(fabric, new MemoryNetwork(fabric, from.address), handler);
    const local = new MemoryStream(fabric, this, IGNORE, true);
    local.peerAddress = from.address;
    local.peerPort = fabric.nextPort++;
    local.mesh = from.mesh;
    local.join(remote);
    local.connected();
    return [local, remote];
  }

  #connect(local: MemoryStream, target: DialTarget, from: string): void {
    if (!local.isOpen) return;
    const fabric = this.#fabric;
    const isOfAgent = target.is === "mesh";
    const remote = new MemoryStream(fabric, fabric.host(target.address), IGNORE, isOfAgent);
    remote.peerAddress = from;
    remote.peerPort = local.fromPort;
    const accept =
      fabric.unreachable.get(target.address) ?? this.#listenerOf(target, local, remote);
    if (typeof accept === "string") {
      local.die({ is: "connect_failed", code: accept });
      return;
    }
    local.join(remote);
    local.opened();
    accept(remote);
  }

  /** Returns the listener's accept function, or the error code of the failed dial. */
  #listenerOf(target: DialTarget, local: MemoryStream, remote: MemoryStream): Accept | string {
    const { plain, mesh, others } = this.#fabric;
    const host = isLoopback(target.address) ? this.address : others.get(target.address);
    const keys = [target.address, host].map((address) => `${address}:${target.port}`);
    const find = <T>(listeners: ReadonlyMap<string, T>): T | undefined =>
      keys.map((key) => listeners.get(key)).find((one) => one !== undefined);
    // A probe never reaches the listening program.
    if (target.is === "plain" && target.isProbe === true)
      return (find(plain) ?? find(mesh)) ? () => {} : "ECONNREFUSED";
    if (target.is === "plain") return find(plain) ?? "ECONNREFUSED";
    const listener = find(mesh);
    if (listener === undefined) return "ECONNREFUSED";
    const identity = listener.identityOf(target.serverName);
    if (identity === undefined) return "ECONNRESET"; // no TLS alert names the cause
    if (!target.peers.includes(identity)) return "wrong_identity";
    const { alpn } = target;
    if (listener.alpns?.includes(alpn) === false) return "no_alpn";
    local.peerExpiry = this.#fabric.expiryOf(identity);
    remote.peerExpiry = this.#fabric.expiryOf(target.as);
    if (local.peerExpiry?.isExpired || remote.peerExpiry?.isExpired) return "expired";
    local.mesh = { identity, serverName: target.serverName, alpn };
    const { serverName, address: at } = target;
    remote.mesh = { identity: target.as, serverName, alpn, at, as: identity };
    return listener.accept;
  }

  /** Delivers bytes to a handler, then poisons the arena. */
  deliver(stream: MemoryStream, piece: Uint8Array): void {
    this.#arena.set(piece, 0);
    stream.handler.onData(stream, this.#arena, 0, piece.length);
    this.#arena.fill(POISON, 0, piece.length);
    this.#poisonFrom(piece.length);
    this.#poisonFrom(this.scratch.start);
    this.#poisonFrom(this.scratch.end - TAIL_BYTES_MAX);
    this.#poisonFrom(this.stage.start);
  }

  /** Each region is written from its start without gaps, so its rest is still poisoned. */
  #poisonFrom(start: number): void {
    const arena = this.#arena;
    let end = start + POISON_STEP_BYTES;
    while (end < arena.length && (arena[end] !== POISON || arena[end + 1] !== POISON))
      end += POISON_STEP_BYTES;
    arena.fill(POISON, start, end);
  }

  get pieceBytesMax(): number {
    return RECEIVE_BYTES;
  }
}
