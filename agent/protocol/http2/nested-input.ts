// Copies the input of an HTTP/2 connection that runs inside a stream of another one: an HBONE
// tunnel, or a stream between agents. The outer connection may deliver bytes that lie in the
// thread's stage buffer. The inner one writes heads to the same buffer while it reads, so it must
// read a copy.
import { EDIT_HEADROOM, type Scratch } from "#agent/base/net/net.ts";

export const isWithin = (stage: Scratch, bytes: Uint8Array, start: number): boolean =>
  bytes === stage.bytes && start >= stage.start && start < stage.end;

/**
 * One per thread, because events are handled one at a time. It grows at most to the size of the
 * stage.
 */
export class NestedInput {
  #bytes = new Uint8Array(0);

  /**
   * Returns a copy that starts at 0, is followed by EDIT_HEADROOM spare bytes, and is valid until the
   * next call.
   */
  copy(bytes: Uint8Array, start: number, end: number): Uint8Array {
    const length = end - start + EDIT_HEADROOM;
    if (this.#bytes.length < length) this.#bytes = new Uint8Array(length);
    this.#bytes.set(bytes.subarray(start, end));
    return this.#bytes;
  }
}
