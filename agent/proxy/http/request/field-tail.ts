// A per-thread buffer for the fields that are appended to a head, so that they are copied only
// once. It lies at the end of the scratch area, in the same array as the received bytes. Copying
// within one array costs a tenth of copying between two.
import { copyBytes } from "#agent/base/copy-bytes.ts";
import type { Scratch } from "#agent/base/net/net.ts";
import { TAIL_BYTES_MAX } from "#agent/proxy/connection/config.ts";

export class FieldTail {
  readonly bytes: Uint8Array;
  readonly start: number;
  end: number;
  /** True if a field did not fit. The head must then not be sent. */
  isFull = false;
  readonly #limit: number;

  /** Uses the end of the scratch area. */
  constructor(scratch: Scratch) {
    this.bytes = scratch.bytes;
    this.start = scratch.end - TAIL_BYTES_MAX;
    this.end = this.start;
    this.#limit = scratch.end;
  }

  get isEmpty(): boolean {
    return this.end === this.start;
  }

  reset(): void {
    this.end = this.start;
    this.isFull = false;
  }

  /** The appended bytes must add up to complete lines, each with its CRLF. */
  append(fields: Uint8Array, start = 0, end = fields.length): void {
    const length = end - start;
    if (this.end + length > this.#limit) {
      this.isFull = true;
      return;
    }
    copyBytes(fields, start, end, this.bytes, this.end);
    this.end += length;
  }
}
