// The send buffer of one stream. Holds the bytes that the stream has not accepted yet. For a
// request that may be retried, it also retains the bytes already sent.
//
// A peer's agent may report that it could not reach its app (ADR 99). Until then it reads almost
// nothing. So at the limit the buffer can apply backpressure, and ping that agent:
//
//   waits --limit--> full --all written--> pinged --pong--> discards
//     ^---- a filter there buffers the body ----|
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { hasMark, type Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { BufferPool } from "./buffer-pool.ts";

/** The peer decides how much its filters buffer, so the retained bytes have their own bound. */
const RAISED_BYTES_MAX = 4 << 20;

export class SendBuffer {
  readonly #pool: BufferPool;
  #buffer: Uint8Array | undefined;
  /** [0, sent) was sent and is retained for replay; [sent, end) is unsent. */
  #sent = 0;
  #end = 0;
  #retainMax = 0;
  /** True once a stream has accepted any bytes. */
  #hasSent = false;
  #isForRetry = true;
  /** The behaviour at `#retainMax`. */
  #atLimit: "discarding" | "waiting" | "full" | "pinged" = "discarding";

  constructor(pool: BufferPool) {
    this.#pool = pool;
  }

  /**
   * Starts retaining sent bytes for replay. If they exceed `bytesMax` or the memory budget, none are
   * retained any more.
   */
  retain(bytesMax: number): void {
    this.#retainMax = bytesMax;
    this.#hasSent = false;
    this.#isForRetry = true;
    this.#atLimit = "discarding";
  }

  /**
   * At the limit, retains the bytes of one more event and reports backpressure, until the peer has
   * read them all. Raises the limit to at least `bytesMin`.
   */
  waitAtLimit(bytesMin = 0): void {
    if (this.#atLimit !== "discarding" || this.#retainMax === 0) return;
    this.#atLimit = "waiting";
    this.#retainMax = Math.max(this.#retainMax, bytesMin);
  }

  /** The sent bytes now serve only peek(), so they are discarded at a smaller backlog. */
  endRetries(): void {
    this.#isForRetry = false;
  }

  get isRetaining(): boolean {
    return this.#retainMax > 0;
  }

  get unsentBytes(): number {
    return this.#end - this.#sent;
  }

  /** The unsent bytes. Valid until the next method call. */
  get unsent(): Uint8Array {
    return this.#buffer?.subarray(this.#sent, this.#end) ?? new Uint8Array(0);
  }

  /** True if all bytes since retain() are still available. */
  get isReplayable(): boolean {
    return this.#retainMax > 0 || !this.#hasSent;
  }

  /** Reads all bytes since retain(). Returns undefined if some were discarded. */
  peek<T>(read: (bytes: Uint8Array, start: number, end: number) => T): T | undefined {
    return this.#buffer && this.isReplayable ? read(this.#buffer, 0, this.#end) : undefined;
  }

  /**
   * Writes as much as the stream accepts and buffers the rest. Without a stream, buffers
   * everything. Returns false on backpressure.
   */
  send(stream: Stream | undefined, bytes: Uint8Array, start: number, end: number): boolean {
    let written = 0;
    if (stream !== undefined && this.#end === this.#sent) written = stream.write(bytes, start, end);
    if (written > 0) this.#hasSent = true;
    const total = this.#end + end - start;
    if (
      this.#retainMax > 0 &&
      (total > this.#retainMax || !this.#pool.mayRetain(total, this.#isForRetry))
    ) {
      if (this.#atLimit === "discarding") this.stopRetaining();
      else if (this.#atLimit === "waiting") this.#atLimit = "full";
    }
    if (this.#retainMax > 0) {
      this.#append(bytes, start, end);
      this.#sent += written;
    } else if (start + written < end) {
      this.#append(bytes, start + written, end);
    }
    return this.#end === this.#sent && (stream === undefined || this.#acceptsMore(stream));
  }

  /** Writes buffered bytes. Returns false on backpressure. */
  flush(stream: Stream): boolean {
    const buffer = this.#buffer;
    if (buffer === undefined || this.#end === this.#sent) return this.#acceptsMore(stream);
    const written = stream.write(buffer, this.#sent, this.#end);
    this.#sent += written;
    if (written > 0) this.#hasSent = true;
    if (this.#sent < this.#end) return false;
    if (this.#retainMax === 0) this.clear();
    return this.#acceptsMore(stream);
  }

  /** Called once everything is written. */
  #acceptsMore(stream: Stream): boolean {
    if (this.#atLimit === "discarding" || this.#atLimit === "waiting") return true;
    if (this.#atLimit === "full") stream.agent?.ping();
    this.#atLimit = "pinged";
    if (stream.agent?.awaitsPong === true) return false;
    if (!this.#raiseLimit(stream)) this.stopRetaining();
    return true;
  }

  /** Doubles the limit if the peer has only buffered the bytes. Returns false if it stays. */
  #raiseLimit(stream: Stream): boolean {
    const bytesMax = Math.min(2 * this.#end, RAISED_BYTES_MAX);
    if (!hasMark(stream, MARK.buffered) || bytesMax <= this.#end) return false;
    if (!this.#isForRetry || !this.#pool.mayRetain(bytesMax, true)) return false;
    stream.agent?.clearMarks(MARK.buffered);
    this.#ensureCapacity(bytesMax - this.#end);
    this.#retainMax = bytesMax;
    this.#atLimit = "waiting";
    return true;
  }

  /** Marks all retained bytes as unsent, for a retry. */
  rewind(): void {
    this.#sent = 0;
    if (this.#atLimit === "pinged") this.#atLimit = "full";
  }

  clear(): void {
    if (this.#buffer !== undefined) this.#pool.give(this.#buffer);
    this.#buffer = undefined;
    this.#sent = 0;
    this.#end = 0;
    this.#retainMax = 0;
    this.#atLimit = "discarding";
  }

  /** Discards the bytes already sent. */
  stopRetaining(): void {
    this.#retainMax = 0;
    this.#atLimit = "discarding";
    const buffer = this.#buffer;
    if (this.#end === this.#sent) this.clear();
    else if (buffer !== undefined && this.#sent > 0) {
      // The rest may wait for long, and is often much smaller than its buffer.
      this.#buffer = this.#pool.take(this.unsentBytes);
      copyBytes(buffer, this.#sent, this.#end, this.#buffer, 0);
      this.#pool.give(buffer);
      this.#end -= this.#sent;
      this.#sent = 0;
    }
  }

  #append(bytes: Uint8Array, start: number, end: number): void {
    const buffer = this.#ensureCapacity(end - start);
    copyBytes(bytes, start, end, buffer, this.#end);
    this.#end += end - start;
  }

  #ensureCapacity(bytes: number): Uint8Array {
    const old = this.#buffer;
    if (old !== undefined && this.#end + bytes <= old.length) return old;
    // First reclaim the space of sent bytes that are not retained.
    if (old !== undefined && this.#retainMax === 0 && this.#sent > 0) {
      old.copyWithin(0, this.#sent, this.#end);
      this.#end -= this.#sent;
      this.#sent = 0;
      if (this.#end + bytes <= old.length) return old;
    }
    const buffer = this.#pool.take(this.#end + bytes);
    if (old !== undefined) {
      copyBytes(old, 0, this.#end, buffer, 0);
      this.#pool.give(old);
    }
    this.#buffer = buffer;
    return buffer;
  }
}
