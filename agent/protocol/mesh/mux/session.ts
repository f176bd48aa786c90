// A mux session: one TLS connection between two agents and the streams multiplexed over it. A peer
// that exceeds a limit or violates the protocol is disconnected.
//
//   connecting --> open --close()--> closing, until the peer has read everything --> over
//
// Silence ends no open stream. It retires the session, and silent-session.ts replaces it. If the
// connection is reset, the session is lost, and its streams resume in another one (resumption.ts).
import { NO_BYTES, readWord } from "#agent/base/bytes.ts";
import {
  type CloseReason,
  IGNORE,
  type MeshPeer,
  type MeshTarget,
  type Stream,
  type StreamHandler,
  UNREACHABLE,
} from "#agent/base/net/net.ts";
import { USER_TIMEOUT_MS_MAX, userTimeoutMsOf } from "#agent/contracts/mesh/user-timeout.ts";
import {
  FRAME,
  type Frame,
  type FrameKind,
  NO_ACCEPT,
  ONLY_ENDPOINT,
  REQUIRES_READY,
  type Resume,
  readResume,
  readSecret,
  readTiming,
  replaceRequest,
  SECRET_BYTES,
  STREAM_TYPES,
  type StreamType,
  WORD_BYTES,
} from "./frame.ts";
import { type FrameEvents, FrameReader } from "./frame-reader.ts";
import { FrameWriter } from "./frame-writer.ts";
import type { OutputBufferDeps } from "./output-buffer.ts";
import type { SessionEnd } from "./resumption.ts";
import { SessionPing } from "./session-ping.ts";
import { SessionWindow, shareOf } from "./session-window.ts";
import { type ReplacementDeps, requestReplacement } from "./silent-session.ts";
import { MuxStream, type MuxStreamDeps } from "./stream.ts";
import { receiveUrgent } from "./urgent.ts";

/**
 * Maximum concurrent streams, and new streams in one read. A stream that is reset at once has still
 * cost a socket, which stays open until the loop iteration ends. Further streams are refused.
 */
export const STREAMS_MAX = 1_024;
/** A session is replaced at this stream id, long before ids overflow. */
const LAST_ID = 2 ** 30;
/** An `ack` for this many bytes joins other output. One for ACK_BYTES_MAX gets a write of its own. */
const ACK_BYTES_MIN = 4_096;
const ACK_BYTES_MAX = 131_072;
/** The limit of `lingering`. Further streams lose their last bytes if the session is lost. */
const LINGERING_MAX = 16_384;
/** The errors of a connection that the network, or a tool such as `ss -K`, may have reset. */
const RESETS = ["ECONNRESET", "EPIPE", "ECONNABORTED"];
/** A connection reports its peer's silence within this time. */
const SILENCE_DELAY_MS_MAX = 10_000;
/** A connection that a connect check has admitted reaches the session within this time. */
const CHECK_VALID_MS = 2;

/** A stream that has left its session after its `end` or `reset`, which precedes `endOffset` in the output. */
interface Lingering {
  readonly stream: MuxStream;
  readonly id: number;
  readonly endOffset: number;
}

export interface MuxSessionDeps extends MuxStreamDeps, OutputBufferDeps, ReplacementDeps {
  /** Counts the thread's ended streams whose last frames are not acknowledged. */
  readonly lingering: { count: number };
  /** The names that streams report as their ALPN. */
  readonly alpns: Readonly<Record<StreamType, string>>;
  /** A session has lowered its window. The others should follow before their data arrives. */
  onWindowLowered(): void;
  /** From a cryptographic generator. */
  randomBytes(count: number): Uint8Array;
  /** Reports an internal error. Only this connection is closed. */
  bug(error: unknown): void;
}

export interface MuxSessionEvents {
  /** Called when the peer opens a stream. It must set the stream's handler. */
  onStream?(stream: MuxStream): void;
  /** Called when the secret of an accepted session has arrived. */
  onSecret?(session: MuxSession): void;
  /** The peer has stopped responding. A dialled session retires afterwards. */
  onSilence?(): void;
  /** Called when the dialled connection is open, after its streams were notified. */
  onOpen?(session: MuxSession): void;
  /** No more streams may be opened on this dialled session. */
  onRetired?(session: MuxSession): void;
  /** A stream with `mayRedial` has left this session, and needs another one. */
  onRedial?(stream: MuxStream): void;
  /** The last stream has left. */
  onEmpty?(session: MuxSession): void;
  onOver(session: MuxSession): void;
}

export class MuxSession implements StreamHandler, FrameEvents {
  readonly copiesInput = true;
  readonly writer: FrameWriter;
  readonly ping: SessionPing;
  readonly window: SessionWindow;
  /** Handlers for a reset of the streams that have left this session and are redialling, by id. */
  readonly lateResets = new Map<number, () => void>();
  /** Undefined at the accepting end. */
  readonly target: MeshTarget | undefined;
  /** Set it to the result of the dial. */
  connection: Stream | undefined;
  /** Hex. */
  secret: string | undefined;
  /** The highest stream id so far. */
  lastId = 0;
  /** True if the session was lost while its peer could still open streams. */
  mayLackStreams = false;
  /** `requested`: we sent `retire`, and the peer has not acknowledged it yet. */
  retirement: "none" | "requested" | "retired" = "none";
  /** The peer has sent `retire`. */
  hasPeerRetired = false;
  /** True once this end has opened a stream other than a connect check. */
  hasTraffic = false;
  readonly #deps: MuxSessionDeps;
  readonly #events: MuxSessionEvents;
  readonly #reader: FrameReader;
  readonly #streams = new Map<number, MuxStream>();
  readonly #peers: Partial<Record<StreamType, MeshPeer>> = {};
  #state: "connecting" | "open" | "closing" | "over" = "connecting";
  #opensInRead = 0;
  /** Dialled streams that need no reply, until their owners get onOpen. */
  readonly #opening: MuxStream[] = [];
  /** When the peer last replied to a connect check. */
  #checkedMs = Number.NEGATIVE_INFINITY;
  /** Closed streams whose late frames have got a reset. One for each frame could overflow the writer. */
  readonly #resetIds = new Set<number>();
  /** The stream whose payload is being read. Undefined if the payload is discarded. */
  #reading: MuxStream | undefined;
  readonly #lingering: Lingering[] = [];
  /** Set while the peer is silent. */
  #stopReplacing: (() => void) | undefined;
  #userTimeoutMs: number;
  /** The earliest time at which the latest silence reaches the user timeout. */
  #timeoutDueMs = Number.NEGATIVE_INFINITY;

  /** For an accepted connection, omit `target` and call onOpen(). */
  constructor(deps: MuxSessionDeps, events: MuxSessionEvents, target?: MeshTarget) {
    this.#deps = deps;
    this.#events = events;
    this.target = target;
    this.#userTimeoutMs = userTimeoutMsOf(target ?? {});
    this.#reader = new FrameReader(target === undefined ? "dialler" : "acceptor", this);
    this.writer = new FrameWriter({
      clock: deps.clock,
      soon: deps.soon,
      onOverflow: () => this.reset(),
      budget: deps.budget,
      freeChunks: deps.freeChunks,
      beforeFlush: () => this.#acknowledge(ACK_BYTES_MIN),
    });
    this.window = new SessionWindow(deps.budget, (bytes) =>
      this.writer.writeControl(FRAME.window, 0, bytes),
    );
    this.ping = new SessionPing(deps.clock, () => this.writer.writeControl(FRAME.sessionPing, 0));
  }

  get isConnecting(): boolean {
    return this.#state === "connecting";
  }
  /** True if new streams should use another session. */
  get isExpiring(): boolean {
    return this.lastId >= LAST_ID || this.writer.isFlooded || this.peerExpiry?.isExpiring === true;
  }
  /** True if the last bytes of a closed stream wait for a silent peer. */
  get isDelivering(): boolean {
    return this.#stopReplacing !== undefined && this.#lingering.length > 0;
  }
  /** True once the peer has acknowledged the secret. One that rejects our certificate never does. */
  get isSecretAcked(): boolean {
    return this.writer.output.ackedOffset > 0;
  }
  get hasSuspendedStream(): boolean {
    return [...this.#streams.values()].some(({ isSuspended }) => isSuspended);
  }
  get streamCount(): number {
    return this.#streams.size;
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.connection?.peerExpiry;
  }
  get peerSerial(): string | undefined {
    return this.connection?.peerSerial;
  }
  get localEnd(): string | undefined {
    return this.connection?.localEnd;
  }
  get peerAddress(): string {
    return this.connection?.peerAddress ?? "";
  }
  get peerPort(): number {
    return this.connection?.peerPort ?? 0;
  }

  /** Undefined while the session is connecting. */
  peerFor(type: StreamType): MeshPeer | undefined {
    const peer = this.connection?.mesh;
    if (peer === undefined || this.isConnecting) return undefined;
    this.#peers[type] ??= { ...peer, alpn: this.#deps.alpns[type] };
    return this.#peers[type];
  }

  // ---- streams

  /** Adds a dialled stream. Its handler later gets onOpen or onClose(connect_failed). */
  add(stream: MuxStream): void {
    stream.attach(this, ++this.lastId);
    this.#streams.set(stream.id, stream);
    this.hasTraffic ||= stream.type !== "connectCheck";
    const skipsAccept = stream.type === "tcp" && this.#maySkipAccept(stream);
    stream.awaitsAccept = stream.type === "tcp" && !skipsAccept;
    if (this.#state !== "open") return;
    // onOpen must not run inside the dial. It precedes the flush, so one write has its bytes too.
    if (!stream.awaitsAccept && this.#opening.push(stream) === 1)
      this.#deps.soon(this.#reportOpened);
    stream.begin(this); // at once, because the peer requires ascending ids
    if (skipsAccept) this.writer.postponeFlush(); // the next iteration reads the client's first bytes
  }

  /**
   * `accept` shows that the peer had this session half a round trip ago, and so does the reply to a
   * connect check. A stream that could fail over still waits, so that no endpoint is faster than others.
   */
  #maySkipAccept({ isOnlyEndpoint, requiresReady, resumeRequest }: MuxStream): boolean {
    if (requiresReady) return false; // a resumption would lose the flag
    if (!isOnlyEndpoint || resumeRequest !== undefined || !this.isSecretAcked) return false;
    return this.#deps.clock.nowMs() - this.#checkedMs <= CHECK_VALID_MS;
  }

  readonly #reportOpened = (): void => {
    for (const stream of this.#opening.splice(0)) if (this.has(stream)) stream.openIfReady();
  };

  has(stream: MuxStream): boolean {
    return this.#streams.get(stream.id) === stream;
  }

  replace(stream: MuxStream): void {
    this.#streams.set(stream.id, stream);
  }

  linger(stream: MuxStream): void {
    const { lingering } = this.#deps;
    if (lingering.count >= LINGERING_MAX || this.#state === "over") return;
    lingering.count++;
    if (this.target !== undefined) this.ping.requireConfirmation(); // close() must wait for them
    this.#lingering.push({ stream, id: stream.id, endOffset: this.writer.output.endOffset });
  }

  forget(stream: MuxStream): void {
    this.#streams.delete(stream.id);
    this.writer.waiting.delete(stream);
    if (this.#reading === stream) this.#reading = undefined;
    if (this.#state === "over") return;
    // An HTTP response confirms its request, but nothing confirms the last bytes of a relay.
    if (stream.isOpaque && !this.isConnecting) this.ping.requireConfirmation();
    if (this.#streams.size === 0) this.#events.onEmpty?.(this);
  }

  /** Stops opening streams. The accepting end tells its peer to stop. */
  retire(): void {
    if (this.retirement !== "none" || this.#state === "over") return;
    if (this.target === undefined) {
      this.retirement = "requested";
      this.writer.writeControl(FRAME.retire, 0);
      return;
    }
    this.retirement = "retired";
    this.#events.onRetired?.(this);
    if (this.#streams.size === 0) this.#events.onEmpty?.(this);
  }

  /** Closes a retired session without streams. The caller is responsible for the timeout. */
  close(): void {
    if (this.#state !== "open") return;
    this.#state = "closing";
    this.ping.startConfirming();
    this.onWritable();
  }

  reset(code = "ECONNABORTED"): void {
    this.connection?.reset();
    this.#over(code);
  }

  /** Resets the connection. The streams resume in another session. */
  abandon(): void {
    this.connection?.reset();
    this.#over("ECONNRESET", "lost");
  }

  /** Fails the requests to resume, whose owners retry. Call it if the connection is slow to open. */
  failResumeRequests(): void {
    for (const stream of this.#streams.values())
      if (stream.resumeRequest !== undefined) stream.onSessionLost("ETIMEDOUT");
  }

  /** For an idle thread. */
  releaseMemory(): void {
    const { output } = this.writer;
    // The peer acknowledges everything with its pong.
    if (output.inFlightBytes > ACK_BYTES_MIN || this.#lingering.length > 0) this.ping.measure();
    output.releaseMemory();
  }

  #closeIfDelivered(): void {
    if (this.#state === "closing" && this.ping.isConfirmed && !this.writer.hasUnsent) this.onEnd();
  }

  /** Without a `cause`, all streams fail. */
  #over(code: string, cause?: SessionEnd["cause"]): void {
    if (this.#state === "over") return;
    const { secret } = this;
    const end = cause !== undefined && secret !== undefined ? { cause, secret } : undefined;
    const unacked = end && this.writer.output.unackedPayloads();
    this.#state = "over";
    this.mayLackStreams = end?.cause === "lost" && this.retirement !== "retired";
    this.retirement = "retired";
    this.#reader.stop();
    this.writer.close();
    this.#stopReplacing?.();
    this.#events.onOver(this); // first, because a failed stream's owner may redial at once and must not get this session
    // All streams detach before any owner runs, because an owner may close other streams.
    const streams = [...this.#streams.values()];
    const resuming = streams.filter(
      (stream) => end !== undefined && stream.outlive(end, unacked?.get(stream.id) ?? NO_BYTES),
    );
    for (const { stream, id } of this.#takeLingering(Number.POSITIVE_INFINITY))
      if (end?.cause === "lost") stream.resendLast(end, id, unacked?.get(id) ?? NO_BYTES);
    for (const stream of this.#streams.values()) this.#drop(stream, code);
    for (const stream of resuming) stream.reportSilence();
  }

  #takeLingering(untilOffset: number): readonly Lingering[] {
    const later = this.#lingering.findIndex(({ endOffset }) => endOffset > untilOffset);
    const count = later < 0 ? this.#lingering.length : later;
    this.#deps.lingering.count -= count;
    return this.#lingering.splice(0, count);
  }

  #drop(stream: MuxStream, code: string): void {
    if (!stream.mayRedial) {
      stream.onSessionLost(code);
      return;
    }
    stream.mayRedial = false;
    stream.detach();
    this.#events.onRedial?.(stream);
  }

  #acknowledge(bytesMin: number): void {
    const { wholeBytes } = this.#reader;
    if (wholeBytes < bytesMin) return;
    this.#reader.wholeBytes = 0;
    this.writer.writeControl(FRAME.ack, 0, wholeBytes);
  }

  // ---- connection events

  /** Streams that have not opened go elsewhere. The owners of the others decide for themselves. */
  onSilence(): void {
    const { target, secret } = this;
    this.#timeoutDueMs = this.#deps.clock.nowMs() + this.#userTimeoutMs - SILENCE_DELAY_MS_MAX;
    this.#events.onSilence?.();
    if (target === undefined || secret === undefined || this.#stopReplacing !== undefined) return;
    this.retire();
    for (const stream of this.#streams.values()) {
      if (stream.isResumable) stream.reportSilence();
      else {
        stream.sendFrame(FRAME.reset);
        this.#drop(stream, "ETIMEDOUT");
      }
    }
    if (this.#state === "over" || !this.isSecretAcked) return;
    const [first] = this.#streams.values(); // its type selects the kind of session
    const request = replaceRequest(secret, first?.type);
    this.#stopReplacing = requestReplacement(target, request, this.#deps, () => this.abandon());
    this.ping.whenReplied(() => {
      this.#stopReplacing?.();
      this.#stopReplacing = undefined;
    });
  }

  /** The dialler cannot notice this, and only its next connection can have smaller segments. */
  onBlackHole(): void {
    if (this.target === undefined && this.retirement === "none") this.abandon();
  }

  onOpen(connection: Stream): void {
    if (this.#state !== "connecting") return;
    this.#state = "open";
    this.connection = connection;
    this.writer.open(connection);
    connection.handler = this;
    connection.tlsControl?.watchSilence();
    this.window.share = shareOf(connection.mesh);
    this.window.update();
    if (this.target === undefined) return;
    const secret = this.#deps.randomBytes(SECRET_BYTES);
    this.secret = readSecret(secret, 0);
    this.writer.writeControl(FRAME.secret, 0, secret);
    if (this.target.keepalive !== undefined)
      this.writer.writeControl(FRAME.userTimeout, 0, this.#userTimeoutMs / 1_000);
    const streams = [...this.#streams.values()];
    for (const stream of streams) stream.begin(this);
    for (const stream of streams) stream.openIfReady();
    if (this.#state === "open") this.#events.onOpen?.(this);
  }

  onData(_connection: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#opensInRead = 0;
    try {
      if (this.#opening.length > 0) this.#reportOpened(); // a server may speak first
      if (!this.#reader.read(bytes, start, end)) this.reset("EPROTO");
      this.#acknowledge(ACK_BYTES_MAX);
      if (this.window.update()) this.#deps.onWindowLowered();
    } catch (error) {
      this.#deps.bug(error);
      this.reset();
    }
  }

  onWritable(): void {
    this.writer.proceed();
    this.#closeIfDelivered();
  }

  /** Anyone on the path can forge a FIN, so only an `end` frame completes a stream. */
  onEnd(): void {
    this.connection?.close();
    this.#over("ECONNRESET", "closed");
  }

  onClose(_connection: Stream, reason: CloseReason): void {
    if (reason.is === "ended") this.#over("ECONNRESET", "closed");
    else this.#over(reason.code, this.#isLostBy(reason.code) ? "lost" : undefined);
  }

  /**
   * If data cannot leave the host, Linux gives up after tcp_retries2 probes, despite the user timeout
   * (tcp_probe_timer). Keepalive probes count too, so 15 s without a route can suffice.
   */
  #isLostBy(code: string): boolean {
    if (UNREACHABLE.includes(code)) return this.#deps.clock.nowMs() < this.#timeoutDueMs;
    return RESETS.includes(code);
  }

  // ---- frames

  onDataFrame(id: number, length: number): void {
    this.#reading = this.#streams.get(id);
    if (this.#reading?.type === "connectCheck") this.#checkedMs = this.#deps.clock.nowMs();
    if (!(this.#reading?.mayReceive(length) ?? this.#onFrameOfClosed(FRAME.data, id)))
      this.reset("EPROTO");
  }

  onPayload(bytes: Uint8Array, start: number, end: number): void {
    this.#reading?.receiver.take(bytes, start, end);
  }

  onFrame({ kind, stream: id, length }: Readonly<Frame>, bytes: Uint8Array, at: number): void {
    const word = length === WORD_BYTES ? readWord(bytes, at) : 0;
    let isValid: boolean;
    if (id === 0) isValid = this.#onSessionFrame(kind, bytes, at);
    else if (kind === FRAME.open) isValid = this.#onPeerOpen(id, word);
    else if (kind === FRAME.resume) isValid = this.#onPeerResume(id, readResume(bytes, at));
    else if (kind === FRAME.replace)
      isValid = this.#onPeerResume(id, replaceRequest(readSecret(bytes, at)));
    else isValid = this.#onStreamFrame(kind, id, word, bytes, at);
    if (!isValid) this.reset("EPROTO");
  }

  // The methods below return false on a protocol error.

  #onStreamFrame(
    kind: FrameKind,
    id: number,
    word: number,
    bytes: Uint8Array,
    at: number,
  ): boolean {
    const stream = this.#streams.get(id);
    if (stream === undefined) return this.#onFrameOfClosed(kind, id);
    if (kind === FRAME.urgent) return receiveUrgent(stream, bytes, at);
    return kind === FRAME.timing
      ? stream.onTiming(readTiming(bytes, at))
      : stream.onFrame(kind, word);
  }

  #onFrameOfClosed(kind: FrameKind, id: number): boolean {
    const needsReset = kind === FRAME.data || kind === FRAME.pause || kind === FRAME.isolate;
    if (kind === FRAME.ping) this.writer.writeControl(FRAME.pong, id);
    else if (kind === FRAME.reset) this.lateResets.get(id)?.();
    else if (needsReset && !this.#resetIds.has(id)) {
      if (this.#resetIds.size >= STREAMS_MAX) this.#resetIds.clear();
      this.#resetIds.add(id);
      this.writer.writeControl(FRAME.reset, id);
    }
    return id <= this.lastId;
  }

  #onPeerResume(id: number, resume: Resume | undefined): boolean {
    return resume !== undefined && this.#onPeerOpen(id, STREAM_TYPES.indexOf(resume.type), resume);
  }

  #onPeerOpen(id: number, word: number, resume?: Resume): boolean {
    const type = STREAM_TYPES[word & ~(ONLY_ENDPOINT | NO_ACCEPT | REQUIRES_READY)];
    if (type === undefined || id <= this.lastId || this.retirement === "retired") return false;
    this.lastId = id;
    if (this.#streams.size >= STREAMS_MAX || ++this.#opensInRead > STREAMS_MAX) {
      this.writer.writeControl(resume === undefined ? FRAME.reset : FRAME.decline, id);
      return true;
    }
    const stream = new MuxStream(type, this.#deps, IGNORE, true);
    stream.attach(this, id);
    stream.resumeRequest = resume;
    stream.isOnlyEndpoint = (word & ONLY_ENDPOINT) !== 0;
    stream.requiresReady = (word & REQUIRES_READY) !== 0;
    this.#streams.set(id, stream);
    if (resume !== undefined) stream.receiver.credit = 0;
    else if (type === "tcp" && (word & NO_ACCEPT) === 0) stream.sendFrame(FRAME.accept);
    this.#events.onStream?.(stream);
    return true;
  }

  #onAck(bytes: number): boolean {
    const wasSecretAcked = this.isSecretAcked;
    if (!this.writer.onAck(bytes)) return false;
    if (!wasSecretAcked) for (const stream of [...this.#streams.values()]) stream.openIfReady();
    if (this.#lingering.length > 0) this.#takeLingering(this.writer.output.ackedOffset);
    return true;
  }

  #onSecret(secret: string): boolean {
    if (this.secret !== undefined) return false;
    this.secret = secret;
    this.#acknowledge(0);
    this.#events.onSecret?.(this);
    return true;
  }

  #onUserTimeout(ms: number): boolean {
    if (ms === 0 || ms > USER_TIMEOUT_MS_MAX || this.lastId > 0) return false;
    this.#userTimeoutMs = ms;
    this.connection?.tlsControl?.setUserTimeout(ms);
    return true;
  }

  #onSessionFrame(kind: FrameKind, bytes: Uint8Array, at: number): boolean {
    if (kind === FRAME.ack) return this.#onAck(readWord(bytes, at));
    if (kind === FRAME.window) return this.window.onAnnounced(readWord(bytes, at));
    if (kind === FRAME.secret) return this.#onSecret(readSecret(bytes, at));
    if (kind === FRAME.userTimeout) return this.#onUserTimeout(1_000 * readWord(bytes, at));
    if (kind === FRAME.sessionPing) {
      this.#acknowledge(0);
      this.writer.writeControl(FRAME.sessionPong, 0);
    } else if (kind === FRAME.sessionPong && this.ping.onPong()) {
      if (this.#state === "closing") this.onWritable();
    } else if (kind === FRAME.retired && this.retirement === "requested")
      this.retirement = "retired";
    else if (kind === FRAME.retire && !this.hasPeerRetired) {
      this.hasPeerRetired = true;
      this.retire();
      this.writer.writeControl(FRAME.retired, 0);
    } else return false;
    return true;
  }
}
