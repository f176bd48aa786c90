// Fields that are appended to a head, built in one place per thread and moved once. They lie behind what heads are built in, in the same
// array as what was received: moving bytes within one array costs a tenth of moving them between two.
import { copyBytes } from "../../../base/copy-bytes.ts";
import type { Scratch } from "../../../base/net/net.ts";
import { TAIL_BYTES_MAX } from "../../connection/config.ts";

export class FieldTail {
  readonly bytes: Uint8Array;
  readonly start: number;
  end: number;
  /** Something did not fit: the head may not be sent without it. */
  isFull = false;
  readonly #limit: number;

  /** Takes the end of the scratch. */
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

  /** Whole fields with their CRLF. */
  append(fields: Uint8Array): void {
    const length = fields.length;
    if (this.end + length > this.#limit) {
      this.isFull = true;
      return;
    }
    copyBytes(fields, 0, length, this.bytes, this.end);
    this.end += length;
  }
}
