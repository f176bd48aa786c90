// Joins the two parts of split datagrams under one key (docs/design/mesh-protocol.md). A head and
// its tail have consecutive counters. The replay window admits each counter once, so a part has
// only one possible partner, and needs no timeout.
import type { IpFields, QueuedDatagram } from "#agent/base/net/datagrams.ts";
import { SEALED_PAYLOAD_MAX } from "./datagram-cipher.ts";

/** Beyond either limit, the oldest waiting part is dropped. */
const PARTS_MAX = 256;
const BYTES_MAX = 128 * 1_024;
const ECN_BITS = 3;

/** An authenticated part. Its bytes need to be valid only during add(). */
interface Part {
  readonly isHead: boolean;
  readonly counter: number;
  readonly flow: number;
  readonly bytes: Uint8Array;
  readonly ipFields: IpFields;
}

export class Reassembly {
  /** By the head's counter, in order of arrival. */
  readonly #waiting = new Map<number, Part>();
  #bytes = 0;

  /** Returns the datagram that `part` completes. Drops a pair that is too long or has two flows. */
  add(part: Part): QueuedDatagram | undefined {
    const key = part.isHead ? part.counter : part.counter - 1;
    const other = this.#take(key);
    if (other !== undefined) return part.isHead ? join(part, other) : join(other, part);
    this.#waiting.set(key, { ...part, bytes: new Uint8Array(part.bytes) });
    this.#bytes += part.bytes.length;
    while (this.#waiting.size > PARTS_MAX || this.#bytes > BYTES_MAX)
      this.#take(this.#waiting.keys().next().value as number);
    return undefined;
  }

  #take(key: number): Part | undefined {
    const part = this.#waiting.get(key);
    this.#waiting.delete(key);
    this.#bytes -= part?.bytes.length ?? 0;
    return part;
  }
}

function join(head: Part, tail: Part): QueuedDatagram | undefined {
  const length = head.bytes.length + tail.bytes.length;
  if (head.flow !== tail.flow || length > SEALED_PAYLOAD_MAX) return undefined;
  const bytes = new Uint8Array(length);
  bytes.set(head.bytes);
  bytes.set(tail.bytes, head.bytes.length);
  // A congestion mark on either part must survive (RFC 3168 5.3).
  return { bytes, ipFields: head.ipFields | (tail.ipFields & ECN_BITS) };
}
