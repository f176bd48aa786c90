// Validates and dispatches a peer's HTTP/2 frames (RFC 9113 4.3, 5.1 and 6), and assembles header
// blocks. Stream-level events go to the subclass (connection.ts), which owns the streams.
//
// Limits: one header block of about `fieldBytesMax`, with at most CONTINUATIONS_MAX CONTINUATION frames.
// frames/flood-guard.ts limits frames that make no progress.

import { NO_BYTES, readWord } from "#agent/base/bytes.ts";
import { ANY_TABLE, type DecodedHead, DecodedHeadCache } from "./decoded-head-cache.ts";
import { FloodGuard } from "./frames/flood-guard.ts";
import { CODE, FLAG, FRAME, type Frame, STREAM_ID_MAX, WINDOW_MAX } from "./frames/frame.ts";
import type { FrameBuffers } from "./frames/frame-buffers.ts";
import { type FrameEvents, FrameReader } from "./frames/frame-reader.ts";
import { HpackDecoder } from "./hpack/decoder.ts";
import { FIELD_BYTES_MAX, type FieldList } from "./hpack/field-list.ts";

/** An encoded block may exceed the limit of its field list by this much. */
const BLOCK_EXCESS_BYTES = 4_096;
const CONTINUATIONS_MAX = 16;

/** The metric reasons for floods of frames that make no progress. */
export type Flood =
  | "settings_flood"
  | "ping_flood"
  | "priority_flood"
  | "goaway_flood"
  | "window_flood"
  | "empty_data"
  | "unknown_frames"
  | "late_frames";

interface Block {
  bytes: Uint8Array;
  start: number;
  end: number;
  tableRevision: number;
}

export abstract class FrameReceiver implements FrameEvents {
  protected readonly reader: FrameReader;
  protected readonly guard: FloodGuard;
  protected fieldBytesMax = FIELD_BYTES_MAX;
  readonly #fields: FieldList;
  readonly #decoder = new HpackDecoder();
  #hasSettings = false;
  /** An incomplete header block. The next fields hold its stream and its END_STREAM flag. */
  #block: Uint8Array | undefined;
  #blockBytes = 0;
  #blockFrames = 0;
  #blockStream = 0;
  #blockEnds = false;
  #blockBegan = 0;
  readonly #headCache = new DecodedHeadCache();
  /** The location of the current block, and the table revision before it. */
  readonly #at: Block = { bytes: NO_BYTES, start: 0, end: 0, tableRevision: 0 };

  readonly #arrivals: { messages: number };

  constructor(deps: {
    now(): number;
    readonly fields: FieldList;
    readonly arrivals: { messages: number };
    readonly frameBuffers: FrameBuffers;
  }) {
    this.reader = new FrameReader(this, deps.frameBuffers);
    this.#fields = deps.fields;
    this.#arrivals = deps.arrivals;
    this.guard = new FloodGuard(deps.now);
  }

  /** True once the peer's first SETTINGS have arrived. */
  protected get hasSettings(): boolean {
    return this.#hasSettings;
  }

  /**
   * Identifies the incomplete input, so that the owner can apply a timeout: the first SETTINGS, a
   * header block or another frame. Negative if there is none.
   */
  get pendingHead(): number {
    if (!this.#hasSettings) return 0;
    if (this.#block !== undefined) return this.#blockBegan;
    return this.reader.isWithinFrame ? this.reader.frames : -1;
  }

  // ---- events for the subclass

  /** Handles a connection error (RFC 9113 5.4.1). `reason` is counted. */
  abstract fail(code: number, reason: string): void;
  /** True for a stream that was never opened, or that the peer may not use (RFC 9113 5.1, idle). */
  protected abstract isIdle(id: number): boolean;
  /** Called with the decoded fields of a stream. */
  protected abstract onFields(id: number, fields: FieldList, isLast: boolean): void;
  /** Called with the content of a DATA frame. For `isEditable`, see FrameEvents.onFrame. */
  protected abstract onContent(
    frame: Readonly<Frame>,
    bytes: Uint8Array,
    start: number,
    end: number,
    isEditable: boolean,
  ): void;
  /**
   * Tries to handle the current block from the cache (findCached()). Returns true if it did, so
   * that the block is not decoded.
   */
  protected abstract takeCached(id: number, isLast: boolean): boolean;
  protected abstract onReset(id: number, code: number): void;
  protected abstract onPriority(id: number, isWellFormed: boolean): void;
  protected abstract onSettings(bytes: Uint8Array, start: number, end: number): void;
  protected abstract onSettingsAck(): void;
  protected abstract onPing(bytes: Uint8Array, start: number): void;
  /** Called for a PING acknowledgement. */
  protected abstract onPong(): void;
  /** Called for GOAWAY. The peer accepts no streams of ours above `last`. */
  protected abstract onGoaway(last: number): void;
  /** Called for WINDOW_UPDATE. `id` 0 is the connection. */
  protected abstract onWindow(id: number, bytes: number): void;

  // ---- frame parsing

  protected stopReading(): void {
    this.reader.stop();
    this.#block = undefined;
  }

  onTooLong(): void {
    this.fail(CODE.frameSizeError, "frame_size");
  }

  onFrame(
    frame: Readonly<Frame>,
    bytes: Uint8Array,
    start: number,
    end: number,
    isLast: boolean,
  ): void {
    const isSettings = frame.kind === FRAME.settings && (frame.flags & FLAG.ack) === 0;
    const continues = frame.kind === FRAME.continuation && frame.stream === this.#blockStream;
    if (!this.#hasSettings && !isSettings) this.fail(CODE.protocolError, "no_settings");
    else if (this.#block !== undefined && !continues)
      this.fail(CODE.protocolError, "block_interrupted");
    else if (frame.kind === FRAME.data) this.#onData(frame, bytes, start, end, isLast);
    else if (frame.kind === FRAME.headers) this.#onHeaders(frame, bytes, start, end);
    else if (frame.kind === FRAME.continuation) this.#onContinuation(frame, bytes, start, end);
    else if (frame.kind === FRAME.windowUpdate) this.#onWindowUpdate(frame, bytes, start);
    else this.#onRare(frame, bytes, start, end);
  }

  #onRare(frame: Readonly<Frame>, bytes: Uint8Array, start: number, end: number): void {
    switch (frame.kind) {
      case FRAME.settings:
        this.#onSettings(frame, bytes, start, end);
        return;
      case FRAME.rstStream:
        this.#onRstStream(frame, bytes, start);
        return;
      case FRAME.ping:
        this.#onPing(frame, bytes, start);
        return;
      case FRAME.goaway:
        this.#onGoaway(frame, bytes, start);
        return;
      case FRAME.priority:
        if (frame.stream === 0) this.fail(CODE.protocolError, "stream_zero");
        else if (this.spendIdle("priority_flood"))
          this.onPriority(frame.stream, frame.length === 5);
        return;
      case FRAME.pushPromise:
        this.fail(CODE.protocolError, "push");
        return;
      default:
        this.spendIdle("unknown_frames"); // RFC 9113 5.5: unknown frame types are ignored
    }
  }

  /**
   * Counts a frame that makes no progress. If there are too many, fails the connection with this
   * frame's reason and returns false.
   */
  protected spendIdle(flood: Flood): boolean {
    if (this.guard.allowsIdleFrame()) return true;
    this.fail(CODE.enhanceYourCalm, flood);
    return false;
  }

  protected sizeError(): void {
    this.fail(CODE.frameSizeError, "frame_size");
  }

  /**
   * Returns the padding length of the payload [start, end) (RFC 9113 6.1). If it is invalid, fails
   * the connection and returns a negative number.
   */
  #paddingOf(frame: Readonly<Frame>, bytes: Uint8Array, start: number, end: number): number {
    if ((frame.flags & FLAG.padded) === 0) return 0;
    if (start === end) this.sizeError();
    else if ((bytes[start] as number) >= end - start) this.fail(CODE.protocolError, "padding");
    else return bytes[start] as number;
    return -1;
  }

  #onData(
    frame: Readonly<Frame>,
    bytes: Uint8Array,
    start: number,
    end: number,
    isLast: boolean,
  ): void {
    if (frame.stream === 0 || this.isIdle(frame.stream)) {
      this.fail(CODE.protocolError, "idle_stream");
      return;
    }
    const padding = this.#paddingOf(frame, bytes, start, end);
    if (padding < 0) return;
    const from = start + ((frame.flags & FLAG.padded) === 0 ? 0 : 1);
    const until = end - padding;
    const isEmpty = until === from && (frame.flags & FLAG.endStream) === 0;
    if (isEmpty && !this.spendIdle("empty_data")) return;
    this.onContent(frame, bytes, from, until, isLast && padding === 0);
  }

  #onHeaders(frame: Readonly<Frame>, bytes: Uint8Array, start: number, end: number): void {
    if (frame.stream === 0) {
      this.fail(CODE.protocolError, "stream_zero");
      return;
    }
    const padding = this.#paddingOf(frame, bytes, start, end);
    if (padding < 0) return;
    const padded = (frame.flags & FLAG.padded) === 0 ? 0 : 1;
    const from = start + padded + ((frame.flags & FLAG.priority) === 0 ? 0 : 5);
    const until = end - padding;
    if (from > until) {
      if (from > end) this.sizeError();
      else this.fail(CODE.protocolError, "padding");
      return;
    }
    this.#arrivals.messages++;
    this.#blockStream = frame.stream;
    this.#blockEnds = (frame.flags & FLAG.endStream) !== 0;
    if ((frame.flags & FLAG.endHeaders) !== 0) {
      this.#decode(bytes, from, until);
      return;
    }
    this.#block = NO_BYTES;
    this.#blockFrames = 0;
    this.#blockBytes = 0;
    this.#blockBegan = this.reader.frames;
    this.#addToBlock(this.#block, bytes, from, until);
  }

  #onContinuation(frame: Readonly<Frame>, bytes: Uint8Array, start: number, end: number): void {
    if (this.#block === undefined) this.fail(CODE.protocolError, "continuation");
    else if (
      ++this.#blockFrames > CONTINUATIONS_MAX ||
      this.#blockBytes + end - start > this.fieldBytesMax + BLOCK_EXCESS_BYTES
    )
      this.fail(CODE.enhanceYourCalm, "continuations");
    else {
      const block = this.#addToBlock(this.#block, bytes, start, end);
      if ((frame.flags & FLAG.endHeaders) === 0) return;
      this.#block = undefined;
      this.#decode(block, 0, this.#blockBytes);
    }
  }

  #addToBlock(before: Uint8Array, bytes: Uint8Array, start: number, end: number): Uint8Array {
    const had = this.#blockBytes;
    this.#blockBytes += end - start;
    let block = before;
    if (this.#blockBytes > block.length) {
      block = new Uint8Array(Math.max(this.#blockBytes, 2 * before.length));
      block.set(before.subarray(0, had));
    }
    block.set(bytes.subarray(start, end), had);
    this.#block = block;
    return block;
  }

  #decode(bytes: Uint8Array, start: number, end: number): void {
    const at = this.#at;
    at.bytes = bytes;
    at.start = start;
    at.end = end;
    at.tableRevision = this.#decoder.table.revision;
    if (!this.takeCached(this.#blockStream, this.#blockEnds)) this.#decodeNew(bytes, start, end);
    at.bytes = NO_BYTES; // releases an assembled block
  }

  /**
   * Looks up the current block in the cache. A caller that uses the result must call
   * replayCached().
   */
  protected findCached(isLast: boolean): DecodedHead | undefined {
    const { bytes, start, end, tableRevision } = this.#at;
    return this.#headCache.find(bytes, start, end, isLast, tableRevision);
  }

  /** Applies the dynamic table insertions that decoding the block would have made. */
  protected replayCached(known: DecodedHead): void {
    if (known.entries.count > 0) this.#decoder.replayInsertions(known.entries);
  }

  /**
   * Caches text[from..to) as the head of the current block. Returns undefined if it is not cached.
   */
  cacheHead(text: Uint8Array, from: number, to: number, isLast: boolean): DecodedHead | undefined {
    const { bytes, start, end, tableRevision } = this.#at;
    const known = this.#headCache.insert(bytes, start, end, isLast, text, from, to);
    if (known === undefined) return undefined;
    if (this.#decoder.saveInsertions(this.#fields, known.entries)) known.tableRevision = ANY_TABLE;
    else if (tableRevision === this.#decoder.table.revision) {
      known.entries.clear();
      known.tableRevision = tableRevision;
    } else return undefined;
    return known;
  }

  #decodeNew(bytes: Uint8Array, start: number, end: number): void {
    this.#fields.bytesMax = this.fieldBytesMax;
    if (this.#decoder.decode(bytes, start, end, this.#fields))
      this.onFields(this.#blockStream, this.#fields, this.#blockEnds);
    else if (this.#decoder.isBomb) this.fail(CODE.enhanceYourCalm, "hpack_bomb");
    else this.fail(CODE.compressionError, "compression");
  }

  #onRstStream({ stream: id, length }: Readonly<Frame>, bytes: Uint8Array, start: number): void {
    if (length !== 4) this.sizeError();
    else if (id === 0 || this.isIdle(id)) this.fail(CODE.protocolError, "idle_stream");
    else this.onReset(id, readWord(bytes, start));
  }

  #onSettings(frame: Readonly<Frame>, bytes: Uint8Array, start: number, end: number): void {
    const isAck = (frame.flags & FLAG.ack) !== 0;
    if (frame.stream !== 0) this.fail(CODE.protocolError, "settings");
    else if (isAck ? frame.length !== 0 : frame.length % 6 !== 0) this.sizeError();
    else if (!this.spendIdle("settings_flood")) return;
    else if (isAck) this.onSettingsAck();
    else {
      this.#hasSettings = true;
      this.onSettings(bytes, start, end);
    }
  }

  #onPing(frame: Readonly<Frame>, bytes: Uint8Array, start: number): void {
    if (frame.stream !== 0) this.fail(CODE.protocolError, "stream_zero");
    else if (frame.length !== 8) this.sizeError();
    else if (!this.spendIdle("ping_flood")) return;
    else if ((frame.flags & FLAG.ack) !== 0) this.onPong();
    else this.onPing(bytes, start);
  }

  #onGoaway(frame: Readonly<Frame>, bytes: Uint8Array, start: number): void {
    if (frame.stream !== 0) this.fail(CODE.protocolError, "stream_zero");
    else if (frame.length < 8) this.sizeError();
    else if (this.spendIdle("goaway_flood")) this.onGoaway(readWord(bytes, start) & STREAM_ID_MAX);
  }

  #onWindowUpdate(frame: Readonly<Frame>, bytes: Uint8Array, start: number): void {
    const { stream: id } = frame;
    if (frame.length !== 4) this.sizeError();
    else if (id !== 0 && this.isIdle(id)) this.fail(CODE.protocolError, "idle_stream");
    else if (this.spendIdle("window_flood")) this.onWindow(id, readWord(bytes, start) & WINDOW_MAX);
  }
}
