// Notices within seconds that a mesh peer's host has stopped responding, so that new work can
// go elsewhere. It polls TCP_INFO, and never ends the connection: only the kernel's user timeout does.
//
// The kernel's own times decide, so a late poll on a starved machine reports nothing. A peer that
// only stops reading still replies to zero-window probes, and is not silent.
import type { Timer } from "#agent/base/clock.ts";
import type { Liveness } from "#agent/base/net/liveness.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { readTcpInfo, type TcpInfo } from "#agent/os/tcp/tcp-info.ts";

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

export class SilenceWatch implements Liveness {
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

  /** Unlike `isSilent`, it knows of a reply since the last poll. */
  pollSilence(): boolean {
    const info = this.#isSilent ? readTcpInfo(this.#loop, this.#fd) : undefined;
    return info !== undefined && info.quietMs >= BUSY_SILENCE_MS;
  }

  /** The connection carries unrelated streams, or ends at a proxy. */
  mute(): void {}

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
    const info = readTcpInfo(loop, this.#fd);
    if (info === undefined) return;
    const { quietMs, probes } = info;
    const isBusy = info.unacked !== 0 || (probes > 0 && this.#busySinceMs !== undefined);
    // Retransmissions into a closed window are not counted (tcp_retransmit_timer). Data that has no
    // route stays unsent, and counts as probes.
    const isRetrying = info.retransmits !== 0 || probes >= PROBES_MIN;
    const nowMs = loop.nowMs();
    this.#busySinceMs = isBusy ? (this.#busySinceMs ?? nowMs) : undefined;
    const unackedMs = Math.min(quietMs, nowMs - (this.#busySinceMs ?? nowMs));
    const wasSilent = this.#isSilent;
    this.#isSilent = isRetrying && (unackedMs >= BUSY_SILENCE_MS || quietMs >= IDLE_SILENCE_MS);
    this.#timer = this.#pollAfter(isBusy ? 0 : IDLE_SILENCE_MS - quietMs);
    if (this.#detectBlackHole(info, nowMs)) this.#onBlackHole?.();
    if (this.#isSilent && !wasSilent) this.#onSilence();
  }

  /** New data shows that the peer still gets our acknowledgements. */
  #detectBlackHole({ retransmits, segmentsIn, noDataMs }: TcpInfo, nowMs: number): boolean {
    if (segmentsIn !== this.#segmentsIn) this.#segmentInMs = nowMs;
    this.#segmentsIn = segmentsIn;
    this.#isOutage =
      retransmits > 0 && (this.#isOutage || nowMs - this.#segmentInMs >= SEGMENT_GAP_MAX_MS);
    if (retransmits === 0) this.#progressMs = nowMs;
    const hasNewData = nowMs - noDataMs > this.#progressMs + POLL_EVERY_MS;
    return retransmits >= BLACK_HOLE_RETRANSMITS && !this.#isOutage && hasNewData;
  }
}
