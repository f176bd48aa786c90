// Accumulates an HTTP/1.1 head that is written in pieces.
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { HeadLimits } from "#agent/protocol/http1/head.ts";
import { isWorthReading } from "#agent/protocol/http1/read-request.ts";

const BYTES_FIRST = 1_024;

export class PartialHead {
  #bytes: Uint8Array = NO_BYTES;
  #end = 0;

  get length(): number {
    return this.#end;
  }
  /** Can only shorten the head. The removed bytes will be written again. */
  set length(length: number) {
    this.#end = Math.min(length, this.#end);
  }

  get bytes(): Uint8Array {
    return this.#bytes;
  }

  /**
   * Appends up to one byte more than the head size limit. Returns true if it is worth parsing
   * again.
   */
  add(bytes: Uint8Array, start: number, end: number, limits: HeadLimits): boolean {
    const from = this.#end;
    const count = Math.min(end - start, limits.headBytesMax + 1 - from);
    if (from + count > this.#bytes.length) {
      let size = Math.max(BYTES_FIRST, this.#bytes.length);
      while (size < from + count) size *= 2;
      const larger = new Uint8Array(size);
      larger.set(this.#bytes.subarray(0, from));
      this.#bytes = larger;
    }
    this.#bytes.set(bytes.subarray(start, start + count), from);
    this.#end += count;
    return isWorthReading(this.#bytes, 0, from, this.#end, limits);
  }
}
