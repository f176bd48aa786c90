// Creates the resumable streams of one thread (resumable-stream.ts), holds their shared state, and
// accepts peers' requests to resume one.
import type { Timer, Timers } from "../../../base/clock.ts";
import { FairSet } from "../../../base/fair-set.ts";
import type { MeshPeer, MeshTarget, Network, Stream } from "../../../base/net/net.ts";
import { claimKey, type MovedLink } from "../../../base/net/relay-state.ts";
import { Backlogs } from "./backlogs.ts";
import { CONTROL, ID_BYTES, type Resume, readId, readResume } from "./control-frame.ts";
import { stageForOpaque } from "./data-frame.ts";
import { type Receiver, stageForBacklog } from "./receiver.ts";
import { ResumableStream, type ResumableStreamDeps } from "./resumable-stream.ts";
import { Transport } from "./transport.ts";

export interface ResumableStreamsDeps
  extends Pick<ResumableStreamDeps, "soon" | "onCut" | "onResumed" | "onNotResumed"> {
  readonly network: Network;
  readonly timers: Timers;
  /** From a cryptographic generator. */
  randomBytes(count: number): Uint8Array;
}

/** A peer's request to resume a stream. */
export interface ResumeRequest {
  /** See claimKey(). */
  readonly key: string;
  readonly offsets: Resume;
  /** Closed if the peer has given up meanwhile. */
  readonly transport: Transport;
  /** Call it once the request is decided. `unknown` and `refused` also reply to the peer. */
  settle(outcome: "restored" | "unknown" | "refused"): void;
}

const STALL_POLL_MS = 500;
/** Per-thread limits. One more closes the oldest connection of the host that has the most. */
const FINISHING_MAX = 4_096;
const REQUESTS_MAX = 4_096;
const REQUEST_WITHIN_MS = 10_000;

export class ResumableStreams {
  readonly #resumeAlpn: string;
  readonly #deps: ResumableStreamDeps;
  readonly #stalled = new Set<Receiver>();
  readonly #finishing = new FairSet<Transport>(FINISHING_MAX);
  readonly #limits = new Map<Transport, Timer>();
  readonly #requests = new FairSet<() => void>(REQUESTS_MAX);

  constructor({ resumeAlpn }: { readonly resumeAlpn: string }, deps: ResumableStreamsDeps) {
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
      dialResume: (target, handler) => deps.network.dial({ ...target, alpn: resumeAlpn }, handler),
      watchStall: (receiver) => this.#watchStall(receiver),
      onFinishing: (transport, limitMs) => this.#linger(transport, limitMs),
      onFinished: (transport) => {
        this.#limits.get(transport)?.cancel();
        this.#limits.delete(transport);
        this.#finishing.delete(transport.inner.peerAddress, transport);
      },
    };
  }

  /** Bytes that streams have read but not yet delivered to their owners. */
  get backlogBytes(): number {
    return this.#deps.backlogs.bytes;
  }

  /** True if no peer is still reading a finished connection or waiting for a reply. */
  get isDrained(): boolean {
    return this.#limits.size === 0 && this.#requests.size === 0;
  }

  /**
   * Creates a stream on a connection that has just opened. `target` is undefined for an accepted
   * one.
   */
  open(inner: Stream, peer: MeshPeer, target: MeshTarget | undefined): ResumableStream {
    const resumable = this.#create(inner, peer, target);
    resumable.transport = new Transport(inner, resumable, this.#deps);
    return resumable;
  }

  /**
   * Creates a stream that follows the head of a 101. `preface` is that head, at the accepting end.
   * For `hasEnded`, see ResumableStream.beginTunnel().
   */
  openTunnel(
    inner: Stream,
    peer: MeshPeer,
    how: { readonly preface: Uint8Array } | { readonly target: MeshTarget; hasEnded: boolean },
  ): ResumableStream {
    const isDialled = "target" in how;
    const resumable = this.#create(inner, peer, isDialled ? how.target : undefined);
    const transport = new Transport(
      inner,
      resumable,
      this.#deps,
      isDialled ? undefined : how.preface,
    );
    resumable.beginTunnel(transport, isDialled && how.hasEnded);
    return resumable;
  }

  /** See ResumableStream.restore(). Policies see the address of the new connection. */
  restore(moved: MovedLink, unread: Uint8Array, transport: Transport | undefined): ResumableStream {
    const resumable = this.#create(transport?.inner ?? moved, moved.peer, moved.target);
    resumable.restore(moved, unread, transport);
    return resumable;
  }

  #create(
    { peerAddress, peerPort }: Pick<Stream, "peerAddress" | "peerPort">,
    peer: MeshPeer,
    target: MeshTarget | undefined,
  ): ResumableStream {
    return new ResumableStream({ peer, peerAddress, peerPort, target }, this.#deps);
  }

  /**
   * Returns false if the connection is not for a resumption. Otherwise `onRequest` gets its
   * request, if one arrives.
   */
  accept(stream: Stream, onRequest: (request: ResumeRequest) => void): boolean {
    const { mesh: peer, peerAddress } = stream;
    if (peer?.alpn !== this.#resumeAlpn) return false;
    const capacity = this.#requests.admit(peerAddress, () => true);
    if (typeof capacity === "object") capacity.evict();
    let hasRequest = false;
    const settle: ResumeRequest["settle"] = (outcome) => {
      limit.cancel();
      this.#requests.delete(peerAddress, drop);
      if (outcome === "refused") transport.abort();
      if (outcome !== "unknown") return;
      transport.send(CONTROL.unknown);
      transport.finish();
    };
    const drop = (): void => {
      transport.reset();
      settle("refused");
    };
    const limit = this.#deps.timers.after(REQUEST_WITHIN_MS, drop);
    const events = { onPayload: drop, onEndFrame: drop, onBreak: drop, onRoom() {} };
    const onControl: Transport["events"]["onControl"] = ({ kind, body }) => {
      if (hasRequest || kind !== CONTROL.resume) return drop();
      hasRequest = true;
      const offsets = readResume(body);
      onRequest({ key: claimKey(offsets.id, peer), offsets, transport, settle });
    };
    const transport: Transport = new Transport(stream, { ...events, onControl }, this.#deps);
    this.#requests.add(peerAddress, drop);
    return true;
  }

  #linger(transport: Transport, limitMs: number): void {
    const { peerAddress } = transport.inner;
    const capacity = this.#finishing.admit(peerAddress, () => true);
    if (typeof capacity === "object") capacity.evict.expire();
    this.#finishing.add(peerAddress, transport);
    const limit = this.#deps.timers.after(limitMs, () => transport.expire());
    this.#limits.set(transport, limit);
  }

  #watchStall(receiver: Receiver): void {
    if (this.#stalled.size === 0) this.#schedulePoll();
    this.#stalled.add(receiver);
  }

  #schedulePoll(): void {
    this.#deps.timers.after(STALL_POLL_MS, () => {
      for (const receiver of this.#stalled) if (!receiver.poll()) this.#stalled.delete(receiver);
      if (this.#stalled.size > 0) this.#schedulePoll();
    });
  }
}
