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
const LOOKS_MAX = 10_000;
/** A thread that is too busy to answer may have the connection: the packet is dropped, and its sender repeats it. */
const ANSWER_WITHIN_MS = 1_000;
const CALLS_MIN = 1_024;

/** As the container has them. */
export type CallEnds = Pick<PacketEnds, "from" | "to">;
/** `another`: the thread has a connection from that port to somewhere else. */
export type CallKnown = "ours" | "another" | "none";

export interface ForgottenCallsDeps {
  /** The agent itself sent to this container, and another thread may know where the connection was going. */
  onSent(container: OriginalDestination): void;
  /** Asks all threads; each answer comes by heard(). */
  ask(turn: number, call: CallEnds): void;
}

interface Question {
  answers: number;
  answer(known: CallKnown | "silence"): void;
}

export class ForgottenCalls {
  readonly #loop: Loop;
  readonly #port: number;
  readonly #deps: ForgottenCallsDeps;
  readonly #conntrack = new ConntrackSocket();
  readonly #questions = new Map<number, Question>();
  /** Other than those of a thread in whose place this one is. */
  #turn: number;
  #addresses: readonly string[] = [];
  #sinceMs = Number.NEGATIVE_INFINITY;
  #looks = 0;

  constructor(loop: Loop, port: number, deps: ForgottenCallsDeps) {
    this.#loop = loop;
    this.#port = port;
    this.#deps = deps;
    this.#turn = loop.wallMs();
  }

  /** Tells whether the connection is the agent's, or may be. */
  take({ from, to }: CallEnds, tell: (mayBeOurs: boolean) => void): void {
    if (from.port === this.#port) {
      this.#deps.onSent(to);
      tell(true);
      return;
    }
    const ends = this.#ends(from);
    if (++this.#looks > LOOKS_MAX) {
      tell(true);
      return;
    }
    this.#ask({ from, to }, (known) => {
      // A process that is being replaced has connections of its own.
      const at =
        known === "none" ? ends.find((end) => isConnected(this.#loop, end, from)) : undefined;
      if (at !== undefined) this.#conntrack.remind({ from, to, redirectedTo: at });
      tell(known !== "none" || at !== undefined);
    });
  }

  #ask(call: CallEnds, tell: Question["answer"]): void {
    const turn = ++this.#turn;
    const late = this.#loop.wheel.after(ANSWER_WITHIN_MS, () => answer("silence"));
    const answer: Question["answer"] = (known) => {
      late.cancel();
      this.#questions.delete(turn);
      tell(known);
    };
    this.#questions.set(turn, { answers: 0, answer });
    this.#deps.ask(turn, call);
  }

  /** One thread's answer; `threads`: how many there are. */
  heard(turn: number, known: CallKnown, threads: number): void {
    const question = this.#questions.get(turn);
    if (question === undefined) return;
    question.answers++;
    if (known !== "none" || question.answers >= threads) question.answer(known);
  }

  /** REDIRECT leads to an address of the bridge by which a packet came. */
  #ends({ address: of }: OriginalDestination): readonly OriginalDestination[] {
    const nowMs = this.#loop.nowMs();
    if (nowMs - this.#sinceMs > ADDRESSES_FOR_MS) {
      this.#addresses = containerBridges().flatMap(({ addresses }) => addresses);
      this.#sinceMs = nowMs;
      this.#looks = 0;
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
  #room = CALLS_MIN;

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  note(stream: Accepted, to: OriginalDestination | undefined): void {
    if (to === undefined) return;
    if (this.#calls.size >= this.#room) this.#forgetEnded();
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
    this.#room = Math.max(CALLS_MIN, 2 * this.#calls.size);
  }

  /** `seen`: the container's end as the agent sees it. */
  remind(seen: OriginalDestination): void {
    const call = this.#calls.get(keyOf(seen));
    if (call !== undefined) this.#remind(call);
  }

  /** Whose a packet is that conntrack does not know. */
  judge(ends: CallEnds): CallKnown {
    const one = this.#calls.get(keyOf(ends.from));
    const isIt = one !== undefined && keyOfBoth(one) === keyOfBoth(ends);
    const call = isIt ? one : this.#changed.get(keyOfBoth(ends));
    if (call === undefined) return one?.stream.isOpen === true ? "another" : "none";
    this.#remind(call);
    return "ours";
  }

  #remind({ stream, from, to }: ContainerCall): void {
    if (!stream.isOpen) return;
    const seenFrom = { address: stream.peerAddress, port: stream.peerPort };
    this.#conntrack.remind({ from, to, redirectedTo: localEnd(this.#loop, stream.fd), seenFrom });
  }
}

const keyOf = ({ address, port }: OriginalDestination): string => `${address} ${port}`;
const keyOfBoth = ({ from, to }: CallEnds): string => `${keyOf(from)} ${keyOf(to)}`;
