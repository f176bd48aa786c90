// Restores the conntrack entries of container connections after a flush (`conntrack -F`). Without
// an entry, packets are not redirected. The guard would reset the container's, and the agent's
// would come from an address unknown to the container. The kernel queues such packets to the agent
// (agent/redirect/plan/containers.ts), which recreates the entries of its own connections. Other
// packets go on to the guard, which passes only listed connections.
//
// A container may have several connections from one port, and the redirect changes the port of the
// later ones. All threads are therefore queried for a packet's owner.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { containerBridges } from "./host/container-bridges.ts";
import type { Loop } from "./loop/loop.ts";
import { localEnd } from "./loop/socket.ts";
import { ConntrackSocket } from "./netlink/conntrack-socket.ts";
import type { PacketEnds } from "./netlink/ip-packet.ts";
import { isConnected } from "./netlink/socket-owner.ts";

const ADDRESSES_FOR_MS = 1_000;
/** Packets checked per ADDRESSES_FOR_MS. The rest are dropped, and their senders retransmit. */
const CHECKS_MAX = 10_000;
/**
 * A thread that is too busy to reply may own the connection. The packet is then dropped, and its
 * sender retransmits.
 */
const REPLY_TIMEOUT_MS = 1_000;
const CALLS_MIN = 1_024;

/** Source and destination as the container sees them. */
export type CallEnds = Pick<PacketEnds, "from" | "to">;
/** `other`: the thread has a connection from that port to a different destination. */
export type FlowOwnership = "ours" | "other" | "none";

export interface ConntrackRestorerDeps {
  /**
   * The agent itself sent the packet to this container. Another thread may have the connection's
   * original destination.
   */
  onSent(container: OriginalDestination): void;
  /** Queries all threads. Each reply arrives through onReply(). */
  queryThreads(requestId: number, call: CallEnds): void;
}

interface PendingQuery {
  replies: number;
  resolve(ownership: FlowOwnership | "silence"): void;
}

export class ConntrackRestorer {
  readonly #loop: Loop;
  readonly #port: number;
  readonly #deps: ConntrackRestorerDeps;
  readonly #conntrack = new ConntrackSocket();
  readonly #queries = new Map<number, PendingQuery>();
  /** Starts at the wall time, so that ids differ from those of a thread that this one replaces. */
  #requestId: number;
  #addresses: readonly string[] = [];
  #sinceMs = Number.NEGATIVE_INFINITY;
  #checks = 0;

  constructor(loop: Loop, port: number, deps: ConntrackRestorerDeps) {
    this.#loop = loop;
    this.#port = port;
    this.#deps = deps;
    this.#requestId = loop.wallMs();
  }

  /** Calls back with whether the connection is, or may be, the agent's. */
  check({ from, to }: CallEnds, onResult: (mayBeOurs: boolean) => void): void {
    if (from.port === this.#port) {
      this.#deps.onSent(to);
      onResult(true);
      return;
    }
    const ends = this.#ends(from);
    if (++this.#checks > CHECKS_MAX) {
      onResult(true);
      return;
    }
    this.#query({ from, to }, (ownership) => {
      // A process that is being replaced has connections of its own.
      const at =
        ownership === "none" ? ends.find((end) => isConnected(this.#loop, end, from)) : undefined;
      if (at !== undefined) this.#conntrack.restore({ from, to, redirectedTo: at });
      onResult(ownership !== "none" || at !== undefined);
    });
  }

  #query(call: CallEnds, onResult: PendingQuery["resolve"]): void {
    const requestId = ++this.#requestId;
    const timeout = this.#loop.wheel.after(REPLY_TIMEOUT_MS, () => resolve("silence"));
    const resolve: PendingQuery["resolve"] = (ownership) => {
      timeout.cancel();
      this.#queries.delete(requestId);
      onResult(ownership);
    };
    this.#queries.set(requestId, { replies: 0, resolve });
    this.#deps.queryThreads(requestId, call);
  }

  /** Handles one thread's reply. `threads` is the total number of threads. */
  onReply(requestId: number, ownership: FlowOwnership, threads: number): void {
    const query = this.#queries.get(requestId);
    if (query === undefined) return;
    query.replies++;
    if (ownership !== "none" || query.replies >= threads) query.resolve(ownership);
  }

  /**
   * The possible local ends: REDIRECT targets an address of the bridge on which the packet arrived.
   */
  #ends({ address: of }: OriginalDestination): readonly OriginalDestination[] {
    const nowMs = this.#loop.nowMs();
    if (nowMs - this.#sinceMs > ADDRESSES_FOR_MS) {
      this.#addresses = containerBridges().flatMap(({ addresses }) => addresses);
      this.#sinceMs = nowMs;
      this.#checks = 0;
    }
    return this.#addresses
      .filter((address) => address.includes(":") === of.includes(":"))
      .map((address) => ({ address, port: this.#port }));
  }
}

/** An accepted connection. */
interface Accepted {
  readonly fd: number;
  readonly isOpen: boolean;
  readonly peerAddress: string;
  readonly peerPort: number;
}
interface ContainerCall extends CallEnds {
  readonly stream: Accepted;
}

/**
 * Remembers the original destinations of one thread's container connections. The kernel stores them
 * only in conntrack.
 */
export class ContainerCalls {
  readonly #loop: Loop;
  /** Keyed by the container's end as the agent sees it. */
  readonly #calls = new Map<string, ContainerCall>();
  /** Connections whose port the redirect changed, keyed by both ends as the container sees them. */
  readonly #changed = new Map<string, ContainerCall>();
  readonly #conntrack = new ConntrackSocket();
  #capacity = CALLS_MIN;

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  record(stream: Accepted, to: OriginalDestination | undefined): void {
    if (to === undefined) return;
    if (this.#calls.size >= this.#capacity) this.#forgetEnded();
    const seen = { address: stream.peerAddress, port: stream.peerPort };
    const at = localEnd(this.#loop, stream.fd);
    const port = this.#conntrack.originalPort({ at, from: seen }) ?? seen.port;
    const call = { stream, from: { address: seen.address, port }, to };
    this.#calls.set(keyOf(seen), call);
    if (port !== seen.port) this.#changed.set(keyOfBoth(call), call);
  }

  #forgetEnded(): void {
    for (const calls of [this.#calls, this.#changed])
      for (const [key, call] of calls) if (!call.stream.isOpen) calls.delete(key);
    this.#capacity = Math.max(CALLS_MIN, 2 * this.#calls.size);
  }

  /** Recreates a conntrack entry. `seen` is the container's end as the agent sees it. */
  restore(seen: OriginalDestination): void {
    const call = this.#calls.get(keyOf(seen));
    if (call !== undefined) this.#restore(call);
  }

  /**
   * Finds the owner of a packet that has no conntrack entry, and recreates the entry if this thread
   * owns it.
   */
  classify(ends: CallEnds): FlowOwnership {
    const one = this.#calls.get(keyOf(ends.from));
    const isIt = one !== undefined && keyOfBoth(one) === keyOfBoth(ends);
    const call = isIt ? one : this.#changed.get(keyOfBoth(ends));
    if (call === undefined) return one?.stream.isOpen === true ? "other" : "none";
    this.#restore(call);
    return "ours";
  }

  #restore({ stream, from, to }: ContainerCall): void {
    if (!stream.isOpen) return;
    const seenFrom = { address: stream.peerAddress, port: stream.peerPort };
    this.#conntrack.restore({ from, to, redirectedTo: localEnd(this.#loop, stream.fd), seenFrom });
  }
}

const keyOf = ({ address, port }: OriginalDestination): string => `${address} ${port}`;
const keyOfBoth = ({ from, to }: CallEnds): string => `${keyOf(from)} ${keyOf(to)}`;
