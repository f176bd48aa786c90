// A mux session: one TLS connection between two agents and the streams multiplexed over it. A peer
// that exceeds a limit or violates the protocol is disconnected.
//
//   connecting --> open --close()--> closing, until the peer has read everything --> over
import {
  type CloseReason,
  IGNORE,
  type MeshPeer,
  type MeshTarget,
  type Stream,
  type StreamHandler,
} from "../../../base/net/net.ts";
import {
  FRAME,
  type Frame,
  type FrameKind,
  ONLY_ENDPOINT,
  type Resume,
  readResume,
  readTiming,
  readWord,
  SECRET_BYTES,
  STREAM_TYPES,
  type StreamType,
  WORD_BYTES,
} from "./frame.ts";
import { type FrameEvents, FrameReader } from "./frame-reader.ts";
import { FrameWriter } from "./frame-writer.ts";
import { SessionPing } from "./session-ping.ts";
import { MuxStream, type MuxStreamDeps } from "./stream.ts";
import { receiveUrgent } from "./urgent.ts";

/**
 * Maximum concurrent streams, and new streams in one read. A stream that is reset at once has still
 * cost a socket, which stays open until the loop iteration ends. Further streams are refused.
 */
export const STREAMS_MAX = 1_024;
/** A session is replaced at this stream id, long before ids overflow. */
const LAST_ID = 2 ** 30;

export interface MuxSessionDeps extends MuxStreamDeps {
  /** The names that streams report as their ALPN. */
  readonly alpns: Readonly<Record<StreamType, string>>;
  /** From a cryptographic generator. */
  randomBytes(count: number): Uint8Array;
  /** Reports an internal error. Only this connection is closed. */
  bug(error: unknown): void;
}

export interface MuxSessionEvents {
  /** Called when the peer opens a stream. It must set the stream's handler. */
  onStream?(stream: MuxStream): void;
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
  /** Handlers for a reset of the streams that have left this session and are redialling, by id. */
  readonly lateResets = new Map<number, () => void>();
  /** Undefined at the accepting end. */
  readonly target: MeshTarget | undefined;
  /** Set it to the result of the dial. */
  connection: Stream | undefined;
  secret: Uint8Array | undefined;
  /** `asked`: we sent `retire`, and the peer has not acknowledged it yet. */
  retirement: "none" | "asked" | "retired" = "none";
  /** The peer has sent `retire`. */
  hasPeerRetired = false;
  readonly #deps: MuxSessionDeps;
  readonly #events: MuxSessionEvents;
  readonly #reader: FrameReader;
  readonly #streams = new Map<number, MuxStream>();
  readonly #peers: Partial<Record<StreamType, MeshPeer>> = {};
  #state: "connecting" | "open" | "closing" | "over" = "connecting";
  #lastId = 0;
  #opensInRead = 0;
  /** Closed streams whose late frames have got a reset. One for each frame could overflow the writer. */
  readonly #resetIds = new Set<number>();
  /** The stream whose payload is being read. Undefined if the payload is discarded. */
  #reading: MuxStream | undefined;
  #toleratesLoss = false;

  /** For an accepted connection, omit `target` and call onOpen(). */
  constructor(deps: MuxSessionDeps, events: MuxSessionEvents, target?: MeshTarget) {
    this.#deps = deps;
    this.#events = events;
    this.target = target;
    this.#reader = new FrameReader(target === undefined ? "dialler" : "acceptor", this);
    this.writer = new FrameWriter({
      clock: deps.clock,
      soon: deps.soon,
      onOverflow: () => this.reset(),
    });
    this.ping = new SessionPing(deps.clock, () => this.writer.writeControl(FRAME.sessionPing, 0));
  }

  get isConnecting(): boolean {
    return this.#state === "connecting";
  }
  /** True if new streams should use another session. */
  get isExpiring(): boolean {
    return this.#lastId >= LAST_ID || this.peerExpiry?.isExpiring === true;
  }
  get streamCount(): number {
    return this.#streams.size;
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.connection?.peerExpiry;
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
    stream.attach(this, ++this.#lastId);
    this.#streams.set(stream.id, stream);
    if (this.#state !== "open") return;
    if (stream.type === "tcp") this.#begin(stream);
    else this.#deps.soon(() => this.#begin(stream)); // onOpen must not run inside the dial
  }

  #begin(stream: MuxStream): void {
    if (stream.type === "tcp") this.#tolerateLoss();
    stream.begin(this);
  }

  replace(stream: MuxStream): void {
    this.#streams.set(stream.id, stream);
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
      this.retirement = "asked";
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

  #closeIfDelivered(): void {
    if (this.#state === "closing" && this.ping.isConfirmed && !this.writer.hasUnsent) this.onEnd();
  }

  #over(code: string): void {
    if (this.#state === "over") return;
    this.#state = "over";
    this.#reader.stop();
    this.writer.close();
    this.#events.onOver(this); // first, because a failed stream's owner may redial at once and must not get this session
    for (const stream of this.#streams.values()) this.#drop(stream, code);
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

  /** An idle TCP connection must survive a short outage, although it shares this session. */
  #tolerateLoss(): void {
    if (this.#toleratesLoss) return;
    this.#toleratesLoss = true;
    this.connection?.tolerateLoss?.((sinceMs) => this.#onSilence(sinceMs));
  }

  /** Fails only the streams that wait for the peer, as if each had a connection of its own. */
  #onSilence(sinceMs: number): void {
    this.retire();
    for (const stream of this.#streams.values()) {
      if (stream.isOpen && stream.writtenMs < sinceMs && !this.writer.waiting.has(stream)) continue;
      stream.sendFrame(FRAME.reset);
      this.#drop(stream, "ETIMEDOUT");
    }
  }

  // ---- connection events

  onOpen(connection: Stream): void {
    if (this.#state !== "connecting") return;
    this.#state = "open";
    this.connection = connection;
    this.writer.open(connection);
    connection.handler = this;
    if (this.target === undefined) return;
    this.secret = this.#deps.randomBytes(SECRET_BYTES);
    this.writer.writeControl(FRAME.secret, 0, this.secret);
    for (const stream of [...this.#streams.values()]) this.#begin(stream);
    if (this.#state === "open") this.#events.onOpen?.(this);
  }

  onData(_connection: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#opensInRead = 0;
    try {
      if (!this.#reader.read(bytes, start, end)) this.reset("EPROTO");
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
    this.#over("ECONNRESET");
  }

  onClose(_connection: Stream, reason: CloseReason): void {
    this.#over(reason.is === "ended" ? "ECONNRESET" : reason.code);
  }

  // ---- frames

  onDataFrame(id: number, length: number): void {
    this.#reading = this.#streams.get(id);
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
    else if (kind === FRAME.resume)
      isValid = this.#onPeerOpen(id, STREAM_TYPES.indexOf("tcp"), readResume(bytes, at));
    else if (kind === FRAME.urgent) {
      const stream = this.#streams.get(id);
      isValid = stream ? receiveUrgent(stream, bytes, at) : this.#onFrameOfClosed(kind, id);
    } else if (kind === FRAME.timing)
      isValid =
        this.#streams.get(id)?.onTiming(readTiming(bytes, at)) ?? this.#onFrameOfClosed(kind, id);
    else isValid = this.#streams.get(id)?.onFrame(kind, word) ?? this.#onFrameOfClosed(kind, id);
    if (!isValid) this.reset("EPROTO");
  }

  // The methods below return false on a protocol error.

  #onFrameOfClosed(kind: FrameKind, id: number): boolean {
    const needsReset = kind === FRAME.data || kind === FRAME.pause || kind === FRAME.isolate;
    if (kind === FRAME.ping) this.writer.writeControl(FRAME.pong, id);
    else if (kind === FRAME.reset) this.lateResets.get(id)?.();
    else if (needsReset && !this.#resetIds.has(id)) {
      if (this.#resetIds.size >= STREAMS_MAX) this.#resetIds.clear();
      this.#resetIds.add(id);
      this.writer.writeControl(FRAME.reset, id);
    }
    return id <= this.#lastId;
  }

  #onPeerOpen(id: number, word: number, resume?: Resume): boolean {
    const type = STREAM_TYPES[word & ~ONLY_ENDPOINT];
    if (type === undefined || id <= this.#lastId || this.retirement === "retired") return false;
    this.#lastId = id;
    if (this.#streams.size >= STREAMS_MAX || ++this.#opensInRead > STREAMS_MAX) {
      this.writer.writeControl(resume === undefined ? FRAME.reset : FRAME.decline, id);
      return true;
    }
    const stream = new MuxStream(type, this.#deps, IGNORE, true);
    stream.attach(this, id);
    stream.resumeRequest = resume;
    stream.isOnlyEndpoint = (word & ONLY_ENDPOINT) !== 0;
    this.#streams.set(id, stream);
    if (type === "tcp") this.#tolerateLoss();
    if (resume !== undefined) stream.receiver.credit = 0;
    else if (type === "tcp") stream.sendFrame(FRAME.accept);
    this.#events.onStream?.(stream);
    return true;
  }

  #onSessionFrame(kind: FrameKind, bytes: Uint8Array, at: number): boolean {
    if (kind === FRAME.sessionPing) this.writer.writeControl(FRAME.sessionPong, 0);
    else if (kind === FRAME.sessionPong && this.ping.onPong()) {
      if (this.#state === "closing") this.onWritable();
    } else if (kind === FRAME.secret && this.secret === undefined)
      this.secret = Uint8Array.from(bytes.subarray(at, at + SECRET_BYTES));
    else if (kind === FRAME.retired && this.retirement === "asked") this.retirement = "retired";
    else if (kind === FRAME.retire && !this.hasPeerRetired) {
      this.hasPeerRetired = true;
      this.retire();
      // Deferred, so that it follows the `open` frames of this loop iteration.
      this.#deps.soon(() => this.writer.writeControl(FRAME.retired, 0));
    } else return false;
    return true;
  }
}
