// A copy of a head's fields for the access log, taken before the head is edited in place. Its
// memory is reused, and strings are made only for requests that are logged. So an errors-only log
// costs a successful request little more than this copy.
import { NO_BYTES } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { Head } from "#agent/protocol/http1/head.ts";

/** Fits a browser's cookies and a token. A larger head gets a buffer that is used only once. */
const BUFFER_BYTES = 8_192;

export class HeadCopy extends Head {
  #buffer: Uint8Array = NO_BYTES;

  /** The arrays grow on demand, because thousands of requests may be open for a long time. */
  constructor(fieldCount = 0) {
    super(fieldCount, []);
  }

  copyFrom(head: Head): void {
    const { start, headEnd, fieldCount, fields, dropped } = head;
    const length = headEnd - start;
    const bytes = length > this.#buffer.length ? new Uint8Array(length) : this.#buffer;
    if (length <= BUFFER_BYTES) this.#buffer = bytes;
    this.forget(bytes, 0);
    if (fieldCount > this.dropped.length) {
      this.fields = new Int32Array(4 * fieldCount);
      this.dropped = new Uint8Array(fieldCount);
    }
    copyBytes(head.bytes, start, headEnd, this.bytes, 0);
    this.fieldCount = fieldCount;
    this.nameBits = head.nameBits;
    for (let i = 0; i < fieldCount; i++) this.dropped[i] = dropped[i] as number;
    for (let i = 0; i < fieldCount * 4; i++) this.fields[i] = (fields[i] as number) - start;
  }

  clear(): void {
    this.forget(this.#buffer, 0);
  }
}
