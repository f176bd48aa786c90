// The output of a mux session. All frames of one loop iteration go out in one write, so many
// streams share a TLS record, a packet and a system call.
//
// While the connection is blocked, bulk data yields: streams with large writes wait and are served
// round robin, and small writes still join the output. They cannot overtake bytes in the kernel, so
// that queue is limited. It is shorter while small writes wait on a slow link, and longer while one
// stream has the connection to itself.
import { NO_BYTES, writeWord } from "#agent/base/bytes.ts";
import type { Clock } from "#agent/base/clock.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import {
  FRAME,
  FRAME_HEADER_BYTES,
  type FrameKind,
  PAYLOAD_BYTES_MAX,
  WORD_BYTES,
  writeFrameHeader,
} from "./frame.ts";
import { OutputBuffer, type OutputBufferDeps } from "./output-buffer.ts";

/** One TLS record's worth is flushed at once, so that the peer can start while we continue. */
const FLUSH_BYTES = 16_384;
const SMALL_WRITE_BYTES = 4_096;
/** Small writes also wait once the output has this size, so that they cannot starve large ones. */
const DATA_BYTES_MAX = 98_304;
/** Only a flood of control frames exceeds this. It leaves room for those of the open streams. */
const FLOODED_BYTES = 131_072;
/** The limit with control frames. Only a peer that provokes them without reading reaches it. */
const OUT_BYTES_MAX = 262_144;

/** The limit of the kernel's unsent bytes. */
const UNSENT_BYTES = 131_072;
/** The only writer may queue what the link carries in this time. Less leaves a long link idle. */
const SOLE_WRITER_QUEUE_MS = 20;
/**
 * A connection is slow if it takes less than this in RATE_INTERVAL_MS, about 80 Mbit/s. A faster one
 * also blocks when its peer is busy, and small frames would only add to that peer's work.
 */
const SLOW_BYTES = 1_000_000;
const RATE_INTERVAL_MS = 100;
/** The kernel's limit and the size of frames, for YIELD_MS after a small write has met a slow connection. */
const YIELD_BYTES = 8_192;
const YIELD_MS = 5_000;

export interface WritingStream {
  readonly id: number;
  writable(): void;
  /** Another stream has had to wait for this one's bulk data. */
  onDelayedOther(): void;
}

export interface FrameWriterDeps extends OutputBufferDeps {
  readonly clock: Pick<Clock, "nowMs">;
  soon(task: () => void): void;
  /** The peer must be disconnected. Never called during a call from a stream's owner. */
  onOverflow(): void;
  /** Called before the write at the end of a loop iteration. It may add control frames. */
  beforeFlush(): void;
}

export class FrameWriter {
  /** True while the connection accepts no more bytes. */
  isBlocked = false;
  /** In the order of their turns. */
  readonly waiting = new Set<WritingStream>();
  readonly output: OutputBuffer;
  readonly #deps: FrameWriterDeps;
  /** Undefined before the connection has opened, and after it has closed. */
  #connection: Stream | undefined;
  #isSlow = false;
  #intervalStartMs = 0;
  #intervalBytes = 0;
  /** The stream whose large write has blocked the connection. */
  #blockedBy: WritingStream | undefined;
  #lastWriterId = 0;
  /** True if several streams have written in this interval. */
  #isShared = false;
  #unsentBytesMax = UNSENT_BYTES;
  #frameBytes = PAYLOAD_BYTES_MAX;
  #yieldUntilMs = 0;
  /** The bytes that were added since the connection last accepted everything. */
  #batchBytes = 0;
  #isFlushDue = false;
  #postponement: "none" | "wanted" | "used" = "none";
  readonly #flushTask = (): void => {
    if (this.#postponement === "wanted") {
      this.#postponement = "used";
      this.#deps.soon(this.#flushTask);
      return;
    }
    this.#postponement = "none";
    if (this.#batchBytes > 0) this.#deps.beforeFlush();
    this.#isFlushDue = false;
    if (!this.isBlocked) this.#flush();
  };

  constructor(deps: FrameWriterDeps) {
    this.#deps = deps;
    this.output = new OutputBuffer(deps);
  }

  open(connection: Stream): void {
    this.#connection = connection;
    this.output.peer = connection.peerAddress;
    connection.tlsControl?.limitUnsent(UNSENT_BYTES);
  }

  /** True if further streams could overflow the output, as when a gateway's client opens and resets many. */
  get isFlooded(): boolean {
    return this.#batchBytes > FLOODED_BYTES;
  }

  get hasUnsent(): boolean {
    return this.#batchBytes > 0;
  }

  /** Returns how many of bytes[start..end) were accepted. If not all, writable() follows. */
  writeData(stream: WritingStream, bytes: Uint8Array, start: number, end: number): number {
    if (stream.id !== this.#lastWriterId) this.#onOtherWriter(stream);
    if (this.isBlocked) this.#onBlockedWrite(stream, end - start);
    else if (this.#frameBytes === YIELD_BYTES && this.#deps.clock.nowMs() > this.#yieldUntilMs)
      this.#setQueue(PAYLOAD_BYTES_MAX, UNSENT_BYTES);
    let at = start;
    while (at < end && this.#accepts(end - at)) {
      const length = Math.min(end - at, this.#frameBytes);
      const to = this.#append(FRAME.data, stream.id, length); // this may replace output.bytes
      copyBytes(bytes, at, at + length, this.output.bytes, to);
      at += length;
      if (this.isBlocked || this.#batchBytes < Math.min(FLUSH_BYTES, this.#frameBytes)) continue;
      if (length > SMALL_WRITE_BYTES) this.#blockedBy = stream;
      this.#flush();
    }
    if (at < end) this.waiting.add(stream);
    return at - start;
  }

  #onOtherWriter(stream: WritingStream): void {
    this.#lastWriterId = stream.id;
    this.#isShared = true;
    if (this.#unsentBytesMax > UNSENT_BYTES) this.#setQueue(PAYLOAD_BYTES_MAX, UNSENT_BYTES);
  }

  #onBlockedWrite(stream: WritingStream, bytes: number): void {
    if (this.#blockedBy === undefined || this.#blockedBy === stream) return;
    this.#blockedBy.onDelayedOther();
    if (bytes > SMALL_WRITE_BYTES || !this.#isSlow) return;
    this.#yieldUntilMs = this.#deps.clock.nowMs() + YIELD_MS;
    if (this.#frameBytes !== YIELD_BYTES) this.#setQueue(YIELD_BYTES, YIELD_BYTES);
  }

  #measureRate(): void {
    const nowMs = this.#deps.clock.nowMs();
    const intervals = (nowMs - this.#intervalStartMs) / RATE_INTERVAL_MS;
    if (intervals < 1) return;
    this.#isSlow = this.#intervalBytes < SLOW_BYTES * intervals;
    if (!this.#isSlow) this.#yieldUntilMs = 0;
    if (!this.#isShared && this.#frameBytes !== YIELD_BYTES) {
      const bytesPerMs = Math.floor(this.#intervalBytes / (nowMs - this.#intervalStartMs));
      this.#setQueue(PAYLOAD_BYTES_MAX, Math.max(UNSENT_BYTES, bytesPerMs * SOLE_WRITER_QUEUE_MS));
    }
    this.#isShared = false;
    this.#intervalStartMs = nowMs;
    this.#intervalBytes = 0;
  }

  #setQueue(frameBytes: number, unsentBytes: number): void {
    this.#frameBytes = frameBytes;
    this.#unsentBytesMax = unsentBytes;
    this.#connection?.tlsControl?.limitUnsent(unsentBytes);
  }

  #accepts(bytes: number): boolean {
    if (this.#connection === undefined || this.output.isFull) return false;
    return !this.isBlocked || (bytes <= SMALL_WRITE_BYTES && this.#batchBytes < DATA_BYTES_MAX);
  }

  /** A number is sent as a word. */
  writeControl(kind: FrameKind, stream: number, payload: Uint8Array | number = NO_BYTES): void {
    if (this.#connection === undefined) return;
    const isWord = typeof payload === "number";
    const at = this.#append(kind, stream, isWord ? WORD_BYTES : payload.length);
    if (isWord) writeWord(this.output.bytes, at, payload);
    else if (payload.length > 0) this.output.bytes.set(payload, at);
    if (this.#batchBytes <= OUT_BYTES_MAX && !this.output.hasOverflowed) return;
    this.close();
    this.#deps.soon(() => this.#deps.onOverflow());
  }

  /** Lets the frames of the next loop iteration join the write that is due. A write waits only once. */
  postponeFlush(): void {
    if (this.#isFlushDue && this.#postponement === "none") this.#postponement = "wanted";
  }

  /** Writes the output, and gives the waiting streams their turns. */
  proceed(): void {
    this.#flush();
    for (const stream of this.waiting) {
      if (this.isBlocked || this.output.isFull || this.#connection === undefined) return;
      this.waiting.delete(stream);
      stream.writable();
    }
  }

  /** Returns false if the peer acknowledges more than was sent. */
  onAck(bytes: number): boolean {
    if (this.output.isFull) this.#deps.soon(() => this.proceed());
    return this.output.acknowledge(bytes);
  }

  /** Discards the output. Later frames are ignored. */
  close(): void {
    this.#connection = undefined;
    this.#batchBytes = 0;
    this.output.clear();
  }

  /** Writes a frame header, reserves room for the payload, and returns the payload's offset. */
  #append(kind: FrameKind, stream: number, length: number): number {
    const at = this.output.append(FRAME_HEADER_BYTES + length);
    writeFrameHeader(this.output.bytes, at, { length, kind, stream });
    this.#batchBytes += FRAME_HEADER_BYTES + length;
    if (!this.#isFlushDue && !this.isBlocked) {
      this.#isFlushDue = true;
      this.#deps.soon(this.#flushTask);
    }
    return at + FRAME_HEADER_BYTES;
  }

  #flush(): void {
    if (this.#connection === undefined || this.#batchBytes === 0) return;
    const { output } = this;
    const written = this.#connection.write(output.bytes, output.start, output.end);
    output.start += written;
    this.#intervalBytes += written;
    this.isBlocked = output.start < output.end;
    if (this.isBlocked) {
      this.#measureRate();
      return;
    }
    this.#blockedBy = undefined;
    this.#batchBytes = 0;
  }
}
