// The Network of agent/base/net/net.ts in memory, on virtual time: for tests of the data path and for seeded simulation. It is nastier
// than a kernel: writes are taken in random pieces, events come at random moments, and after each event the arena is filled
// with 0xDB, so whoever keeps a reference to bytes it was only shown sends or compares rubbish.
import type { Random } from "../../../agent/base/clock.ts";
import { isLoopback } from "../../../agent/base/net/ip-text.ts";
import {
  type DialTarget,
  EDIT_HEADROOM,
  IGNORE,
  type MeshPeer,
  type Network,
  type Scratch,
  type Stream,
  type StreamHandler,
} from "../../../agent/base/net/net.ts";
import type { VirtualClock } from "../base/virtual-clock.ts";
import { type Fault, MemoryStream, type Step } from "./memory-stream.ts";

const POISON = 0xdb;
const RECEIVE_BYTES = 16_384;
const SCRATCH_BYTES = 65_536;

export interface MemoryNetworkConfig {
  /** Bytes a direction holds before write() takes no more. Default 65,536. */
  readonly windowBytes: number;
  /** Every piece takes between 0 and this long. Default 2. */
  readonly latencyMs: number;
  /** Take writes, and deliver them, in pieces of random length. Default false. */
  readonly splits: boolean;
}
export const MEMORY_NETWORK_DEFAULTS: MemoryNetworkConfig = {
  windowBytes: 65_536,
  latencyMs: 2,
  splits: false,
};

type Accept = (stream: Stream) => void;

interface MeshListener {
  readonly accept: Accept;
  /** Who answers for a server name; undefined refuses the handshake. */
  identityOf(serverName: string): string | undefined;
  /** What it speaks, the one to take of several first. Default: what is dialled. */
  readonly alpns?: readonly string[];
}

/** All hosts of one test. */
export class MemoryFabric {
  readonly config: MemoryNetworkConfig;
  readonly clock: VirtualClock;
  readonly random: Random;
  readonly plain = new Map<string, Accept>();
  readonly mesh = new Map<string, MeshListener>();
  /** Further addresses of hosts, each with the one that its host is known by here. */
  readonly others = new Map<string, string>();
  /** Dials to these never come to an end. */
  readonly silent = new Set<string>();
  nextPort = 32_768;
  /** Asked at each step of each stream that a network gave to its host by dial() or accept(). */
  faultAt: ((stream: MemoryStream, step: Step) => Fault | undefined) | undefined;

  constructor(config: Partial<MemoryNetworkConfig>, deps: { clock: VirtualClock; random: Random }) {
    this.config = { ...MEMORY_NETWORK_DEFAULTS, ...config };
    this.clock = deps.clock;
    this.random = deps.random;
  }

  /** What the processes of one host see. */
  host(address: string): MemoryNetwork {
    return new MemoryNetwork(this, address);
  }

  later(task: () => void): void {
    this.clock.after(this.random.unit() * this.config.latencyMs, task);
  }
}

export class MemoryNetwork implements Network {
  readonly address: string;
  readonly scratch: Scratch;
  /** A place of its own, EDIT_ROOM included, that becomes worthless as the arena does. */
  readonly stage: Scratch;
  readonly #fabric: MemoryFabric;
  readonly #arena = new Uint8Array(
    RECEIVE_BYTES + EDIT_HEADROOM + SCRATCH_BYTES + RECEIVE_BYTES + EDIT_HEADROOM,
  ).fill(POISON);

  constructor(fabric: MemoryFabric, address: string) {
    this.#fabric = fabric;
    this.address = address;
    const start = RECEIVE_BYTES + EDIT_HEADROOM;
    this.scratch = { bytes: this.#arena, start, end: start + SCRATCH_BYTES };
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

  /** A pair of connected streams: the far end is the test's, as if it had dialled from `address`. */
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
    const accept = this.#listenerOf(target, local, remote);
    if (typeof accept === "string") {
      local.die({ is: "connect_failed", code: accept });
      return;
    }
    local.join(remote);
    local.opened();
    accept(remote);
  }

  /** Who takes the connection, or why nobody does. */
  #listenerOf(target: DialTarget, local: MemoryStream, remote: MemoryStream): Accept | string {
    const { plain, mesh, others } = this.#fabric;
    const host = isLoopback(target.address) ? this.address : others.get(target.address);
    const keys = [target.address, host].map((address) => `${address}:${target.port}`);
    const find = <T>(listeners: ReadonlyMap<string, T>): T | undefined =>
      keys.map((key) => listeners.get(key)).find((one) => one !== undefined);
    // No program hears of a probe.
    if (target.is === "plain" && target.isProbe === true)
      return (find(plain) ?? find(mesh)) ? () => {} : "ECONNREFUSED";
    if (target.is === "plain") return find(plain) ?? "ECONNREFUSED";
    const listener = find(mesh);
    if (listener === undefined) return "ECONNREFUSED";
    const identity = listener.identityOf(target.serverName);
    if (identity === undefined) return "unknown_server_name";
    if (!target.peers.includes(identity)) return "wrong_identity";
    const offers = [target.alpn, ...(target.olderAlpns ?? [])];
    const alpn = (listener.alpns ?? [target.alpn]).find((one) => offers.includes(one));
    if (alpn === undefined) return "no_alpn";
    local.mesh = { identity, serverName: target.serverName, alpn };
    const as = target.serverName === "" ? { as: identity } : {};
    const { serverName, address: at } = target;
    remote.mesh = { identity: target.as, serverName, alpn, at, ...as };
    return listener.accept;
  }

  /** Shows bytes to a handler, then makes them worthless. */
  deliver(stream: MemoryStream, piece: Uint8Array): void {
    this.#arena.set(piece, 0);
    stream.handler.onData(stream, this.#arena, 0, piece.length);
    this.#arena.fill(POISON);
  }

  get pieceBytesMax(): number {
    return RECEIVE_BYTES;
  }
}
