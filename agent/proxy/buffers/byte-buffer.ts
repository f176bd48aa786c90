// Bytes that were received and cannot be used yet: an unfinished head, or requests that wait for their turn. Events show bytes only
// while they run, so these are copies of our own, with the room behind them that editing in place needs.
import { EDIT_HEADROOM } from "../../base/net/net.ts";
import { HEAD_LIMITS } from "../../protocol/http1/head.ts";
import { isWorthReading } from "../../protocol/http1/read-request.ts";

export class ByteBuffer {
  #bytes: Uint8Array | undefined;
  #end = 0;

  get isEmpty(): boolean {
    return this.#bytes === undefined;
  }

  add(bytes: Uint8Array, start: number, end: number): void {
    const buffer = this.#ensureCapacity(end - start);
    buffer.set(bytes.subarray(start, end), this.#end);
    this.#end += end - start;
  }

  /** Adds to an unfinished head. Returns whether it is worth reading again: one that comes byte by byte must not cost the square of
   *  its length. */
  addToHead(bytes: Uint8Array, start: number, end: number): boolean {
    const from = this.#end;
    this.add(bytes, start, end);
    return isWorthReading(this.#bytes ?? NOTHING, 0, from, this.#end, HEAD_LIMITS);
  }

  /** Calls `look` with all held bytes, which stay held. */
  peek<T>(read: (bytes: Uint8Array, start: number, end: number) => T): T {
    return read(this.#bytes ?? NOTHING, 0, this.#end);
  }

  get length(): number {
    return this.#end;
  }

  /** Everything held, and EDIT_ROOM bytes beyond it; nothing is held any more. */
  take(): Uint8Array {
    const taken = this.#ensureCapacity(0).subarray(0, this.#end + EDIT_HEADROOM);
    this.clear();
    return taken;
  }

  clear(): void {
    this.#bytes = undefined;
    this.#end = 0;
  }

  /** Exactly as long as needed at first, since most heads come in two pieces at most; then doubled. */
  #ensureCapacity(length: number): Uint8Array {
    const buffer = this.#bytes;
    const needed = this.#end + length + EDIT_HEADROOM;
    if (buffer !== undefined && buffer.length >= needed) return buffer;
    const grown = new Uint8Array(
      buffer === undefined ? needed : Math.max(needed, 2 * buffer.length),
    );
    if (buffer !== undefined) grown.set(buffer.subarray(0, this.#end));
    this.#bytes = grown;
    return grown;
  }
}

const NOTHING = new Uint8Array(0);
