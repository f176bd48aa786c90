// Adds OTLP's times, ids and attributes to the protobuf writer.
// https://github.com/open-telemetry/opentelemetry-proto
import { LENGTH, ProtobufWriter } from "#agent/protocol/protobuf/writer.ts";

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

export class OtlpWriter extends ProtobufWriter {
  /** Milliseconds since the epoch, written as nanoseconds with a precision of 1 µs. */
  time(field: number, wallMs: number): void {
    this.fixed64(field, Math.round(wallMs * 1000), 1000);
  }

  /** Writes an id, given as lower-case hexadecimal digits. */
  id(field: number, digits: Uint8Array): void {
    const start = this.open(field);
    const bytes = this.reserve(digits.length);
    let at = start;
    for (let i = 0; i < digits.length; i += 2)
      bytes[at++] = nibbleOf(digits[i] as number) * 16 + nibbleOf(digits[i + 1] as number);
    this.length = at;
    this.close(start);
  }

  /** Writes a KeyValue. A number must be a non-negative integer. */
  attribute(field: number, key: string, value: string | number): void {
    const pair = this.open(field);
    this.text(1, key);
    const any = this.open(2);
    if (typeof value === "string") this.text(1, value);
    else this.number(3, value);
    this.close(any);
    this.close(pair);
  }

  /**
   * Writes a KeyValue with an ASCII key and an untrusted value in from[start..end). Invalid UTF-8
   * is replaced.
   */
  rawAttribute(field: number, key: string, from: Uint8Array, start: number, end: number): void {
    if (!this.#shortAttribute(field, key, from, start, end))
      this.attribute(field, key, decoder.decode(from.subarray(start, end)));
  }

  /**
   * Single-pass fast path. Returns false if the value is not ASCII or a length needs a second byte.
   */
  #shortAttribute(
    field: number,
    key: string,
    from: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    const size = key.length + end - start + 6;
    if (size >= 128) return false;
    const bytes = this.reserve(size + 2);
    let at = this.length;
    bytes[at++] = field * 8 + LENGTH;
    bytes[at++] = size;
    bytes[at++] = 1 * 8 + LENGTH;
    bytes[at++] = key.length;
    for (let i = 0; i < key.length; i++) bytes[at++] = key.charCodeAt(i);
    bytes[at++] = 2 * 8 + LENGTH;
    bytes[at++] = end - start + 2;
    bytes[at++] = 1 * 8 + LENGTH;
    bytes[at++] = end - start;
    let bits = 0;
    for (let i = start; i < end; i++) {
      const byte = from[i] as number;
      bytes[at++] = byte;
      bits |= byte;
    }
    if (bits < 128) this.length = at;
    return bits < 128;
  }
}

const nibbleOf = (digit: number): number => (digit & 15) + 9 * (digit >> 6);
