// Replaces the timeout of epoll_wait on a busy thread. The kernel starts and cancels a timer for
// each sleep with a timeout. One timerfd (timerfd_create(2)) serves hundreds of sleeps.
import { ownedByThread } from "#agent/os/sys/ffi.ts";
import { CLOCK_MONOTONIC, type Libc, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import type { Scratch } from "./shared-socket.ts";

/** A thread is busy after this many sleeps within one period. An idle thread never sets the timer. */
const BUSY_SLEEPS = 16;
/** Also the longest time for which the timer is set. */
const PERIOD_MS = 50;
const NO_TIMEOUT = -1;
/** struct itimerspec in 32-bit words, and the index of it_value.tv_nsec. */
const SPEC_WORDS = 8;
const NANOS_WORD = 6;

export class WakeupTimer {
  /** The loop must watch it, edge-triggered. Negative if the kernel rejected it. */
  readonly fd: number;
  readonly #libc: Libc;
  readonly #scratch: Scratch;
  /** Finite only while an event of the timer is still to come. */
  #dueMs = Number.POSITIVE_INFINITY;
  #periodEndMs = 0;
  #sleeps = 0;

  constructor(libc: Libc, scratch: Scratch) {
    this.#libc = libc;
    this.#scratch = scratch;
    this.fd = ownedByThread(libc.timerfd_create(CLOCK_MONOTONIC, SOCK_FLAGS));
  }

  /** Returns the timeout for an epoll_wait that must end within `sleepMs`, a whole number. */
  timeoutFor(nowMs: number, sleepMs: number): number {
    if (sleepMs === 0) return 0;
    if (this.#dueMs <= nowMs + sleepMs) return NO_TIMEOUT;
    if (nowMs > this.#periodEndMs) {
      this.#periodEndMs = nowMs + PERIOD_MS;
      this.#sleeps = 0;
    }
    const isBusy = ++this.#sleeps > BUSY_SLEEPS;
    // One millisecond early, because the rounding of later sleeps to the same deadline differs.
    const afterMs = Math.min(sleepMs - 1, PERIOD_MS);
    if (!isBusy || afterMs === 0 || !this.#set(afterMs)) return sleepMs;
    this.#dueMs = nowMs + afterMs;
    return NO_TIMEOUT;
  }

  onReady(): void {
    this.#dueMs = Number.POSITIVE_INFINITY;
  }

  #set(afterMs: number): boolean {
    const { arena, at } = this.#scratch;
    arena.words.fill(0, at >> 2, (at >> 2) + SPEC_WORDS);
    arena.words[(at >> 2) + NANOS_WORD] = afterMs * 1_000_000;
    return this.#libc.timerfd_settime(this.fd, 0, arena.base + at, 0) === 0;
  }
}
