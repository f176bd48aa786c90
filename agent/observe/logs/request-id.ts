// Generates an x-request-id (a random UUID, RFC 9562) for a request that has none. The hex digits
// of a template are overwritten in place, without allocation. Traces are started in
// proxy/telemetry/tracer.ts, and only where a Telemetry enables them.

import { bytesOf } from "#agent/base/bytes.ts";
import type { Random } from "#agent/base/clock.ts";
import { fourDigitsOf } from "#agent/base/hex-digits.ts";

const REQUEST_ID = "x-request-id: 00000000-0000-4000-8000-000000000000\r\n";
const ID_AT = "x-request-id: ".length;
const ID_END = REQUEST_ID.length - "\r\n".length;
export const REQUEST_ID_CHARS = ID_END - ID_AT;

export class RequestIds {
  readonly #field = bytesOf(REQUEST_ID);
  readonly #view = new DataView(this.#field.buffer, this.#field.byteOffset + ID_AT);
  /** The id that was written last, as ASCII. */
  readonly lastBytes = this.#field.subarray(ID_AT, ID_END);
  readonly #random: Random;

  constructor(random: Random) {
    this.#random = random;
  }

  /** Writes a complete header field with a new id to out[at..]. Returns the end offset. */
  write(out: Uint8Array, at: number): number {
    const field = this.next();
    out.set(field, at);
    return at + field.length;
  }

  /** Returns a complete header field with a new id. The next id overwrites it. */
  next(): Uint8Array {
    this.#writeDigits(0, 4, this.#random.int32());
    // The first digit of the third group is version 4, and that of the fourth begins with the bits 10 of the variant.
    this.#writeDigits(14, 9, (this.#random.int32() & ~0xf) | 0x4);
    this.#writeDigits(19, 24, (this.#random.int32() & ~0xc) | 0x8);
    this.#writeDigits(28, 32, this.#random.int32());
    return this.#field;
  }

  /** Four digits at each of two offsets of the id. The lowest bits make the digit at `first`. */
  #writeDigits(first: number, second: number, bits: number): void {
    this.#view.setInt32(first, fourDigitsOf(bits), true);
    this.#view.setInt32(second, fourDigitsOf(bits >> 4), true);
  }
}
