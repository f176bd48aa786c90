// Lets a mux stream outlive its session and its process (docs/design/upgrade.md). In the new session
// both ends exchange their offsets, and each sends exactly the bytes that the other lacks.
//
//   flowing --`pause` sent--> pausing --the peer's `pause`--> detached --moveOut()--> a record
//      |  \<-----`decline`------/                             ^    |
//      \--the session is lost, or a checkpointed peer exits--/     \--resumed--> flowing
//
// The dialling end resumes in place. The accepting end parks its relay, because the new session may
// belong to any thread. After a lost session it first waits in place (lost-sessions.ts). After its
// `resumed` it is `confirming`, and sends no data until the peer has confirmed. An attempt that fails
// therefore changes no offset.
//
// A bulk transfer that delays other streams moves to a session of its own in the same way.
import { assert } from "#agent/base/assert.ts";
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { Timer } from "#agent/base/clock.ts";
import type { MeshPeer, MeshTarget, Stream } from "#agent/base/net/net.ts";
import type { WindowBudget } from "#agent/base/net/window-budget.ts";
import {
  claimKey,
  type LinkOwner,
  type Movable,
  type MovedEnd,
  type MovedLink,
} from "#agent/contracts/mesh/relay-state.ts";
import { canResume, FRAME, type FrameKind, type Resume, type StreamType } from "./frame.ts";
import type { Receiver } from "./receiver.ts";
import { Redial, type RedialDeps, type RedialFailure } from "./redial.ts";
import { UnackedBytes } from "./unacked-bytes.ts";

/** `lost`: the connection was reset or replaced. `closed`: the peer's process has closed it. */
export interface SessionEnd {
  readonly cause: "lost" | "closed";
  readonly secret: string;
}

/** A stream that carries a request to resume. */
interface ResumeStream extends Stream {
  readonly missingBytes: number;
}

export interface ResumptionDeps<Request extends ResumeStream> extends RedialDeps<Request> {
  readonly budget: WindowBudget;
  /** The thread's accepted streams that wait for their peer to resume or confirm, by claimKey(). */
  readonly detached: Map<string, Resumption<Request>>;
  /** True once no peer can reach this thread, and the next process will take its relays. */
  isRestarting(): boolean;
  /** Runs the task after the current events, before the thread sleeps. */
  soon(task: () => void): void;
  /** Opens a session for TCP streams. `onOpen` is not called if that fails. */
  preconnect(target: MeshTarget, onOpen: () => void): void;
  onResumed(): void;
  onNotResumed(reason: RedialFailure | "bytes_lost"): void;
}

/** The part of a MuxStream (stream.ts) that its resumption uses. */
interface ResumableStream<Request extends ResumeStream> {
  readonly deps: ResumptionDeps<Request>;
  readonly receiver: Receiver;
  readonly resumeId: string | undefined;
  readonly isOpen: boolean;
  readonly type: StreamType;
  readonly isOpaque: boolean;
  readonly isClosing: boolean;
  readonly peerSerial: string | undefined;
  readonly isAttached: boolean;
  readonly isComplete: boolean;
  readonly hasFailed: boolean;
  mesh: MeshPeer | undefined;
  peerAddress: string;
  peerPort: number;
  sent: number;
  ownEnd: MovedLink["ownEnd"];
  isSuspended: boolean;
  sendFrame(kind: FrameKind, word?: number): void;
  sendData(bytes: Uint8Array, start: number, end: number): number;
  onSessionLost(code: string): void;
  proceed(): void;
  sendUrgent(): void;
  copyUnacked(): Uint8Array;
  catchUp(): void;
  watchLateReset(run: () => void): () => void;
  detach(): void;
  abandonSession(): void;
  takeOver(request: Request): void;
  fail(code: string): void;
  reset(): void;
}

/** After a `decline`, up to this many calls of prepareMove() are skipped before the next `pause`. */
const SKIPS_MAX = 64;
/** A stream is isolated after it has sent this much, and has then delayed this many writes. */
const BULK_BYTES = 1 << 20;
const DELAYS_MAX = 4;
/** Beyond this many waiting streams, the closed ones do not outlast an outage. */
const DETACHED_MAX = 16_384;

export class Resumption<Request extends ResumeStream> implements Movable {
  readonly #stream: ResumableStream<Request>;
  /** Undefined at the accepting end. */
  #target: MeshTarget | undefined;
  #owner: LinkOwner | undefined;
  #state: "flowing" | "pausing" | "detached" | "confirming" = "flowing";
  /** Set once the stream has left its first session. */
  #id: string | undefined;
  #redial: Redial<Request> | undefined;
  #unwatchLateReset: (() => void) | undefined;
  /** At the accepting end: limits the wait in place. */
  #wait: Timer | undefined;
  #unacked: UnackedBytes | undefined;
  /** See MovedLink. */
  #isAnnounced = false;
  #lostSession: string | undefined;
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

  /** True if a relay owns the stream. */
  get isRelayed(): boolean {
    return this.#owner !== undefined;
  }
  get #canPark(): boolean {
    return this.#owner?.canPark === true;
  }
  get #key(): string {
    return claimKey(this.#id ?? "", this.#stream.mesh as MeshPeer);
  }

  /**
   * Fills a new stream from a record. `request` is the peer's request to resume, whose address the
   * policies see. Call activate() or the stream's reset() next.
   */
  restore(
    moved: MovedLink,
    { unread = NO_BYTES, unacked = NO_BYTES }: Partial<MovedEnd>,
    request?: Request,
  ): void {
    const stream = this.#stream;
    this.#id = moved.id;
    this.#target = moved.target;
    this.#isAnnounced = moved.isAnnounced;
    this.#isCheckpointed = moved.isCheckpointed;
    this.#lostSession = moved.lostSession;
    stream.mesh = moved.peer;
    stream.peerAddress = (request ?? moved).peerAddress;
    stream.peerPort = (request ?? moved).peerPort;
    stream.sent = moved.sent;
    stream.ownEnd = moved.ownEnd;
    stream.isSuspended = true;
    stream.receiver.received = moved.received;
    stream.receiver.end = moved.hasPeerEnded ? "pending" : "none";
    stream.receiver.restore(unread);
    this.#addUnacked(unacked);
    if (request !== undefined) stream.takeOver(request);
  }

  /** Called once the restored stream has its owner. `resume` is the request that restore() got. */
  activate(resume?: Resume): void {
    const stream = this.#stream;
    if (!stream.isOpen) return;
    stream.deps.soon(() => stream.catchUp());
    if (resume !== undefined) this.#accept(resume);
    else if (!stream.isComplete) this.#detach();
  }

  // ---- for a stream in `detached`

  resumeInPlace(request: Request, resume: Resume): void {
    const stream = this.#stream;
    if (!canResume(this.#offsets, resume)) {
      request.reset();
      this.#giveUp("bytes_lost");
      return;
    }
    this.#id = resume.id;
    this.#lostSession ??= resume.lostSession;
    stream.takeOver(request);
    this.#accept(resume);
  }

  /** Returns false if the stream must stay on this thread. */
  tryPark(): boolean {
    if (!this.#canPark) return false;
    this.#park();
    return true;
  }

  /** A relay waits for the next process. Any other stream would only delay that process. */
  onRestart(): void {
    if (this.#state !== "detached") return;
    if (this.#canPark) this.#wait?.cancel();
    else this.#giveUp("timeout");
  }

  /** Fails the stream if either certificate of its last session is revoked. */
  failIfRevoked(isPeerRevoked: (serial: string) => boolean): void {
    const stream = this.#stream;
    if (isPeerRevoked(stream.peerSerial ?? "") || stream.deps.isOwnRevoked(stream.mesh?.as))
      stream.onSessionLost("EKEYREVOKED");
  }

  /**
   * Ends an unconfirmed attempt, because the peer has made another. Either one may be the stale one,
   * so this ends the whole session, which costs the peer no stream.
   */
  endAttempt(): void {
    const stream = this.#stream;
    stream.abandonSession();
    stream.deps.waits.onProgress(stream.peerAddress);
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
    const unacked = this.#unacked?.bytes.slice();
    this.#cancelRedial();
    stream.reset();
    return { end: this.describe(), unsent: NO_BYTES, unread, unacked };
  }

  checkpoint(): MovedLink | "later" | "never" {
    const stream = this.#stream;
    if (!this.canMove || stream.isComplete) return "never";
    const isBusy = this.#state === "pausing" || stream.receiver.bufferedBytes > 0;
    if (isBusy) return "later";
    return { ...this.describe(), isAnnounced: false, isCheckpointed: true, lostSession: undefined };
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
    this.#detach();
    return true;
  }

  /** Returns true if the stream waits to resume. `unacked` has its bytes that the peer may lack. */
  onSessionEnd({ cause, secret }: SessionEnd, unacked: Uint8Array): boolean {
    if (this.#stream.deps.isOwnRevoked(this.#stream.mesh?.as)) return false;
    if (cause === "closed" && !this.#isPeerCheckpointed) return this.onReset();
    this.#isAnnounced = false;
    this.#lostSession = cause === "lost" ? secret : undefined;
    this.#addUnacked(unacked);
    this.#detach();
    return true;
  }

  /** Sends the bytes that the peer lacks. The owner may write again after them. */
  resend(): void {
    const stream = this.#stream;
    if (this.#state !== "flowing") return;
    const bytes = this.#unacked?.bytes ?? NO_BYTES;
    const sent =
      bytes.length > 0 && stream.isAttached ? stream.sendData(bytes, 0, bytes.length) : 0;
    this.#unacked?.keepLast(bytes.length - sent);
    if (sent === bytes.length) stream.proceed();
  }

  onClosed(): void {
    this.#unacked?.keepLast(0);
    this.#stopWaiting();
    if (!this.#stream.isOpaque) this.#cancelRedial();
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
      const agrees = this.#target !== undefined || this.#canPark;
      this.#stream.sendFrame(agrees ? FRAME.pause : FRAME.decline);
      if (!agrees) return;
    }
    this.#isAnnounced = true;
    this.#addUnacked(this.#stream.copyUnacked()); // the session may be lost before it delivers them
    this.#detach();
  }

  #suspend(state: "pausing" | "detached" | "confirming"): void {
    this.#state = state;
    this.#stream.isSuspended = true;
    this.#owner?.freeze();
  }

  #flow(): void {
    assert(this.#state !== "flowing", "only a suspended stream flows again");
    this.#state = "flowing";
    this.#isAnnounced = false;
    this.#lostSession = undefined;
    this.#stopWaiting();
    this.#owner?.thaw();
    this.resend();
  }

  #addUnacked(earlier: Uint8Array): void {
    if (earlier.length === 0) return;
    this.#unacked ??= new UnackedBytes(this.#stream.peerAddress, this.#stream.deps.budget);
    this.#unacked.prepend(earlier);
  }

  #detach(): void {
    const stream = this.#stream;
    const target = this.#target;
    this.#id ??= stream.resumeId;
    this.#isPeerCheckpointed = false;
    this.#suspend("detached");
    const leaves = this.#isLeaving && this.#canPark;
    const redials = target !== undefined && !leaves;
    if (redials) this.#unwatchLateReset = stream.watchLateReset(() => this.#onLateReset());
    stream.detach();
    if (stream.ownEnd === "sent") stream.ownEnd = "due"; // the frame may be lost, and a second one is harmless
    this.#stopWaiting();
    if (redials) this.#startRedial(target);
    else if (leaves || this.#lostSession === undefined) stream.deps.soon(() => this.#park());
    else {
      stream.deps.detached.set(this.#key, this);
      const outlastsOutage = (): boolean => this.#outlastsOutage();
      const wait = { address: stream.peerAddress, isAnnounced: false, outlastsOutage };
      this.#wait = stream.deps.waits.start(wait, () => this.#giveUp("timeout"));
      if (stream.deps.isRestarting()) stream.deps.soon(() => this.onRestart());
    }
  }

  /** No connection limit counts a stream that its owner has closed, so a peer could pile them up. */
  #outlastsOutage(): boolean {
    const { isClosing, peerAddress, deps } = this.#stream;
    if (!isClosing) return true;
    const spareBytes = deps.budget.acquire(peerAddress, 1);
    deps.budget.release(peerAddress, spareBytes);
    return spareBytes > 0 && deps.detached.size <= DETACHED_MAX;
  }

  #stopWaiting(): void {
    const { detached } = this.#stream.deps;
    this.#wait?.cancel();
    if (this.#id !== undefined && detached.get(this.#key) === this) detached.delete(this.#key);
  }

  /** An HTTP stream is not counted, because its request has an access record, or it was idle. */
  #giveUp(reason: RedialFailure | "bytes_lost"): void {
    const stream = this.#stream;
    this.#stopWaiting();
    if (!stream.isOpen) return;
    if (stream.isOpaque && !stream.isClosing) stream.deps.onNotResumed(reason);
    stream.onSessionLost("ECONNRESET");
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
    assert(this.#redial === undefined, "a stream has one redial at a time");
    const link = { ...this.describe(), ...this.#offsets, type: stream.type, target };
    this.#redial = new Redial(link, stream.deps, {
      onResumed: (request) => {
        this.#forgetRedial();
        stream.takeOver(request);
        if (stream.isOpen) {
          stream.sendFrame(FRAME.accept);
          this.#onResumed(request.missingBytes);
          this.#flow();
          return;
        }
        stream.sendFrame(FRAME.accept); // without it, a reset would only end this attempt
        stream.sendFrame(FRAME.reset);
        stream.detach();
      },
      onNotResumed: (reason) => {
        this.#forgetRedial();
        this.#giveUp(reason);
      },
    });
  }

  #accept({ sent, received }: Resume): void {
    const stream = this.#stream;
    this.#wait?.cancel();
    if (this.#lostSession !== undefined) stream.deps.detached.set(this.#key, this);
    this.#suspend("confirming");
    stream.sendFrame(FRAME.resumed, sent - stream.receiver.received);
    this.#onResumed(stream.sent - received);
  }

  #onResumed(missingBytes: number): void {
    const stream = this.#stream;
    this.#unacked?.keepLast(missingBytes);
    if (this.#isCheckpointed) stream.sendFrame(FRAME.checkpointed);
    stream.sendUrgent();
    stream.receiver.sendCredit();
    stream.deps.onResumed();
  }

  #park(): void {
    if (!this.#stream.isOpen) return;
    if (this.#owner?.isMovable === true) this.#owner.park();
    else this.#stream.fail("ECONNRESET");
  }

  get #offsets(): Pick<Resume, "sent" | "received" | "unackedBytes"> {
    const { sent, receiver } = this.#stream;
    return { sent, received: receiver.received, unackedBytes: this.#unacked?.bytes.length ?? 0 };
  }

  /** `firstId` applies if the stream has never resumed. */
  describe(firstId = this.#stream.resumeId): MovedLink {
    const { mesh, peerAddress, peerPort, sent, ownEnd, receiver, isComplete } = this.#stream;
    return {
      is: "link",
      id: this.#id ?? firstId ?? "",
      peer: mesh as MeshPeer,
      peerAddress,
      peerPort,
      target: this.#target,
      sent,
      received: receiver.received,
      ownEnd: ownEnd === "sent" && !isComplete ? "due" : ownEnd,
      isAnnounced: this.#isAnnounced,
      isCheckpointed: this.#isCheckpointed,
      lostSession: this.#lostSession,
      hasPeerEnded: receiver.end !== "none",
    };
  }
}
