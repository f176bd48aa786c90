// Notices within seconds that a mesh peer's host has stopped responding, so that new work can
// go elsewhere. It polls TCP_INFO, and never ends the connection: only the kernel's user timeout does.
//
// The kernel's own times decide, so a late poll on a starved machine reports nothing. A peer that
// only stops reading still replies to zero-window probes, and is not silent.
import type { Timer } from "#agent/base/clock.ts";
import { ARGUMENTS_AT, type Loop } from "#agent/os/loop/loop.ts";
import { SOL_TCP, TCP_INFO } from "#agent/os/sys/libc.ts";

/** A peer is silent if it acknowledges no data for this long. */
const BUSY_SILENCE_MS = 2_000;
/** The same for keepalive probes, one each second. With fewer, 1 % of loss would often suffice. */
const IDLE_SILENCE_MS = 4_500;
const PROBES_MIN = 3;
const POLL_EVERY_MS = 500;
/** Timeouts of one segment that indicate a black hole. They take at least 3 s. */
const BLACK_HOLE_RETRANSMITS = 4;
/** A reachable peer sends at least a keepalive probe within this time. */
const SEGMENT_GAP_MAX_MS = 2_000;

// struct tcp_info (linux/tcp.h). Every supported kernel has these fields.
const RETRANSMITS_AT = 2;
const PROBES_AT = 3;
const UNACKED_AT = 24;
const LAST_DATA_RECEIVED_AT = 52;
const LAST_ACK_RECEIVED_AT = 56;
const SEGMENTS_IN_AT = 140;
const INFO_BYTES = 144;
const LENGTH_AT = ARGUMENTS_AT + 64;
const INFO_AT = ARGUMENTS_AT + 128;

export class SilenceWatch {
  readonly #loop: Loop;
  readonly #fd: number;
  readonly #onSilence: () => void;
  #timer: Timer;
  /** The time of the first write since a poll found everything acknowledged. */
  #busySinceMs: number | undefined;
  #isSilent = false;
  readonly #onBlackHole: (() => void) | undefined;
  #segmentsIn = 0;
  #segmentInMs = 0;
  /** True if the peer's packets stopped too during the current retransmissions. */
  #isOutage = false;
  /** The last poll without retransmissions, or the write that ended an idle time. */
  #progressMs = 0;

  /** `onSilence` is called once for each period of silence. See StreamHandler for `onBlackHole`. */
  constructor(loop: Loop, fd: number, onSilence: () => void, onBlackHole?: () => void) {
    this.#onBlackHole = onBlackHole;
    this.#loop = loop;
    this.#fd = fd;
    this.#onSilence = onSilence;
    this.#timer = this.#pollAfter(IDLE_SILENCE_MS);
  }

  get isSilent(): boolean {
    return this.#isSilent;
  }

  onWrite(): void {
    if (this.#busySinceMs !== undefined) return;
    this.#busySinceMs = this.#loop.nowMs();
    this.#progressMs = this.#busySinceMs;
    this.#timer.cancel();
    this.#timer = this.#pollAfter(POLL_EVERY_MS);
  }

  stop(): void {
    this.#timer.cancel();
  }

  #pollAfter(ms: number): Timer {
    return this.#loop.wheel.after(Math.max(ms, POLL_EVERY_MS), () => this.#poll());
  }

  #poll(): void {
    const loop = this.#loop;
    const { words, bytes } = loop.arena;
    words[LENGTH_AT >> 2] = INFO_BYTES;
    if (
      loop.libc.getsockopt(this.#fd, SOL_TCP, TCP_INFO, loop.at(INFO_AT), loop.at(LENGTH_AT)) !== 0
    )
      return;
    const quietMs = words[(INFO_AT + LAST_ACK_RECEIVED_AT) >> 2] as number;
    const probes = bytes[INFO_AT + PROBES_AT] as number;
    const isBusy =
      words[(INFO_AT + UNACKED_AT) >> 2] !== 0 || (probes > 0 && this.#busySinceMs !== undefined);
    // Retransmissions into a closed window are not counted (tcp_retransmit_timer). Data that has no
    // route stays unsent, and counts as probes.
    const isRetrying = bytes[INFO_AT + RETRANSMITS_AT] !== 0 || probes >= PROBES_MIN;
    const nowMs = loop.nowMs();
    this.#busySinceMs = isBusy ? (this.#busySinceMs ?? nowMs) : undefined;
    const unackedMs = Math.min(quietMs, nowMs - (this.#busySinceMs ?? nowMs));
    const wasSilent = this.#isSilent;
    this.#isSilent = isRetrying && (unackedMs >= BUSY_SILENCE_MS || quietMs >= IDLE_SILENCE_MS);
    this.#timer = this.#pollAfter(isBusy ? 0 : IDLE_SILENCE_MS - quietMs);
    if (this.#detectBlackHole(nowMs)) this.#onBlackHole?.();
    if (this.#isSilent && !wasSilent) this.#onSilence();
  }

  /** Uses the tcp_info of this poll. New data shows that the peer still gets our acknowledgements. */
  #detectBlackHole(nowMs: number): boolean {
    const { words, bytes } = this.#loop.arena;
    const retransmits = bytes[INFO_AT + RETRANSMITS_AT] as number;
    const segmentsIn = words[(INFO_AT + SEGMENTS_IN_AT) >> 2] as number;
    if (segmentsIn !== this.#segmentsIn) this.#segmentInMs = nowMs;
    this.#segmentsIn = segmentsIn;
    this.#isOutage =
      retransmits > 0 && (this.#isOutage || nowMs - this.#segmentInMs >= SEGMENT_GAP_MAX_MS);
    const noDataMs = words[(INFO_AT + LAST_DATA_RECEIVED_AT) >> 2] as number;
    if (retransmits === 0) this.#progressMs = nowMs;
    const hasNewData = nowMs - noDataMs > this.#progressMs + POLL_EVERY_MS;
    return retransmits >= BLACK_HOLE_RETRANSMITS && !this.#isOutage && hasNewData;
  }
}
