// A copy of a head's fields for the access log, taken before the head is edited in place. Its
// memory is reused, and strings are made only for requests that are logged. So an errors-only log
// costs a successful request little more than this copy.
import { copyBytes } from "../../../base/copy-bytes.ts";
import { Head } from "../../../protocol/http1/head.ts";

/** A larger head gets a buffer that is used only once. */
const BUFFER_BYTES = 2_048;

export class HeadCopy extends Head {
  readonly #buffer = new Uint8Array(BUFFER_BYTES);

  constructor(headersMax: number) {
    super(headersMax, []);
  }

  copyFrom(head: Head): void {
    const { start, headEnd, fieldCount, fields, dropped } = head;
    this.forget(headEnd - start > BUFFER_BYTES ? new Uint8Array(headEnd - start) : this.#buffer, 0);
    copyBytes(head.bytes, start, headEnd, this.bytes, 0);
    this.fieldCount = Math.min(fieldCount, this.dropped.length);
    this.nameBits = head.nameBits;
    for (let i = 0; i < fieldCount; i++) this.dropped[i] = dropped[i] as number;
    for (let i = 0; i < fieldCount * 4; i++) this.fields[i] = (fields[i] as number) - start;
  }

  clear(): void {
    this.forget(this.#buffer, 0);
  }
}
