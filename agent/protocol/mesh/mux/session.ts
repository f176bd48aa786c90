// A mux session: one TLS connection between two agents and the streams multiplexed over it.
// Everything sent in one loop iteration goes out in one write, so many requests share a TLS record,
// a packet and a system call.
//
// Limits: WINDOW_BYTES per unread stream, STREAMS_MAX streams, and OUT_BYTES of unsent output,
// beyond which only frames without data are added. A peer that exceeds a limit or violates the
// protocol is disconnected.
import { copyBytes } from "../../../base/copy-bytes.ts";
import {
  type CloseReason,
  EDIT_HEADROOM,
  IGNORE,
  type MeshPeer,
  type MeshTarget,
  type Scratch,
  type Stream,
  type StreamHandler,
} from "../../../base/net/net.ts";
import type { BlockPool } from "./block-pool.ts";
import {
  CREDIT_BYTES,
  FRAME,
  FRAME_HEADER_BYTES,
  type Frame,
  type FrameKind,
  PAYLOAD_BYTES_MAX,
  writeFrameHeader,
  writeWord,
} from "./frame.ts";
import { type FrameEvents, FrameReader } from "./frame-reader.ts";
import { MuxStream } from "./stream.ts";

/** Maximum concurrent streams. Further ones are reset. */
export const STREAMS_MAX = 1_024;
/** One TLS record's worth is flushed at once, so that the peer can start while we continue. */
const FLUSH_BYTES = 16_384;
const OUT_BYTES = 65_536;
/**
 * Limit including frames without data, far more than STREAMS_MAX streams need. A peer that provokes
 * more without reading is disconnected.
 */
const OUT_BYTES_MAX = 262_144;

export interface MuxSessionDeps {
  /** Runs the task after the current events, before the thread sleeps. */
  soon(task: () => void): void;
  /**
   * Arena space for copies of payloads that other frames follow. At least PAYLOAD_BYTES_MAX +
   * EDIT_HEADROOM.
   */
  readonly stage: Scratch;
  readonly blockPool: BlockPool;
  /** Reports an internal error. Only this connection is closed. */
  bug(error: unknown): void;
  /** The ALPN that the streams report for their content. */
  readonly alpn: string;
  /** The same for streams that `openHttp2` opens. */
  readonly http2Alpn?: string | undefined;
}

export interface MuxSessionEvents {
  /** Called when the peer opens a stream. It must set the stream's handler. */
  onStream(stream: MuxStream): void;
  /** Called when the dialled connection is open, after its streams were notified. */
  onOpen(session: MuxSession): void;
  /** No more streams may be opened on this session. */
  onRetired(session: MuxSession): void;
  /** The last stream has closed. */
  onEmpty(session: MuxSession): void;
  /** The session has closed. */
  onOver(session: MuxSession): void;
}

export class MuxSession implements StreamHandler, FrameEvents {
  readonly #deps: MuxSessionDeps;
  readonly #events: MuxSessionEvents;
  readonly #reader = new FrameReader(this);
  readonly #streams = new Map<number, MuxStream>();
  readonly #waiting: MuxStream[] = [];
  readonly #isDialled: boolean;
  #stream: Stream | undefined;
  #target: MeshTarget | undefined;
  #state: "connecting" | "open" | "over";
  #lastId = 0;
  /** The stream whose payload is being read. Undefined if the payload is discarded. */
  #reading: MuxStream | undefined;
  #out = new Uint8Array(0);
  #outStart = 0;
  #outEnd = 0;
  #isFlushDue = false;
  readonly #flushTask = (): void => this.#flush();
  #isBlocked = false;
  #isClosing = false;
  /** `asked`: we sent `retire`, and the peer has not acknowledged it yet. */
  retirement: "none" | "asked" | "retired" = "none";
  /** The peer that the streams report. */
  peer: MeshPeer | undefined;

  /**
   * Pass an accepted stream with its peer. For a dialled session, omit it and call connecting().
   */
  constructor(
    deps: MuxSessionDeps,
    events: MuxSessionEvents,
    accepted?: { stream: Stream; peer: MeshPeer },
  ) {
    this.#deps = deps;
    this.#events = events;
    this.#isDialled = accepted === undefined;
    this.#state = accepted === undefined ? "connecting" : "open";
    if (accepted === undefined) return;
    this.#stream = accepted.stream;
    this.peer = { ...accepted.peer, alpn: deps.alpn };
    accepted.stream.handler = this;
  }

  connecting(stream: Stream, target?: MeshTarget): void {
    this.#stream = stream;
    this.#target = target;
  }

  get isConnecting(): boolean {
    return this.#state === "connecting";
  }
  /** True if any output is unsent. */
  get hasUnsent(): boolean {
    return this.#outEnd > 0 && this.#state !== "over";
  }
  get streamCount(): number {
    return this.#streams.size;
  }
  get peerExpiry(): Stream["peerExpiry"] {
    return this.#stream?.peerExpiry;
  }
  get localEnd(): string | undefined {
    return this.#stream?.localEnd;
  }
  get peerAddress(): string {
    return this.#stream?.peerAddress ?? "";
  }
  get peerPort(): number {
    return this.#stream?.peerPort ?? 0;
  }

  get blockPool(): BlockPool {
    return this.#deps.blockPool;
  }
  soon(task: () => void): void {
    this.#deps.soon(task);
  }

  // ---- streams

  /** Opens a stream. Its handler later gets onOpen or onClose(connect_failed). */
  open(handler: StreamHandler, isHttp2 = false): MuxStream {
    this.#lastId++;
    const stream = new MuxStream(this, this.#lastId, handler, false);
    if (isHttp2) stream.http2Alpn = this.#deps.http2Alpn;
    this.#streams.set(stream.id, stream);
    if (this.#state === "open") this.soon(() => stream.opened());
    return stream;
  }

  forget(id: number): void {
    this.#streams.delete(id);
    if (this.#streams.size === 0 && this.#state !== "over") this.#events.onEmpty(this);
  }

  /** Stops opening streams. The accepting end tells its peer to stop. */
  retire(): void {
    if (this.retirement !== "none" || this.#state === "over") return;
    if (this.#isDialled) {
      this.retirement = "retired";
      this.#events.onRetired(this);
    } else {
      this.retirement = "asked";
      this.sendFrame(FRAME.retire, 0);
    }
    if (this.#streams.size === 0) this.#events.onEmpty(this);
  }

  /** Closes once the output is flushed. Streams that are still open fail. */
  close(): void {
    if (this.#state === "over" || this.#isClosing) return;
    this.#flush();
    if (this.hasUnsent && this.#state === "open") {
      this.#isClosing = true;
      this.#events.onRetired(this);
      return;
    }
    this.#stream?.close();
    this.#over({ is: "failed", code: "ECONNRESET" });
  }

  reset(): void {
    if (this.#state === "over") return;
    this.#stream?.reset();
    this.#over({ is: "failed", code: "ECONNRESET" });
  }

  #over(reason: CloseReason): void {
    if (this.#state === "over") return;
    this.#state = "over";
    this.#reader.stop();
    this.#out = new Uint8Array(0);
    this.#events.onOver(this); // first, because a failed stream's owner may redial at once and must not get this session
    for (const stream of [...this.#streams.values()]) {
      stream.isSessionGone = true;
      stream.died(reason);
    }
  }

  // ---- sending

  /** Returns how many of bytes[start..end) were accepted. */
  send(id: number, bytes: Uint8Array, start: number, end: number): number {
    let at = start;
    while (at < end && !this.#isBlocked && this.#state === "open") {
      const length = Math.min(
        end - at,
        PAYLOAD_BYTES_MAX,
        OUT_BYTES - this.#outEnd - FRAME_HEADER_BYTES,
      );
      if (length <= 0) {
        this.#flush();
        if (this.#outEnd > 0) break;
        continue;
      }
      const to = this.#header(FRAME.data, id, length);
      copyBytes(bytes, at, at + length, this.#out, to);
      at += length;
      if (this.#outEnd >= FLUSH_BYTES) this.#flush();
    }
    return at - start;
  }

  sendCredit(id: number, bytes: number): void {
    if (!this.#mayAppend()) return;
    const at = this.#header(FRAME.credit, id, CREDIT_BYTES); // this may replace #out
    writeWord(this.#out, at, bytes);
  }

  /** Sends a frame that has no payload. */
  sendFrame(kind: FrameKind, id: number): void {
    if (this.#mayAppend()) this.#header(kind, id, 0);
  }

  #mayAppend(): boolean {
    if (this.#outEnd <= OUT_BYTES_MAX) return this.#state !== "over";
    this.soon(() => this.reset()); // not during a call from a stream's owner
    return false;
  }

  /** Calls the stream's writable() once there is room. */
  wait(stream: MuxStream): void {
    // A paused stream outlives its session until it has delivered its buffered data. Waking it
    // would spin.
    if (stream.isWaiting || this.#state === "over") return;
    stream.isWaiting = true;
    this.#waiting.push(stream);
    if (!this.#isBlocked) this.soon(() => this.#wake());
  }

  /** Writes a frame header, reserves room for the payload, and returns the payload's offset. */
  #header(kind: FrameKind, stream: number, length: number): number {
    const at = this.#outEnd;
    const end = at + FRAME_HEADER_BYTES + length;
    if (end > this.#out.length) this.#grow(end);
    writeFrameHeader(this.#out, at, { length, kind, stream });
    this.#outEnd = end;
    if (!this.#isFlushDue && !this.#isBlocked) {
      this.#isFlushDue = true;
      this.soon(this.#flushTask);
    }
    return at + FRAME_HEADER_BYTES;
  }

  /**
   * Data stays below OUT_BYTES. Frames without data come on top, a few for each of STREAMS_MAX
   * streams.
   */
  #grow(bytes: number): void {
    let size = Math.max(4_096, this.#out.length);
    while (size < bytes) size *= 2;
    const larger = new Uint8Array(size);
    larger.set(this.#out.subarray(0, this.#outEnd));
    this.#out = larger;
  }

  #flush(): void {
    this.#isFlushDue = false;
    if (this.#state !== "open" || this.#stream === undefined || this.#outEnd === 0) return;
    this.#outStart += this.#stream.write(this.#out, this.#outStart, this.#outEnd);
    this.#isBlocked = this.#outStart < this.#outEnd;
    if (this.#isBlocked) return;
    this.#outStart = 0;
    this.#outEnd = 0;
  }

  #wake(): void {
    for (let remaining = this.#waiting.length; remaining > 0 && !this.#isBlocked; remaining--)
      this.#waiting.shift()?.writable();
  }

  // ---- connection events

  onOpen(stream: Stream): void {
    if (this.#state !== "connecting") return;
    this.#stream = stream;
    if (stream.mesh !== undefined) this.peer = { ...stream.mesh, alpn: this.#deps.alpn };
    this.#state = "open";
    for (const one of [...this.#streams.values()]) one.opened();
    if (this.#state === "open") this.#events.onOpen(this);
  }

  onData(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#state !== "open") return;
    try {
      if (!this.#reader.read(bytes, start, end)) this.reset();
    } catch (error) {
      this.#deps.bug(error);
      this.reset();
    }
  }

  onWritable(): void {
    this.#flush();
    if (this.#isClosing && !this.#isBlocked) {
      this.#isClosing = false;
      this.close();
    } else this.#wake();
  }

  onEnd(): void {
    this.#stream?.close();
    this.#over({ is: "failed", code: "ECONNRESET" }); // streams that are still open are truncated
  }

  onClose(_stream: Stream, reason: CloseReason): void {
    this.#over(reason);
  }

  // ---- frames

  onDataFrame(id: number, length: number): void {
    this.#reading = this.#streams.get(id);
    if (this.#reading !== undefined) {
      if (!this.#reading.announced(length)) this.reset();
    } else if (this.#isKnown(id)) {
      this.sendFrame(FRAME.reset, id); // we closed the stream, but the peer keeps sending
    } else this.reset();
  }

  #openedByPeer(id: number, isHttp2: boolean): void {
    if (this.#isDialled || this.#isKnown(id) || this.retirement === "retired") {
      this.reset();
      return;
    }
    this.#lastId = id;
    if (this.#streams.size >= STREAMS_MAX) {
      this.sendFrame(FRAME.reset, id);
      return;
    }
    const stream = new MuxStream(this, id, IGNORE, true);
    if (isHttp2) stream.http2Alpn = this.#deps.http2Alpn;
    this.#streams.set(id, stream);
    this.#events.onStream(stream);
  }

  #isKnown(id: number): boolean {
    return id <= this.#lastId;
  }

  onPayload(bytes: Uint8Array, start: number, end: number, isLast: boolean): void {
    const stream = this.#reading;
    if (stream === undefined || !stream.isOpen) return;
    if (stream.mustBuffer) stream.buffer(bytes, start, end);
    else if (isLast) stream.deliver(bytes, start, end);
    else this.deliverStaged(stream, bytes, start, end);
  }

  /**
   * Delivers a copy, because the handler may overwrite the bytes that follow, and those are in use.
   */
  deliverStaged(stream: MuxStream, bytes: Uint8Array, start: number, end: number): void {
    const { stage } = this.#deps;
    const until = stage.start + end - start;
    if (bytes === stage.bytes) stage.bytes.copyWithin(stage.start, start, end);
    else copyBytes(bytes, start, end, stage.bytes, stage.start);
    stream.deliver(stage.bytes, stage.start, until);
  }

  onFrame({ kind, stream: id }: Readonly<Frame>, credit: number): void {
    if (kind === FRAME.retire || kind === FRAME.retired) this.#onRetireFrame(kind);
    else if (kind === FRAME.open || kind === FRAME.openHttp2)
      this.#openedByPeer(id, kind === FRAME.openHttp2);
    else if (!this.#isKnown(id)) this.reset();
    else if (!this.#mayPeerSend(kind)) this.reset();
    else {
      const stream = this.#streams.get(id); // undefined if we closed it meanwhile
      if (stream !== undefined && !this.#onStreamFrame(stream, kind, credit)) this.reset();
    }
  }

  #mayPeerSend(kind: FrameKind): boolean {
    if (kind === FRAME.ping) return !this.#isDialled;
    const isOfAcceptor =
      kind === FRAME.link ||
      kind === FRAME.unprocessed ||
      kind === FRAME.appReset ||
      kind === FRAME.pong;
    return this.#isDialled || !isOfAcceptor;
  }

  /** Returns false on a protocol error. */
  #onStreamFrame(stream: MuxStream, kind: FrameKind, credit: number): boolean {
    if (kind === FRAME.credit) return stream.credited(credit);
    if (kind === FRAME.end) return stream.peerEnded();
    if (kind === FRAME.ping) return stream.pinged();
    if (kind === FRAME.pong) return stream.ponged();
    if (kind === FRAME.link) stream.linkTarget = this.#target;
    else if (kind === FRAME.unprocessed) stream.isUnprocessed = true;
    else if (kind === FRAME.appReset) stream.isAppReset = true;
    else stream.died({ is: "failed", code: "ECONNRESET" });
    return true;
  }

  #onRetireFrame(kind: FrameKind): void {
    // Only the accepting end sends `retire`, and only the dialling end acknowledges.
    if ((kind === FRAME.retire) !== this.#isDialled) this.reset();
    else if (kind === FRAME.retire) {
      this.retire();
      // Deferred, so that it follows the `open` frames of this loop iteration. No `open` may come
      // after it.
      this.soon(() => this.sendFrame(FRAME.retired, 0));
    } else if (this.retirement !== "asked") this.reset();
    else {
      this.retirement = "retired";
      if (this.#streams.size === 0) this.#events.onEmpty(this);
    }
  }
}

export const STAGE_BYTES = PAYLOAD_BYTES_MAX + EDIT_HEADROOM;
