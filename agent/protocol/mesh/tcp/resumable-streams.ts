// The links of one thread (resumable-stream.ts): what they share, and the connections by which peers ask to resume one.
import type { Timer, Timers } from "../../../base/clock.ts";
import { Crowd } from "../../../base/fair-set.ts";
import type { MeshPeer, MeshTarget, Network, Stream } from "../../../base/net/net.ts";
import { claimKey, type MovedLink } from "../../../base/net/relay-state.ts";
import { Backlogs } from "./backlogs.ts";
import { CONTROL, ID_BYTES, type Resume, readId, readResume } from "./control-frame.ts";
import { stageForOpaque } from "./data-frame.ts";
import { type Inflow, stageForBacklog } from "./receiver.ts";
import { Link, type LinkDeps } from "./resumable-stream.ts";
import { Wire } from "./transport.ts";

export interface LinksDeps extends Pick<LinkDeps, "soon" | "onCut" | "onResumed" | "onNotResumed"> {
  readonly network: Network;
  readonly timers: Timers;
  /** From a cryptographic generator. */
  randomBytes(count: number): Uint8Array;
}

/** A peer's request to resume a link. */
export interface ResumeRequest {
  /** See claimKey(). */
  readonly key: string;
  readonly offsets: Resume;
  /** Closed if the peer gave up meanwhile. */
  readonly wire: Wire;
  /** Call it once the request is decided. `unknown` and `refused` also answer the peer. */
  settle(outcome: "restored" | "unknown" | "refused"): void;
}

const STALL_LOOK_MS = 500;
/** Of a thread. One more ends the oldest of the host that has most. */
const FINISHING_MAX = 4_096;
const REQUESTS_MAX = 4_096;
const REQUEST_WITHIN_MS = 10_000;

export class Links {
  readonly #resumeAlpn: string;
  readonly #deps: LinkDeps;
  readonly #stalled = new Set<Inflow>();
  readonly #finishing = new Crowd<Wire>(FINISHING_MAX);
  readonly #limits = new Map<Wire, Timer>();
  readonly #requests = new Crowd<() => void>(REQUESTS_MAX);

  constructor({ resumeAlpn }: { readonly resumeAlpn: string }, deps: LinksDeps) {
    this.#resumeAlpn = resumeAlpn;
    let stage: Uint8Array | undefined;
    let backlogStage: Uint8Array | undefined;
    this.#deps = {
      ...deps,
      backlogs: new Backlogs(),
      progress: new Map(),
      stage: () => (stage ??= stageForOpaque()),
      backlogStage: () => (backlogStage ??= stageForBacklog()),
      newId: () => readId(deps.randomBytes(ID_BYTES)),
      dialResume: (target, handler) =>
        deps.network.dial({ ...target, alpn: resumeAlpn, olderAlpns: undefined }, handler),
      watchStall: (inflow) => this.#watchStall(inflow),
      onFinishing: (wire, limitMs) => this.#linger(wire, limitMs),
      onFinished: (wire) => {
        this.#limits.get(wire)?.cancel();
        this.#limits.delete(wire);
        this.#finishing.delete(wire.inner.peerAddress, wire);
      },
    };
  }

  /** Bytes that links have read and their owners have not taken. */
  get backlogBytes(): number {
    return this.#deps.backlogs.bytes;
  }

  /** No peer still reads a finished connection or waits for an answer. */
  get isDrained(): boolean {
    return this.#limits.size === 0 && this.#requests.size === 0;
  }

  /** A new link on a connection that has just opened. `target`: undefined for an accepted one. */
  open(inner: Stream, peer: MeshPeer, target: MeshTarget | undefined): Link {
    const link = this.#linkOn(inner, peer, target);
    link.wire = new Wire(inner, link, this.#deps);
    return link;
  }

  /** A new link behind the head of a 101. `preface`: that head, at the end that accepted. `hasEnded`: see Link.beginTunnel(). */
  openTunnel(
    inner: Stream,
    peer: MeshPeer,
    how: { readonly preface: Uint8Array } | { readonly target: MeshTarget; hasEnded: boolean },
  ): Link {
    const isDialled = "target" in how;
    const link = this.#linkOn(inner, peer, isDialled ? how.target : undefined);
    const wire = new Wire(inner, link, this.#deps, isDialled ? undefined : how.preface);
    link.beginTunnel(wire, isDialled && how.hasEnded);
    return link;
  }

  /** See Link.restore(). Policies see the address of the new connection. */
  restore(moved: MovedLink, unread: Uint8Array, wire: Wire | undefined): Link {
    const link = this.#linkOn(wire?.inner ?? moved, moved.peer, moved.target);
    link.restore(moved, unread, wire);
    return link;
  }

  #linkOn(
    { peerAddress, peerPort }: Pick<Stream, "peerAddress" | "peerPort">,
    peer: MeshPeer,
    target: MeshTarget | undefined,
  ): Link {
    return new Link({ peer, peerAddress, peerPort, target }, this.#deps);
  }

  /** False: the connection does not ask for a resumption. Otherwise `onRequest` gets its request, if one comes. */
  accept(stream: Stream, onRequest: (request: ResumeRequest) => void): boolean {
    const { mesh: peer, peerAddress } = stream;
    if (peer?.alpn !== this.#resumeAlpn) return false;
    const room = this.#requests.makeRoom(peerAddress, () => true);
    if (typeof room === "object") room.ends();
    let hasAsked = false;
    const settle: ResumeRequest["settle"] = (outcome) => {
      limit.cancel();
      this.#requests.delete(peerAddress, drop);
      if (outcome === "refused") wire.abort();
      if (outcome !== "unknown") return;
      wire.send(CONTROL.unknown);
      wire.finish();
    };
    const drop = (): void => {
      wire.reset();
      settle("refused");
    };
    const limit = this.#deps.timers.after(REQUEST_WITHIN_MS, drop);
    const events = { onPayload: drop, onEndFrame: drop, onBreak: drop, onRoom() {} };
    const onControl: Wire["events"]["onControl"] = ({ kind, body }) => {
      if (hasAsked || kind !== CONTROL.resume) return drop();
      hasAsked = true;
      const offsets = readResume(body);
      onRequest({ key: claimKey(offsets.id, peer), offsets, wire, settle });
    };
    const wire: Wire = new Wire(stream, { ...events, onControl }, this.#deps);
    this.#requests.add(peerAddress, drop);
    return true;
  }

  #linger(wire: Wire, limitMs: number): void {
    const { peerAddress } = wire.inner;
    const room = this.#finishing.makeRoom(peerAddress, () => true);
    if (typeof room === "object") room.ends.expire();
    this.#finishing.add(peerAddress, wire);
    const limit = this.#deps.timers.after(limitMs, () => wire.expire());
    this.#limits.set(wire, limit);
  }

  #watchStall(inflow: Inflow): void {
    if (this.#stalled.size === 0) this.#lookSoon();
    this.#stalled.add(inflow);
  }

  #lookSoon(): void {
    this.#deps.timers.after(STALL_LOOK_MS, () => {
      for (const inflow of this.#stalled) if (!inflow.look()) this.#stalled.delete(inflow);
      if (this.#stalled.size > 0) this.#lookSoon();
    });
  }
}
