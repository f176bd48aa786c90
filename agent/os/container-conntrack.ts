// Connections of containers that conntrack has forgotten (`conntrack -F`). Nobody redirects their next packets: those of the container would leave in plaintext,
// those of the agent from an address that the container does not know. The kernel shows them to the agent instead (agent/redirect/plan/containers.ts), which tells
// conntrack of its own ones again. Others are older than the redirect, and go on.
//
// A container may have several connections from one port, and the redirect changes the port of the later ones. So all threads are asked whose a packet is.
import type { OriginalDestination } from "../base/net/net.ts";
import { containerBridges } from "./host/container-bridges.ts";
import type { Loop } from "./loop/loop.ts";
import { localEnd } from "./loop/socket.ts";
import { ConntrackSocket } from "./netlink/conntrack-socket.ts";
import type { PacketEnds } from "./netlink/ip-packet.ts";
import { isConnected } from "./netlink/socket-owner.ts";

const ADDRESSES_FOR_MS = 1_000;
/** Packets that are looked at in that time. Senders repeat the others, which are dropped. */
const CHECKS_MAX = 10_000;
/** A thread that is too busy to answer may have the connection: the packet is dropped, and its sender repeats it. */
const REPLY_TIMEOUT_MS = 1_000;
const CALLS_MIN = 1_024;

/** As the container has them. */
export type CallEnds = Pick<PacketEnds, "from" | "to">;
/** `another`: the thread has a connection from that port to somewhere else. */
export type FlowOwnership = "ours" | "another" | "none";

export interface ConntrackRestorerDeps {
  /** The agent itself sent to this container, and another thread may know where the connection was going. */
  onSent(container: OriginalDestination): void;
  /** Asks all threads; each answer comes by heard(). */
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
  /** Other than those of a thread in whose place this one is. */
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

  /** Tells whether the connection is the agent's, or may be. */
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

  /** One thread's answer; `threads`: how many there are. */
  onReply(requestId: number, ownership: FlowOwnership, threads: number): void {
    const query = this.#queries.get(requestId);
    if (query === undefined) return;
    query.replies++;
    if (ownership !== "none" || query.replies >= threads) query.resolve(ownership);
  }

  /** REDIRECT leads to an address of the bridge by which a packet came. */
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

/** Where the containers' connections of one thread were going: the kernel knows it by conntrack alone. */
export class ContainerCalls {
  readonly #loop: Loop;
  /** By the container's end as the agent sees it. */
  readonly #calls = new Map<string, ContainerCall>();
  /** Those whose port the redirect changed, by both ends as the container has them. */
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

  /** `seen`: the container's end as the agent sees it. */
  restore(seen: OriginalDestination): void {
    const call = this.#calls.get(keyOf(seen));
    if (call !== undefined) this.#restore(call);
  }

  /** Whose a packet is that conntrack does not know. */
  classify(ends: CallEnds): FlowOwnership {
    const one = this.#calls.get(keyOf(ends.from));
    const isIt = one !== undefined && keyOfBoth(one) === keyOfBoth(ends);
    const call = isIt ? one : this.#changed.get(keyOfBoth(ends));
    if (call === undefined) return one?.stream.isOpen === true ? "another" : "none";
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
