// One stream of a mux session, with credit-based flow control. The data plane uses it like any
// other Stream.
//
//   queued --`open` sent--> awaiting `accept` (TCP) or the secret's `ack` (HTTP) --> open --> closed
//
// A stream sends nothing while it awaits, so it can still fail over if the peer is gone. The reply
// to a connect check can stand for `accept` (session.ts).
// An open stream leaves its session when both directions have ended, or to continue in another
// session (resumption.ts).

import { assert } from "#agent/base/assert.ts";
import type { PhaseDurations } from "#agent/base/format/phases.ts";
import { type KeepaliveControl, type Liveness, MIRROR_EVERY_MS } from "#agent/base/net/liveness.ts";
import {
  checkPartner,
  hasMark,
  IGNORE,
  type MeshPeer,
  type MeshTarget,
  type Multiplexed,
  type Stream,
  type StreamHandler,
  UNPROCESSED,
} from "#agent/base/net/net.ts";
import { type AgentChannel, MARK, type Mark } from "#agent/base/net/stream-capabilities.ts";
import type { MovedLink } from "#agent/contracts/mesh/relay-state.ts";
import {
  FRAME,
  type FrameKind,
  MARKS_FROM,
  NO_ACCEPT,
  ONLY_ENDPOINT,
  REQUIRES_READY,
  type Resume,
  resumeIdOf,
  STREAM_TYPES,
  type StreamType,
  WINDOW_BYTES,
  WINDOW_BYTES_MAX,
  writeResume,
  writeTiming,
} from "./frame.ts";
import type { FrameWriter } from "./frame-writer.ts";
import { Receiver, type ReceiverDeps } from "./receiver.ts";
import { Resumption, type ResumptionDeps, type SessionEnd } from "./resumption.ts";
import type { SessionPing } from "./session-ping.ts";
import type { SessionWindow } from "./session-window.ts";
import { sendUrgent } from "./urgent.ts";

/** Below the interval at which http2/ping-relay.ts repeats a check. */
const CHECK_GAP_MS = 100;
/** A `silence` frame expires, because its sender may crash or continue with another request. */
const SILENCE_VALID_MS = 3 * MIRROR_EVERY_MS;

export interface MuxStreamDeps extends ReceiverDeps, ResumptionDeps<MuxStream> {
  /** Called if a TCP stream fails because its session has ended. */
  onTruncated(): void;
}

/** The part of a MuxSession (session.ts) that its streams use. */
interface ParentSession
  extends Pick<Stream, "peerExpiry" | "peerSerial" | "localEnd" | "peerAddress" | "peerPort"> {
  readonly connection: Stream | undefined;
  readonly retirement: "none" | "requested" | "retired";
  readonly writer: FrameWriter;
  readonly ping: SessionPing;
  readonly window: SessionWindow;
  readonly lateResets: Map<number, () => void>;
  readonly secret: string | undefined;
  readonly isSecretAcked: boolean;
  /** Undefined at the accepting end. */
  readonly target: MeshTarget | undefined;
  peerFor(type: StreamType): MeshPeer | undefined;
  replace(stream: MuxStream): void;
  retire(): void;
  abandon(): void;
  /** Call it before forget(). resendLast() follows if the stream's last frames may be lost. */
  linger(stream: MuxStream): void;
  forget(stream: MuxStream): void;
}

export class MuxStream implements Stream, AgentChannel, Multiplexed, Liveness, KeepaliveControl {
  handler: StreamHandler;
  readonly type: StreamType;
  readonly deps: MuxStreamDeps;
  readonly receiver = new Receiver(this);
  /** The id in the current session. 0 while the stream is in none. */
  id = 0;
  /** Payload bytes since the stream began. */
  sent = 0;
  ownEnd: MovedLink["ownEnd"] = "none";
  /** True if the owner has closed the stream, and its last bytes wait for a new session. */
  isClosing = false;
  /** True while no data and no `end` may be sent. */
  isSuspended = false;
  /** Set on a stream that only carries this request. */
  resumeRequest: Resume | undefined;
  /** On such a stream, once it is open: the payload of `resumed`. */
  missingBytes = 0;
  /** True if the stream may try another session, because its first one may have been stale. */
  mayRedial = false;
  isSessionGone = false;
  marks = 0;
  isOnlyEndpoint = false;
  requiresReady = false;
  /** Set by the session of a dialled stream. */
  awaitsAccept = false;
  awaitsPong = false;
  wantsTiming = false;
  urgentOffset: number | undefined;
  /** The mark waits for the next write, so that flow control also limits the marks of a relay. */
  #isUrgentDue = false;
  #onPeerAlive: (() => void) | undefined;
  #nextCheckMs = 0;
  /** Until this time, the peer has reported that its program is silent. */
  #silentUntilMs = 0;
  #isMuted = false;
  #peerIdleSeconds: number | undefined;
  timing: PhaseDurations | undefined;
  mesh: MeshPeer | undefined;
  peerAddress = "";
  peerPort = 0;
  /** The current or last session. */
  #session: ParentSession | undefined;
  #state: "queued" | "awaiting" | "open" | "closed";
  #sendCredit = WINDOW_BYTES;
  /** The peer's base window at the last write. */
  #sendBaseBytes = WINDOW_BYTES;
  #isWriteBlocked = false;
  #isReset = false;
  #lingersOnClose = false;
  #owesPong = false;
  /** The error code to report once the buffered data has been delivered. */
  #pendingError: string | undefined;
  #resumption: Resumption<MuxStream> | undefined;

  constructor(type: StreamType, deps: MuxStreamDeps, handler: StreamHandler, isOpen: boolean) {
    this.type = type;
    this.deps = deps;
    this.handler = handler;
    this.#state = isOpen ? "open" : "queued";
  }

  get isOpen(): boolean {
    return this.#state === "open";
  }
  get isAttached(): boolean {
    return this.id !== 0;
  }
  get hasFailed(): boolean {
    return this.#pendingError !== undefined;
  }
  /** True once both directions have ended. */
  get isComplete(): boolean {
    return this.ownEnd === "sent" && this.receiver.end !== "none";
  }
  /** True for a TCP stream, and for an HTTP stream that has become a tunnel. */
  get isOpaque(): boolean {
    return this.type === "tcp" || this.#resumption?.isRelayed === true;
  }
  get isResumable(): boolean {
    return this.isOpen && this.type !== "connectCheck" && this.resumeRequest === undefined;
  }
  /** An HTTP client usually closes only when it no longer needs its request. */
  get #lingers(): boolean {
    return this.isResumable && (this.isOpaque || this.#isServer || this.#lingersOnClose);
  }
  get #isServer(): boolean {
    return this.#session?.target === undefined;
  }
  get agent(): AgentChannel {
    return this;
  }
  get multiplexed(): Multiplexed {
    return this;
  }
  get liveness(): Liveness | undefined {
    return this.isOpen ? this : undefined;
  }
  get keepalive(): KeepaliveControl {
    return this;
  }
  get isRetiring(): boolean {
    return this.#session?.retirement !== "none";
  }
  /** The peer authorizes each request. */
  get isAuthorizationOld(): boolean {
    return false;
  }
  get isSettling(): boolean {
    return false;
  }
  get parent(): Stream | undefined {
    return this.#session?.connection;
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.#session?.peerExpiry;
  }
  get baseWindowBytes(): number {
    return this.#session?.window.receiveBytes ?? WINDOW_BYTES;
  }
  get peerSerial(): string | undefined {
    return this.#session?.peerSerial;
  }
  get localEnd(): string | undefined {
    return this.#session?.localEnd;
  }
  get resumption(): Resumption<MuxStream> {
    this.#resumption ??= new Resumption<MuxStream>(this, this.#session?.target);
    return this.#resumption;
  }
  /** See resumeIdOf(). Undefined in no session, and if the peer has sent no secret. */
  get resumeId(): string | undefined {
    const secret = this.isAttached ? this.#session?.secret : undefined;
    return secret && resumeIdOf(secret, this.id);
  }

  // ---- Stream interface, for the owner

  write(bytes: Uint8Array, start: number, end: number): number {
    if (this.#state !== "open" || this.ownEnd !== "none" || this.isSuspended || this.id === 0) {
      this.#isWriteBlocked = true;
      const code = this.#pendingError;
      if (code !== undefined && (this.isOpaque || this.#isServer))
        this.deps.soon(() => this.#die(code));
      return 0;
    }
    if (this.#isUrgentDue) this.sendUrgent();
    const written = this.sendData(bytes, start, end);
    this.#isWriteBlocked = written < end - start;
    this.sent += written;
    return written;
  }

  markUrgent(afterBytes: number): void {
    this.urgentOffset = this.sent + afterBytes;
    this.#isUrgentDue = true;
  }

  /** Call it in a new session, before any data. */
  sendUrgent(): void {
    this.#isUrgentDue = false;
    sendUrgent(this);
  }

  lingerOnClose(): void {
    this.#lingersOnClose = true;
  }

  mark(mark: Mark): void {
    this.sendFrame(FRAME.mark, mark);
  }

  clearMarks(mark?: Mark): void {
    this.marks = mark === undefined ? 0 : this.marks & ~mark;
  }

  requestTiming(): void {
    this.timing = undefined;
    this.wantsTiming = true;
    this.sendFrame(FRAME.timingRequest);
  }

  reportTiming(durations: PhaseDurations): void {
    this.wantsTiming = false;
    this.sendFrame(FRAME.timing, writeTiming(durations));
  }

  checkPeer(onAlive: () => void): void {
    // Repeated checks must not fill the session's buffer, in an outage or in a peer's flood.
    const nowMs = this.deps.clock.nowMs();
    const mayRepeat = nowMs >= this.#nextCheckMs && !this.#session?.writer.isBlocked;
    const isRepeated = this.#onPeerAlive !== undefined;
    this.#onPeerAlive = onAlive;
    if (this.receiver.end !== "none" || this.hasFailed) onAlive();
    else if (!isRepeated || mayRepeat) {
      this.#nextCheckMs = nowMs + CHECK_GAP_MS;
      this.sendFrame(FRAME.peerCheck);
    }
  }

  /** A stream without a session is not silent: the peer's agent may be restarting while its app runs. */
  pollSilence(nowMs: number): boolean {
    if (nowMs < this.#silentUntilMs) return true;
    return this.isAttached && this.parent?.liveness?.pollSilence(nowMs) === true;
  }

  mute(isMuted: boolean): void {
    if (isMuted || this.#isMuted) this.#report(FRAME.silence, Number(isMuted));
    this.#isMuted = isMuted;
  }

  pollPeerIdleSeconds(): number | undefined {
    const seconds = this.#peerIdleSeconds;
    this.#peerIdleSeconds = undefined;
    return seconds;
  }

  lowerIdleSeconds(seconds: number): void {
    this.#report(FRAME.keepaliveIdle, seconds);
  }

  /** Such frames must not fill the session's buffer in an outage. */
  #report(kind: FrameKind, word: number): void {
    if (!this.isSuspended && !this.#session?.writer.isBlocked) this.sendFrame(kind, word);
  }

  ping(): void {
    if (!this.isOpen || !this.isAttached || this.awaitsPong) return;
    this.awaitsPong = true;
    this.sendFrame(FRAME.ping);
  }

  pause(): void {
    this.receiver.isPaused = true;
  }

  resume(): void {
    const { receiver } = this;
    if (!receiver.isPaused) return;
    receiver.isPaused = false;
    const isBehind = receiver.isBuffering || receiver.withholdsCredit;
    if (isBehind || receiver.end === "pending" || this.#owesPong || this.hasFailed)
      this.deps.soon(() => this.catchUp());
  }

  endWrite(): void {
    if (this.#state !== "open" || this.ownEnd !== "none") return;
    this.ownEnd = "due";
    this.#sendEnd();
  }

  /** Like closing a socket: half-closes, and unread or further data from the peer gets a reset. */
  close(): void {
    this.#sendPong();
    this.endWrite();
    const isRead = this.receiver.bufferedBytes === 0;
    if (isRead && this.ownEnd === "sent") {
      this.#leaveInOrder();
      this.closeWith(undefined);
    } else if (isRead && this.#lingers && !this.hasFailed) {
      this.isClosing = true;
      this.handler = IGNORE;
      this.receiver.isPaused = false;
    } else this.reset();
  }

  reset(): void {
    if (!this.isClosing) this.closeWith(FRAME.reset);
  }

  /** Closes the stream after one last frame. No event follows. */
  closeWith(kind: FrameKind | undefined): void {
    if (this.#state === "closed") return;
    if (kind !== undefined) this.sendFrame(kind);
    if (kind === FRAME.reset) this.#retainReset();
    this.#state = "closed";
    this.receiver.close();
    if (kind === FRAME.reset && this.isAttached) this.#resumption?.onResetSent();
    this.#resumption?.onClosed();
    this.detach();
  }

  /** If the reset were lost with its session, the app would keep its locks until the peer's timeout. */
  #retainReset(): void {
    const session = this.#session;
    if (session?.target === undefined || !this.isOpaque || !this.isResumable) return;
    this.#isReset = this.isAttached && !this.isSuspended;
    if (this.#isReset) session.linger(this);
  }

  // ---- for the receiver and the resumption

  sendFrame(kind: FrameKind, payload?: Uint8Array | number): void {
    if (!this.isAttached || this.#state === "queued") return;
    this.#session?.writer.writeControl(kind, this.id, payload);
    // A check is too small for a packet of its own while other streams are about to write.
    if (this.type === "connectCheck") this.#session?.writer.postponeFlush();
  }

  /** Sends as much as credit and session allow, and returns the count. */
  sendData(bytes: Uint8Array, start: number, end: number): number {
    assert(this.isAttached, "a stream sends data only in a session");
    const { writer, window } = this.#session as ParentSession;
    if (window.sendBytes < this.#sendBaseBytes)
      this.#release(this.#sendBaseBytes - window.sendBytes);
    this.#sendBaseBytes = window.sendBytes;
    const written = writer.writeData(this, bytes, start, Math.min(end, start + this.#sendCredit));
    this.#sendCredit -= written;
    assert(this.#sendCredit >= 0, "a stream sends only within its credit");
    return written;
  }

  /** See OutputBuffer.unackedPayloadOf(). */
  copyUnacked(): Uint8Array {
    assert(this.isAttached, "only a session has unacknowledged frames");
    return (this.#session as ParentSession).writer.output.unackedPayloadOf(this.id);
  }

  deliver(bytes: Uint8Array, start: number, end: number): void {
    this.handler.onData(this, bytes, start, end);
  }

  measureRttMs(): number {
    const { ping } = this.#session as ParentSession;
    ping.measure();
    return ping.rttMs;
  }

  /** Delivers the events that have waited for the owner. */
  catchUp(): void {
    const { receiver } = this;
    receiver.catchUp();
    if (receiver.isBuffering || this.#state !== "open") return;
    this.#sendPong();
    if (receiver.end === "pending") {
      receiver.end = "delivered";
      this.handler.onEnd(this);
    }
    if (this.#pendingError !== undefined) this.#die(this.#pendingError);
  }

  /** Ends `isSuspended`. */
  proceed(): void {
    this.isSuspended = false;
    this.#sendEnd();
    this.writable();
  }

  /** Continues in the place of a stream that has carried a request to resume. */
  takeOver(request: MuxStream): void {
    assert(!this.isAttached, "a stream is in at most one session");
    const session = request.#session as ParentSession;
    this.#session = session;
    this.id = request.id;
    session.replace(this);
    request.id = 0;
    request.closeWith(undefined);
    this.#sendCredit = 0;
    this.receiver.credit = 0;
    this.awaitsPong = false; // the pong may be lost, and a peer that resumes has reached its app
    this.#owesPong = false;
  }

  /** Calls `run` if the current session gets a reset after detach(). The result undoes that. */
  watchLateReset(run: () => void): () => void {
    const [id, handlers] = [this.id, this.#session?.lateResets];
    handlers?.set(id, run);
    return () => handlers?.delete(id);
  }

  abandonSession(): void {
    if (this.isAttached) this.#session?.abandon();
  }

  /** Leaves the session without a frame. */
  detach(): void {
    if (!this.isAttached) return;
    this.#session?.forget(this);
    this.id = 0;
  }

  /**
   * A TCP stream drops its unread bytes, unless their end or the peer's reset has arrived. A write
   * fails even then, because a program that is blocked in it would never read them. Neither would
   * an HTTP server that waits to send its response.
   */
  fail(code: string, isPeerReset = false): void {
    const { end, bufferedBytes } = this.receiver;
    this.detach();
    const isBlocked =
      this.ownEnd === "none" && (this.#isWriteBlocked || this.isSuspended || this.awaitsPong);
    const delivers = this.isOpaque
      ? (end === "pending" || (isPeerReset && this.receiver.isBuffering)) && !isBlocked
      : (end === "pending" || bufferedBytes > 0) && !(this.#isServer && this.#isWriteBlocked);
    // A revoked peer's buffered requests must not reach the application.
    if (delivers && code !== "EKEYREVOKED") this.#pendingError = code;
    else this.#die(code);
  }

  // ---- events from the session

  attach(session: ParentSession, id: number): void {
    this.#session = session;
    this.id = id;
    if (this.#state === "awaiting") this.#state = "queued";
    this.#copyPeer(session);
  }

  /** Sends the first frame of a dialled stream, unless it has left `session` meanwhile. */
  begin(session: ParentSession): void {
    if (this.#state !== "queued" || session !== this.#session) return;
    this.#state = "awaiting";
    this.#copyPeer(session);
    const skipsAccept = this.type === "tcp" && !this.awaitsAccept;
    const flags =
      (this.isOnlyEndpoint ? ONLY_ENDPOINT : 0) |
      (this.requiresReady ? REQUIRES_READY : 0) |
      (skipsAccept ? NO_ACCEPT : 0);
    const request = this.resumeRequest;
    if (request === undefined) this.sendFrame(FRAME.open, STREAM_TYPES.indexOf(this.type) | flags);
    else if (request.id !== undefined) this.sendFrame(FRAME.resume, writeResume(request));
    else this.sendFrame(FRAME.replace, Buffer.from(request.lostSession ?? "", "hex"));
  }

  /** A request that preceded the secret's `ack` could neither resume nor be repeated elsewhere. */
  openIfReady(): void {
    const isReady =
      this.type === "connectCheck" || (!this.awaitsAccept && this.#session?.isSecretAcked === true);
    if (this.#state === "awaiting" && isReady) this.#opened();
  }

  writable(): void {
    if (this.#state !== "open" || this.#sendCredit === 0) return;
    if (this.isSuspended) this.resumption.resend();
    else this.handler.onWritable(this);
  }

  reportSilence(): void {
    if (this.isOpen) this.handler.onSilence?.(this);
  }

  onDelayedOther(): void {
    if (this.isOpaque) this.resumption.onDelayedOther();
  }

  /** True if the peer may send a data frame of this length. */
  mayReceive(bytes: number): boolean {
    return this.#state === "open" && bytes <= this.receiver.credit && this.receiver.end === "none";
  }

  /** Returns false on a protocol error. `word` is the payload, if that is a word. */
  onFrame(kind: FrameKind, word: number): boolean {
    if (this.#state !== "open") return this.#state === "awaiting" && this.#onReply(kind, word);
    switch (kind) {
      case FRAME.credit:
        return this.#onCredit(word);
      case FRAME.release:
        return this.receiver.onRelease(word);
      case FRAME.reclaim:
        this.#release(this.#sendCredit);
        return true;
      case FRAME.end:
        this.#onPeerEnd();
        return true;
      case FRAME.reset:
        this.#onReset();
        return true;
      case FRAME.ping:
        if (this.#owesPong) return false;
        this.#owesPong = true;
        this.catchUp();
        return true;
      case FRAME.pong:
        if (!this.awaitsPong) return false;
        this.awaitsPong = false;
        this.deps.soon(() => this.writable());
        return true;
      case FRAME.mark:
        return this.#onMark(word);
      case FRAME.peerCheck:
        checkPartner(this, () => this.sendFrame(FRAME.peerAlive));
        return true;
      case FRAME.peerAlive:
        this.#onPeerAlive?.();
        this.#onPeerAlive = undefined;
        return true;
      case FRAME.silence:
        this.#silentUntilMs = word === 1 ? this.deps.clock.nowMs() + SILENCE_VALID_MS : 0;
        return word === 0 || word === 1;
      case FRAME.keepaliveIdle:
        this.#peerIdleSeconds = word;
        return word > 0;
      case FRAME.timingRequest:
        this.wantsTiming = true;
        return true;
      default:
        return this.resumption.onFrame(kind);
    }
  }

  #onMark(marks: number): boolean {
    if ((marks & ~MARKS_FROM[this.#isServer ? "dialler" : "acceptor"]) !== 0) return false;
    this.marks |= marks;
    return true;
  }

  /** Returns false on a protocol error: this end has not requested the report. */
  onTiming(durations: PhaseDurations): boolean {
    if (!this.wantsTiming) return false;
    this.wantsTiming = false;
    this.timing = durations;
    return true;
  }

  /** Returns true if the stream has left its ended session, and waits to resume. */
  outlive(end: SessionEnd, unacked: Uint8Array): boolean {
    return this.isResumable && this.resumption.onSessionEnd(end, unacked);
  }

  /** Delivers the last bytes and `end` of the former stream `id`, or its reset, in a stream without an owner. */
  resendLast({ secret }: SessionEnd, id: number, unacked: Uint8Array): void {
    const link = this.resumption.describe(resumeIdOf(secret, id));
    const rest = new MuxStream(this.type, this.deps, IGNORE, true);
    rest.isClosing = true;
    rest.lingerOnClose(); // the next session may be lost too
    rest.resumption.restore({ ...link, ownEnd: "due", lostSession: secret }, { unacked });
    rest.resumption.activate();
    if (this.#isReset) rest.closeWith(undefined); // its redial goes on, and brings the reset
  }

  copyPeerOf({ mesh, peerAddress, peerPort }: MuxStream): void {
    this.mesh = mesh;
    this.peerAddress = peerAddress;
    this.peerPort = peerPort;
  }

  /** `code` is an errno name, or a MeshRefusal if the session never opened. */
  onSessionLost(code: string): void {
    this.isSessionGone = true;
    const isRelaying = this.isResumable && this.isOpaque && !this.isClosing;
    if (isRelaying && this.receiver.end === "none") this.deps.onTruncated();
    this.fail(code);
  }

  #copyPeer(session: ParentSession): void {
    this.mesh = session.peerFor(this.type);
    this.peerAddress = session.peerAddress;
    this.peerPort = session.peerPort;
  }

  #opened(): void {
    assert(this.#state === "awaiting", "a stream opens once");
    this.#state = "open";
    this.mayRedial = false;
    this.handler.onOpen(this);
  }

  #onReply(kind: FrameKind, word: number): boolean {
    const request = this.resumeRequest;
    if (kind === (request?.id === undefined ? FRAME.accept : FRAME.resumed)) {
      if (word > (request?.unackedBytes ?? 0)) return false;
      this.missingBytes = word;
      this.#opened();
    } else if (kind === FRAME.misdirected) {
      this.#session?.retire();
      this.#die("misdirected");
    } else if (kind === FRAME.reset) this.#die("refused");
    else if (kind === FRAME.decline) this.#die("overloaded");
    else if (kind === FRAME.unknown) this.#die("unknown");
    else return false;
    return true;
  }

  /** Gives up at most `bytesMax` of the credit beyond the base window. */
  #release(bytesMax: number): void {
    const { window } = this.#session as ParentSession;
    const bytes = Math.max(0, Math.min(bytesMax, this.#sendCredit - window.sendBytes));
    this.#sendCredit -= bytes;
    this.sendFrame(FRAME.release, bytes);
  }

  #onCredit(bytes: number): boolean {
    if (this.#sendCredit === 0) this.deps.soon(() => this.writable());
    this.#sendCredit += bytes;
    return bytes > 0 && this.#sendCredit <= WINDOW_BYTES_MAX;
  }

  /** A resumed stream repeats its `end`. */
  #onPeerEnd(): void {
    if (this.receiver.end === "none") this.receiver.end = "pending";
    this.#leaveIfComplete();
    this.catchUp();
  }

  #onReset(): void {
    if (this.#resumption?.onReset() === true) return;
    const isUnprocessed =
      this.type === "tcp" && hasMark(this, MARK.unprocessed) && this.receiver.received === 0;
    this.fail(isUnprocessed ? UNPROCESSED : "ECONNRESET", !isUnprocessed);
  }

  #sendPong(): void {
    if (this.#owesPong) this.sendFrame(FRAME.pong);
    this.#owesPong = false;
  }

  #sendEnd(): void {
    if (this.ownEnd !== "due" || this.isSuspended || !this.isAttached) return;
    this.ownEnd = "sent";
    this.sendFrame(FRAME.end);
    this.#leaveIfComplete();
    if (this.isClosing) this.close();
  }

  #leaveIfComplete(): void {
    if (!this.isComplete) return;
    this.#leaveInOrder();
    this.#resumption?.onComplete();
  }

  #leaveInOrder(): void {
    if (this.isAttached && this.#lingers) this.#session?.linger(this);
    this.detach();
  }

  #die(code: string): void {
    if (this.#state === "closed") return;
    const wasOpen = this.#state === "open";
    this.closeWith(undefined);
    this.handler.onClose(this, { is: wasOpen ? "failed" : "connect_failed", code });
  }
}
