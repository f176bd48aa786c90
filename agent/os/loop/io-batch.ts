// Batches the small sends and receives of one loop iteration into one io_uring system call each way
// (uring.ts). A busy proxy moves dozens of small messages per iteration, and a system call costs
// more than the bytes it moves.
//
// Each receive gets one slot. Slots are adjacent, without EDIT_HEADROOM between them, and are
// delivered from last to first. A handler that writes past its bytes therefore overwrites only
// slots that were already delivered.
// Sends are copied into the arena. They are flushed at the end of the iteration, before any close,
// or when their buffer is full.

import { assert } from "#agent/base/assert.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { EDIT_HEADROOM } from "#agent/base/net/net.ts";
import type { Arena } from "#agent/os/sys/ffi.ts";
import type { Libc } from "#agent/os/sys/libc.ts";
import { clearArray } from "./clear-array.ts";
import { NOT_RUN, Ring } from "./uring.ts";

/**
 * Maximum size of a batched receive. A socket that fills its slot is then read on its own, in
 * larger chunks.
 */
export const SLOT_BYTES = 4_096;
export const RECEIVES_MAX = 64;
/** A larger message gets its own system call, because copying it would cost more than the call. */
export const BATCHED_BYTES_MAX = 4_096;
/**
 * Lower than an iteration can produce, so that peers can work on the first responses while we
 * prepare the last.
 */
const SENDS_MAX = 32;
const SENDS_BYTES = 65_536;
export const BATCH_BYTES = RECEIVES_MAX * SLOT_BYTES + EDIT_HEADROOM + SENDS_BYTES;
const POISON = 0xdb;
const isPoisoned = process.env["IRONMESH_POISON"] === "1";

export interface Receiver {
  readonly fd: number;
  /**
   * `result` is the byte count at `at` in the arena (valid during the call), 0 for end of stream, a
   * negative errno, or NOT_RUN.
   */
  onReceived(at: number, result: number): void;
}

export interface Sender {
  readonly fd: number;
  /** The flags of send(2) for the queued bytes. */
  readonly sendFlags: number;
  /**
   * The queued bytes stay at `at` until this returns. `result` is the number of bytes sent, or a
   * negative errno.
   */
  onSent(at: number, length: number, result: number): void;
}

export class IoBatch {
  readonly #ring: Ring;
  readonly #arena: Arena;
  readonly #libc: Libc;
  readonly #errno: () => number;
  readonly #slotsAt: number;
  readonly #sendsAt: number;
  readonly #senders: Sender[] = [];
  readonly #from = new Int32Array(SENDS_MAX);
  #end: number;

  private constructor(ring: Ring, arena: Arena, at: number, libc: Libc, errno: () => number) {
    this.#ring = ring;
    this.#arena = arena;
    this.#libc = libc;
    this.#errno = errno;
    this.#slotsAt = at;
    this.#sendsAt = at + RECEIVES_MAX * SLOT_BYTES + EDIT_HEADROOM;
    this.#end = this.#sendsAt;
  }

  /**
   * Uses BATCH_BYTES of the arena, starting at `at`. Returns undefined if io_uring is unavailable.
   */
  static open(arena: Arena, at: number, libc: Libc, errno: () => number): IoBatch | undefined {
    assert(at + BATCH_BYTES <= arena.bytes.length, "the arena has no room for the batch");
    const words = arena.words.subarray(at >> 2);
    const ring = Ring.open({ address: arena.base + at, words });
    return ring && new IoBatch(ring, arena, at, libc, errno);
  }

  get ringFd(): number {
    return this.#ring.fd;
  }

  get hasSends(): boolean {
    return this.#senders.length > 0;
  }

  /**
   * Receives for up to RECEIVES_MAX sockets, then delivers each result. Exceptions from receivers
   * go to `failed`.
   */
  receive(receivers: readonly Receiver[], failed: (error: unknown) => void): void {
    const ring = this.#ring;
    for (let i = 0; i < receivers.length; i++) {
      const { fd } = receivers[i] as Receiver;
      ring.receive(fd, this.#arena.base + this.#slotsAt + i * SLOT_BYTES, SLOT_BYTES, i);
    }
    this.#runSends(); // the same system call submits the receives
    for (let i = receivers.length - 1; i >= 0; i--) {
      try {
        const result = ring.results[i] as number;
        (receivers[i] as Receiver).onReceived(this.#slotsAt + i * SLOT_BYTES, result);
      } catch (error) {
        failed(error);
      }
    }
  }

  /**
   * Queues bytes[start..end), at most BATCHED_BYTES_MAX. Returns false if run() must come first:
   * the batch is full, or another sender has queued since this one.
   */
  queue(sender: Sender, isQueued: boolean, bytes: Uint8Array, start: number, end: number): boolean {
    const senders = this.#senders;
    const length = end - start;
    if (this.#end + length > this.#sendsAt + SENDS_BYTES) return false;
    if (!isQueued) {
      if (senders.length === SENDS_MAX) return false;
      this.#from[senders.length] = this.#end;
      senders.push(sender);
    } else if (senders.at(-1) !== sender) return false;
    const arena = this.#arena.bytes;
    if (bytes === arena) arena.copyWithin(this.#end, start, end);
    else copyBytes(bytes, start, end, arena, this.#end);
    this.#end += length;
    return true;
  }

  /** Flushes the queued sends. */
  run(): void {
    if (this.#senders.length > 0) this.#runSends();
  }

  #runSends(): void {
    const senders = this.#senders;
    const count = senders.length;
    const ring = this.#ring;
    if (count === 1 && ring.queued === 0) this.#sendAlone();
    else {
      for (let i = 0; i < count; i++) {
        const from = this.#from[i] as number;
        const { fd, sendFlags } = senders[i] as Sender;
        ring.send(fd, this.#arena.base + from, this.#until(i) - from, sendFlags, tagOf(i));
      }
      ring.submit();
    }
    for (let i = 0; i < count; i++) this.#settle(i);
    if (isPoisoned) this.#arena.bytes.fill(POISON, this.#sendsAt, this.#end);
    clearArray(senders);
    this.#end = this.#sendsAt;
  }

  #until(i: number): number {
    return i + 1 < this.#senders.length ? (this.#from[i + 1] as number) : this.#end;
  }

  #settle(i: number): void {
    const from = this.#from[i] as number;
    const length = this.#until(i) - from;
    const result = this.#ring.results[tagOf(i)] as number;
    const sender = this.#senders[i] as Sender;
    sender.onSent(from, length, result === NOT_RUN ? this.#send(sender, from, length) : result);
  }

  #sendAlone(): void {
    this.#ring.results[tagOf(0)] = NOT_RUN;
  }

  #send({ fd, sendFlags }: Sender, at: number, length: number): number {
    const sent = this.#libc.send(fd, this.#arena.base + at, length, sendFlags);
    return sent >= 0 ? sent : -this.#errno();
  }
}

/** The lower tags belong to receives. */
const tagOf = (send: number): number => RECEIVES_MAX + send;
