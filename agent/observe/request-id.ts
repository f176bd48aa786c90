// Gives a request that carries none an x-request-id (a random UUID, RFC 9562). It is written into a template whose hexadecimal digits are
// replaced in place: no strings, no allocation. Traces begin in proxy/telemetry/tracer.ts, and only where a Telemetry asks for them.
import { bytesOf } from "../base/bytes.ts";
import type { Random } from "../base/clock.ts";

const REQUEST_ID = "x-request-id: 00000000-0000-4000-8000-000000000000\r\n";
const ID_AT = "x-request-id: ".length;
const ID_END = REQUEST_ID.length - "\r\n".length;
export const REQUEST_ID_CHARS = ID_END - ID_AT;

const DIGITS = bytesOf("0123456789abcdef");

export class RequestIds {
  readonly #field = bytesOf(REQUEST_ID);
  /** The id that was written last, as ASCII. */
  readonly lastBytes = this.#field.subarray(ID_AT, ID_END);
  readonly #random: Random;

  constructor(random: Random) {
    this.#random = random;
  }

  /** Writes a whole new field to out[at..]; returns its end. */
  write(out: Uint8Array, at: number): number {
    const id = this.#field;
    this.#write(8, ID_AT);
    this.#write(4, ID_AT + 9);
    this.#write(4, ID_AT + 14);
    id[ID_AT + 14] = 0x34; // version 4
    this.#write(4, ID_AT + 19);
    id[ID_AT + 19] = DIGITS[8 | (this.#random.int32() & 3)] as number; // variant 10
    this.#write(8, ID_AT + 24);
    this.#write(4, ID_AT + 32);
    for (let i = 0; i < id.length; i++) out[at + i] = id[i] as number;
    return at + id.length;
  }

  #write(digits: number, at: number): void {
    let bits = this.#random.int32();
    for (let i = 0; i < digits; i++) {
      this.#field[at + i] = DIGITS[bits & 15] as number;
      bits >>>= 4;
    }
  }
}
