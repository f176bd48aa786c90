// Input of an HTTP/2 connection that runs inside a stream of another connection: a tunnel of HBONE, or a stream between agents. The outer
// connection may show it bytes that lie in the thread's stage. The inner one writes heads to the same stage while it reads, so it reads a copy.
import { EDIT_HEADROOM, type Scratch } from "../../base/net/net.ts";

export const isWithin = (stage: Scratch, bytes: Uint8Array, start: number): boolean =>
  bytes === stage.bytes && start >= stage.start && start < stage.end;

/** One per thread, since one event is handled at a time. Grows to the size of the stage at most. */
export class NestedInput {
  #bytes = new Uint8Array(0);

  /** The copy begins at 0, has EDIT_ROOM behind it, and is valid until the next call. */
  copy(bytes: Uint8Array, start: number, end: number): Uint8Array {
    const length = end - start + EDIT_HEADROOM;
    if (this.#bytes.length < length) this.#bytes = new Uint8Array(length);
    this.#bytes.set(bytes.subarray(start, end));
    return this.#bytes;
  }
}
