// Distinguishes a dead mesh peer from one whose app is not reading. TCP_USER_TIMEOUT ends a
// connection with unacknowledged bytes, but also one whose peer answers every zero-window probe
// (Linux, tcp_probe_timer). An app that paused reading for two seconds would lose its connection.
//
// So we poll TCP_INFO while sent data is unacknowledged. A late poll, as on a starved machine,
// closes nothing. The kernel's timeout is set only for a zero window, and is extended while the
// peer responds. It also caps the kernel's probe interval, which would otherwise grow to two
// minutes.
import type { Timer } from "../../base/clock.ts";
import { ARGUMENTS_AT, type Loop } from "../loop/loop.ts";
import { setOption } from "../loop/socket.ts";
import { SOL_TCP, TCP_INFO, TCP_USER_TIMEOUT } from "../sys/libc.ts";

/**
 * Silence that ends a connection with unacknowledged data. Idle connections use keepalive
 * (setLiveness and setTolerantLiveness).
 */
const SILENCE_MS = 2_000;
/** The same for a connection that tolerates loss. TCP retransmits after about 13 s and 26 s. */
const TOLERATED_SILENCE_MS = 30_000;
const POLL_EVERY_MS = 500;
/** The resolution of the times in TCP_INFO, at worst. */
const KERNEL_TICK_MS = 10;
/**
 * How long a peer with a zero window may take to respond. A dead peer is detected after at most
 * twice this time.
 */
const ZERO_WINDOW_TIMEOUT_MS = 8_000;

// struct tcp_info (linux/tcp.h); tcpi_snd_wnd since Linux 5.4.
const RETRANSMITS_AT = 2;
const PROBES_AT = 3;
const UNACKED_AT = 24;
const LAST_ACK_RECEIVED_AT = 56;
const BYTES_ACKED_AT = 120;
const NOT_SENT_AT = 144;
const SEND_WINDOW_AT = 228;
const INFO_BYTES = 232;
const LENGTH_AT = ARGUMENTS_AT + 64;
const INFO_AT = ARGUMENTS_AT + 128;

/**
 * Clears the timeout before a normal close. The kernel then sends the remaining data under its own
 * limits (tcp_orphan_retries).
 */
export const leaveToKernel = (loop: Loop, fd: number): void => {
  setOption(loop, fd, SOL_TCP, TCP_USER_TIMEOUT, 0);
};

export interface Watched {
  /** Everything is acknowledged. The watch has ended. */
  onAllAcked(): void;
  /** The peer has acknowledged nothing for SILENCE_MS, since `sinceMs` on the loop's clock. */
  onPeerSilent(sinceMs: number): void;
  /** The silence has lasted TOLERATED_SILENCE_MS. The connection must be closed. */
  onPeerDead(): void;
}

/** Watches one connection for a dead peer. Create it after a write; it stops by itself. */
export class PeerWatch {
  readonly #loop: Loop;
  readonly #fd: number;
  readonly #watched: Watched;
  readonly #sinceMs: number;
  #timer: Timer;
  /** 0: none. */
  #userTimeoutMs = 0;
  /** Acknowledged bytes modulo 2^32, and the time at which that count last changed. */
  #acked = -1;
  #stuckSinceMs = 0;
  #isSilent = false;

  constructor(loop: Loop, fd: number, watched: Watched) {
    this.#loop = loop;
    this.#fd = fd;
    this.#watched = watched;
    this.#sinceMs = loop.nowMs();
    this.#timer = this.#schedulePoll();
  }

  stop(): void {
    this.#timer.cancel();
  }

  #schedulePoll(): Timer {
    return this.#loop.wheel.after(POLL_EVERY_MS, () => this.#poll());
  }

  #poll(): void {
    const loop = this.#loop;
    if (!readInfo(loop, this.#fd)) {
      this.#setUserTimeout(SILENCE_MS); // an older kernel reports too little, so its own timeout decides
      return;
    }
    if (word(loop, UNACKED_AT) === 0 && word(loop, NOT_SENT_AT) === 0) {
      this.#setUserTimeout(0);
      this.#watched.onAllAcked();
      return;
    }
    const nowMs = loop.nowMs();
    this.#timer = this.#schedulePoll();
    if (isWindowClosed(loop)) this.#pollZeroWindow(nowMs);
    else this.#pollSilence(nowMs);
  }

  #pollSilence(nowMs: number): void {
    const silentMs = Math.min(word(this.#loop, LAST_ACK_RECEIVED_AT), nowMs - this.#sinceMs);
    const wasSilent = this.#isSilent;
    this.#isSilent = silentMs >= SILENCE_MS;
    this.#setUserTimeout(0);
    if (silentMs >= TOLERATED_SILENCE_MS) this.#watched.onPeerDead();
    else if (this.#isSilent && !wasSilent)
      this.#watched.onPeerSilent(nowMs - silentMs - KERNEL_TICK_MS);
  }

  #pollZeroWindow(nowMs: number): void {
    const acked = word(this.#loop, BYTES_ACKED_AT);
    if (acked !== this.#acked) {
      this.#acked = acked;
      this.#stuckSinceMs = nowMs;
    }
    if (isResponding(this.#loop))
      this.#setUserTimeout(nowMs - this.#stuckSinceMs + ZERO_WINDOW_TIMEOUT_MS);
  }

  #setUserTimeout(ms: number): void {
    if (ms === this.#userTimeoutMs) return;
    this.#userTimeoutMs = ms;
    setOption(this.#loop, this.#fd, SOL_TCP, TCP_USER_TIMEOUT, Math.ceil(ms));
  }
}

/**
 * Reads TCP_INFO into the arena for the functions below. Returns false if the kernel reports too
 * little (before Linux 4.6).
 */
function readInfo(loop: Loop, fd: number): boolean {
  loop.arena.words[LENGTH_AT >> 2] = INFO_BYTES;
  const got = loop.libc.getsockopt(fd, SOL_TCP, TCP_INFO, loop.at(INFO_AT), loop.at(LENGTH_AT));
  return got === 0 && (loop.arena.words[LENGTH_AT >> 2] as number) >= NOT_SENT_AT + 4;
}
const word = (loop: Loop, at: number): number => loop.arena.words[(INFO_AT + at) >> 2] as number;

/**
 * True if all sent data is acknowledged, or hit a window that had already closed. The rest is
 * waiting for the peer's app.
 */
const isWindowClosed = (loop: Loop): boolean =>
  word(loop, UNACKED_AT) === 0 ||
  (loop.arena.words[LENGTH_AT >> 2] === INFO_BYTES
    ? word(loop, SEND_WINDOW_AT) === 0
    : // Older kernels do not report the window. They count retransmissions only for an open one (tcp_retransmit_timer).
      loop.arena.bytes[INFO_AT + RETRANSMITS_AT] === 0);

const isResponding = (loop: Loop): boolean =>
  word(loop, UNACKED_AT) === 0
    ? loop.arena.bytes[INFO_AT + PROBES_AT] === 0
    : word(loop, LAST_ACK_RECEIVED_AT) <= ZERO_WINDOW_TIMEOUT_MS;
