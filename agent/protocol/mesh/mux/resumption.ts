// Lets a mux stream outlive its session and its process (docs/design/upgrade.md). No byte is sent
// twice: both ends pause, and a new session continues the stream only if all offsets match.
//
//   flowing --`pause` sent--> pausing --the peer's `pause`--> detached --moveOut()--> a record
//      |  \<-----`decline`------/                             ^    |
//      \----the session of a checkpointed peer is reset------/     \--resumed--> flowing
//
// The dialling end resumes in place. The accepting end parks its relay, because the new session may
// belong to any thread. After its `accept` it is `confirming`, and sends no data until the peer has
// confirmed. An attempt that fails therefore changes no offset.
//
// A bulk transfer that delays other streams moves to a session of its own in the same way.
import { assert } from "../../../base/assert.ts";
import type { MeshPeer, MeshTarget, Stream } from "../../../base/net/net.ts";
import {
  type LinkOwner,
  type Movable,
  type MovedEnd,
  type MovedLink,
  NO_BYTES,
} from "../../../base/net/relay-state.ts";
import { FRAME, type FrameKind } from "./frame.ts";
import type { Receiver } from "./receiver.ts";
import { Redial, type RedialDeps, type RedialFailure } from "./redial.ts";

/** `Request` is a stream that carries a request to resume. */
export interface ResumptionDeps<Request extends Stream> extends RedialDeps<Request> {
  /** Runs the task after the current events, before the thread sleeps. */
  soon(task: () => void): void;
  /** Opens a session for TCP streams. `onOpen` is not called if that fails. */
  preconnect(target: MeshTarget, onOpen: () => void): void;
  onResumed(): void;
  onNotResumed(reason: RedialFailure): void;
}

/** The part of a MuxStream (stream.ts) that its resumption uses. */
interface ResumableStream<Request extends Stream> {
  readonly deps: ResumptionDeps<Request>;
  readonly receiver: Receiver;
  readonly resumeId: string | undefined;
  readonly isOpen: boolean;
  readonly isAttached: boolean;
  readonly isComplete: boolean;
  readonly hasFailed: boolean;
  mesh: MeshPeer | undefined;
  peerAddress: string;
  peerPort: number;
  sent: number;
  ownEnd: MovedLink["ownEnd"];
  isSuspended: boolean;
  sendFrame(kind: FrameKind): void;
  proceed(): void;
  catchUp(): void;
  watchLateReset(run: () => void): () => void;
  detach(): void;
  takeOver(request: Request): void;
  fail(code: string): void;
  reset(): void;
}

/** After a `decline`, up to this many calls of prepareMove() are skipped before the next `pause`. */
const SKIPS_MAX = 64;
/** A stream is isolated after it has sent this much, and has then delayed this many writes. */
const BULK_BYTES = 1 << 20;
const DELAYS_MAX = 4;

export class Resumption<Request extends Stream> implements Movable {
  readonly #stream: ResumableStream<Request>;
  /** Undefined at the accepting end. */
  #target: MeshTarget | undefined;
  #owner: LinkOwner | undefined;
  #state: "flowing" | "pausing" | "detached" | "confirming" = "flowing";
  /** Set once the stream has left its first session. */
  #id: string | undefined;
  #redial: Redial<Request> | undefined;
  #unwatchLateReset: (() => void) | undefined;
  /** See MovedLink. */
  #isAnnounced = false;
  #isCheckpointed = false;
  #isPeerCheckpointed = false;
  /** True if this process wants to move the stream. */
  #isLeaving = false;
  #declines = 0;
  #skips = 0;
  #delays = 0;

  constructor(stream: ResumableStream<Request>, target: MeshTarget | undefined) {
    this.#stream = stream;
    this.#target = target;
  }

  /**
   * Fills a new stream from a record. `request` is the peer's request to resume, whose address the
   * policies see. Call activate() or the stream's reset() next.
   */
  restore(moved: MovedLink, unread: Uint8Array, request: Request | undefined): void {
    const stream = this.#stream;
    this.#id = moved.id;
    this.#target = moved.target;
    this.#isAnnounced = moved.isAnnounced;
    stream.mesh = moved.peer;
    stream.peerAddress = (request ?? moved).peerAddress;
    stream.peerPort = (request ?? moved).peerPort;
    stream.sent = moved.sent;
    stream.ownEnd = moved.ownEnd;
    stream.isSuspended = true;
    stream.receiver.received = moved.received;
    stream.receiver.end = moved.hasPeerEnded ? "pending" : "none";
    stream.receiver.restore(unread);
    if (request !== undefined) stream.takeOver(request);
  }

  /** Called once the restored stream has its owner. */
  activate(): void {
    const stream = this.#stream;
    if (!stream.isOpen) return;
    stream.deps.soon(() => stream.catchUp());
    if (stream.isAttached) {
      this.#suspend("confirming");
      this.#sendAccept();
    } else if (!stream.isComplete) this.#detach(this.#isAnnounced);
  }

  // ---- Movable interface, for the relay

  setOwner(owner: LinkOwner): void {
    this.#owner = owner;
    if (this.#state !== "flowing") owner.freeze();
  }

  get canMove(): boolean {
    return this.#stream.isOpen && !this.#stream.hasFailed;
  }

  prepareMove(): boolean {
    const stream = this.#stream;
    this.#isLeaving = true;
    if (this.#skips-- <= 0) this.#pause(FRAME.pause);
    return !stream.isAttached;
  }

  moveOut(): MovedEnd {
    const stream = this.#stream;
    assert(!stream.isAttached, "a stream must leave its session before it moves");
    const { unread } = stream.receiver;
    this.#cancelRedial();
    stream.reset();
    return { end: this.#record(this.#isAnnounced), unsent: NO_BYTES, unread };
  }

  checkpoint(): MovedLink | "later" | "never" {
    const stream = this.#stream;
    if (!this.canMove || stream.isComplete) return "never";
    const isBusy = this.#state === "pausing" || stream.receiver.bufferedBytes > 0;
    return isBusy ? "later" : this.#record(false);
  }

  markCheckpointed(): void {
    this.#isCheckpointed = true;
    this.#stream.sendFrame(FRAME.checkpointed);
  }

  // ---- events from the stream

  /** Returns false on a protocol error. */
  onFrame(kind: FrameKind): boolean {
    if (kind === FRAME.checkpointed) this.#isPeerCheckpointed = true;
    else if (kind === FRAME.isolate) this.#onPeerIsolate();
    else if (kind === FRAME.pause) this.#onPeerPause();
    else if (kind === FRAME.accept && this.#state === "confirming") this.#flow();
    else if (kind === FRAME.decline && this.#state === "pausing") {
      this.#skips = Math.min(SKIPS_MAX, 2 ** this.#declines++);
      this.#flow();
    } else return false;
    return true;
  }

  onDelayedOther(): void {
    const stream = this.#stream;
    if (stream.sent < BULK_BYTES || ++this.#delays !== DELAYS_MAX) return;
    if (this.#target === undefined) stream.sendFrame(FRAME.isolate);
    else stream.deps.soon(() => this.#isolate());
  }

  /** The accepting end parks its relay at our `pause`, so only a redial can bring it the reset. */
  onResetSent(): void {
    if (this.#state !== "pausing" || this.#target === undefined) return;
    this.#isAnnounced = true;
    this.#startRedial(this.#target);
  }

  /** Returns true if the peer has only given up an attempt to resume. */
  onReset(): boolean {
    if (this.#state !== "confirming") return false;
    this.#detach(this.#isAnnounced);
    return true;
  }

  /**
   * Returns true if the stream waits for a resumption. A reset or FIN comes from a live kernel. A
   * timeout means that the peer's host is gone.
   */
  onSessionLost(code: string): boolean {
    if (code !== "ECONNRESET" && code !== "EPIPE") return false;
    if (!this.#isPeerCheckpointed) return this.onReset();
    this.#detach(false);
    return true;
  }

  /** Both directions have ended, so a pending `pause` gets no reply. */
  onComplete(): void {
    if (this.#state === "pausing") this.#flow();
  }

  /** The stream flows on until its new session is open, so a failed dial costs it nothing. */
  #isolate(): void {
    const { deps, resumeId, isAttached } = this.#stream;
    if (this.#target === undefined || this.#target.dedicatedTo !== undefined || !isAttached) return;
    this.#target = { ...this.#target, dedicatedTo: resumeId };
    deps.preconnect(this.#target, () => this.#pause(FRAME.isolate));
  }

  #pause(kind: FrameKind): void {
    if (!this.#stream.isAttached || this.#state !== "flowing") return;
    this.#stream.sendFrame(kind);
    this.#suspend("pausing");
  }

  /** The move is optional, so it must not put the relay at risk. */
  #onPeerIsolate(): void {
    if (this.#target !== undefined) this.#isolate();
    else if (this.#state === "pausing" || this.#owner?.isNearLimit === false) this.#onPeerPause();
    else this.#stream.sendFrame(FRAME.decline);
  }

  #onPeerPause(): void {
    if (this.#state !== "pausing") {
      const canResume = this.#target !== undefined || this.#owner?.canPark === true;
      this.#stream.sendFrame(canResume ? FRAME.pause : FRAME.decline);
      if (!canResume) return;
    }
    this.#detach(true);
  }

  #suspend(state: "pausing" | "detached" | "confirming"): void {
    this.#state = state;
    this.#stream.isSuspended = true;
    this.#owner?.freeze();
  }

  #flow(): void {
    this.#state = "flowing";
    this.#owner?.thaw();
    this.#stream.proceed();
  }

  #detach(isAnnounced: boolean): void {
    const [stream, target] = [this.#stream, this.#target];
    this.#id ??= stream.resumeId;
    this.#isAnnounced = isAnnounced;
    this.#isPeerCheckpointed = false;
    this.#suspend("detached");
    const parks = target === undefined || (this.#isLeaving && this.#owner?.canPark === true);
    if (!parks) this.#unwatchLateReset = stream.watchLateReset(() => this.#onLateReset());
    stream.detach();
    if (stream.ownEnd === "sent") stream.ownEnd = "due"; // the frame may be lost, and a second one is harmless
    if (parks) stream.deps.soon(() => this.#park());
    else this.#startRedial(target);
  }

  /** The peer has reset the stream after its `pause`, so it has parked no relay. */
  #onLateReset(): void {
    this.#cancelRedial();
    this.#stream.fail("ECONNRESET");
  }

  #cancelRedial(): void {
    this.#redial?.cancel();
    this.#forgetRedial();
  }

  #forgetRedial(): void {
    this.#unwatchLateReset?.();
    this.#unwatchLateReset = undefined;
    this.#redial = undefined;
  }

  /** A reset of the stream does not stop the redial, because the peer's parked relay must get it. */
  #startRedial(target: MeshTarget): void {
    const stream = this.#stream;
    this.#redial = new Redial({ ...this.#record(this.#isAnnounced), target }, stream.deps, {
      onResumed: (request) => {
        this.#forgetRedial();
        stream.takeOver(request);
        if (stream.isOpen) {
          this.#sendAccept();
          this.#flow();
          return;
        }
        stream.sendFrame(FRAME.accept); // without it, a reset would only end this attempt
        stream.sendFrame(FRAME.reset);
        stream.detach();
      },
      onNotResumed: (reason) => {
        this.#forgetRedial();
        if (!stream.isOpen) return;
        stream.deps.onNotResumed(reason);
        stream.fail("ECONNRESET");
      },
    });
  }

  #sendAccept(): void {
    const stream = this.#stream;
    stream.sendFrame(FRAME.accept);
    if (this.#isCheckpointed) stream.sendFrame(FRAME.checkpointed);
    stream.receiver.sendCredit();
    stream.deps.onResumed();
  }

  #park(): void {
    if (!this.#stream.isOpen) return;
    if (this.#owner?.canPark === true) this.#owner.park();
    else this.#stream.fail("ECONNRESET");
  }

  #record(isAnnounced: boolean): MovedLink {
    const { mesh, peerAddress, peerPort, sent, ownEnd, receiver, isComplete } = this.#stream;
    return {
      is: "link",
      id: this.#id ?? this.#stream.resumeId ?? "",
      peer: mesh as MeshPeer,
      peerAddress,
      peerPort,
      target: this.#target,
      sent,
      received: receiver.received,
      ownEnd: ownEnd === "sent" && !isComplete ? "due" : ownEnd,
      isAnnounced,
      hasPeerEnded: receiver.end !== "none",
    };
  }
}
