// Bytes on their way to one stream: what it has not taken yet and, for a request that may be tried again, also what it has.
import { copyBytes } from "../../base/copy-bytes.ts";
import type { Stream } from "../../base/net/net.ts";
import type { BufferPool } from "./buffer-pool.ts";

export class SendBuffer {
  readonly #pool: BufferPool;
  #buffer: Uint8Array | undefined;
  /** [0, sent) went out and is kept; [sent, end) waits. */
  #sent = 0;
  #end = 0;
  #retainMax = 0;
  /** A stream took some of it. */
  #hasSent = false;

  constructor(pool: BufferPool) {
    this.#pool = pool;
  }

  /** Begins to keep what is sent, up to so many bytes; past that nothing is kept any more. */
  retain(bytesMax: number): void {
    this.#retainMax = bytesMax;
    this.#hasSent = false;
  }

  get unsentBytes(): number {
    return this.#end - this.#sent;
  }

  /** Valid until the next call. */
  get unsent(): Uint8Array {
    return this.#buffer?.subarray(this.#sent, this.#end) ?? new Uint8Array(0);
  }

  /** Everything since keep() is still here. */
  get isReplayable(): boolean {
    return this.#retainMax > 0 || !this.#hasSent;
  }

  /** Reads all bytes since keep(). Undefined: some of them are gone. */
  peek<T>(read: (bytes: Uint8Array, start: number, end: number) => T): T | undefined {
    return this.#buffer && this.isReplayable ? read(this.#buffer, 0, this.#end) : undefined;
  }

  /** Sends at once what the stream takes, and holds the rest. Without a stream holds all. True: nothing is left unsent. */
  send(stream: Stream | undefined, bytes: Uint8Array, start: number, end: number): boolean {
    let written = 0;
    if (stream !== undefined && this.#end === this.#sent) written = stream.write(bytes, start, end);
    if (written > 0) this.#hasSent = true;
    if (this.#retainMax > 0 && this.#end + end - start > this.#retainMax) this.#stopRetaining();
    if (this.#retainMax > 0) {
      this.#append(bytes, start, end);
      this.#sent += written;
    } else if (start + written < end) {
      this.#append(bytes, start + written, end);
    }
    return this.#end === this.#sent;
  }

  /** True: nothing is left unsent. */
  flush(stream: Stream): boolean {
    const buffer = this.#buffer;
    if (buffer === undefined || this.#end === this.#sent) return true;
    const written = stream.write(buffer, this.#sent, this.#end);
    this.#sent += written;
    if (written > 0) this.#hasSent = true;
    if (this.#sent < this.#end) return false;
    if (this.#retainMax === 0) this.clear();
    return true;
  }

  /** All of it goes out again. */
  rewind(): void {
    this.#sent = 0;
  }

  clear(): void {
    if (this.#buffer !== undefined) this.#pool.give(this.#buffer);
    this.#buffer = undefined;
    this.#sent = 0;
    this.#end = 0;
    this.#retainMax = 0;
  }

  #stopRetaining(): void {
    this.#retainMax = 0;
    const buffer = this.#buffer;
    if (this.#end === this.#sent) this.clear();
    else if (buffer !== undefined) {
      buffer.copyWithin(0, this.#sent, this.#end);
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
    // Sent bytes that nobody keeps make room first.
    if (old !== undefined && this.#retainMax === 0 && this.#sent > 0) {
      old.copyWithin(0, this.#sent, this.#end);
      this.#end -= this.#sent;
      this.#sent = 0;
      if (this.#end + bytes <= old.length) return old;
    }
    const buffer = this.#pool.take(this.#end + bytes);
    if (old !== undefined) {
      buffer.set(old.subarray(0, this.#end));
      this.#pool.give(old);
    }
    this.#buffer = buffer;
    return buffer;
  }
}
