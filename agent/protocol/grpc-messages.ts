// Counts the messages of a gRPC call in one direction, without copying or inspecting them. Each has
// a prefix of one flags byte and a four-byte length
// (https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md, "Length-Prefixed-Message").
// Frame boundaries are unrelated to messages, so a prefix may arrive in pieces. A message counts
// once it is complete.
import type { ContentWatcher } from "./http1/body.ts";

const PREFIX_BYTES = 5;

export class MessageCounter implements ContentWatcher {
  #unreported = 0;
  /**
   * State of the current message: prefix bytes received, its length so far, and its remaining
   * bytes.
   */
  #prefixBytes = 0;
  #length = 0;
  #left = 0;

  /** Resets the counter for a new call, discarding any unreported count. */
  begin(): void {
    this.#unreported = 0;
    this.#prefixBytes = 0;
    this.#length = 0;
    this.#left = 0;
  }

  /** Returns the number of messages completed since the last call. */
  takeNew(): number {
    const count = this.#unreported;
    this.#unreported = 0;
    return count;
  }

  onContent(bytes: Uint8Array, start: number, end: number): void {
    let at = start;
    while (at < end) {
      if (this.#left > 0) {
        const count = Math.min(this.#left, end - at);
        at += count;
        this.#left -= count;
        if (this.#left === 0) this.#unreported++;
      } else this.#takePrefix(bytes[at++] as number);
    }
  }

  #takePrefix(byte: number): void {
    // Multiply instead of shifting, because the length may use all 32 bits.
    this.#length = this.#prefixBytes === 0 ? 0 : this.#length * 256 + byte;
    if (++this.#prefixBytes < PREFIX_BYTES) return;
    this.#prefixBytes = 0;
    this.#left = this.#length;
    if (this.#left === 0) this.#unreported++;
  }
}
