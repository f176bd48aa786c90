// Measures the response times of an opaque connection: from the client's last byte to the server's
// next (docs/design/telemetry.md). It sees only times and sizes, so it also works inside an app's
// own TLS.
//
//   idle --client's bytes--> waiting --server's bytes: a response--> idle
//                            waiting --each second: poll() counts the wait, or also a stall--> waiting

import { SLOW_RESPONSE_MIN_MS } from "#agent/base/quantile.ts";
import { INITIAL_RESPONSES_MAX } from "#agent/contracts/health/call-outcome.ts";
import type { ResponseCounters } from "#agent/observe/metrics/request-metrics.ts";

const NEVER = Number.POSITIVE_INFINITY;
const STALL_MS = 1_000;
/** Bytes that follow a response by this much were not requested, as in a subscription. */
const PUSH_AFTER_MS = 500;
/** A pool may reuse a connection for ordinary calls, so the evidence of blocking reads expires. */
const BLOCKING_FOR_MS = 600_000;
/** Redis' empty reply in a TLS record. */
const TIMEOUT_BYTES_MAX = 34;
/** Redis checks its timeouts every 100 ms. */
const TIMEOUT_LATE_MS = 150;
/** A server that has read in this many seconds without a response receives a one-way stream. */
const ONE_WAY_READS = 3;
/** A connection makes ordinary calls if it had this many, for this long, before its first long wait. */
const ORDINARY_CALLS_MIN = 20;
const ORDINARY_AGE_MIN_MS = 10_000;
/** Without the server's socket, a longer wait counts as a blocking read, which may never end. */
const INFERRED_STALL_MS_MAX = 30_000;
/** A wait is counted each second at first, and then less often, because it may be a blocking read. */
const WAIT = { earlyMs: 10_000, laterEveryMs: 5_000, untilMs: 3_600_000 };

export class ResponseTimer {
  #stallDueMs = NEVER;
  #waitDueMs = NEVER;
  /** The time up to which the current wait is counted. */
  #countedMs = 0;
  /** The client's writes since the server's last byte. */
  #writes = 0;
  #requestedMs = 0;
  #respondedMs = NEVER;
  #initialResponses = 0;
  /** The client's bytes since the last poll or response, and those that were unread at that poll. */
  #pendingBytes = 0;
  /** The polls of this wait at which the server had read something. */
  #reads = 0;
  /** Rises with each response to a single write, and falls with any other. A long wait clears it. */
  #ordinaryCalls = 0;
  /** Decided at the first long wait. */
  #isOrdinary: boolean | undefined;
  #wasTimeout = false;
  #blockingUntilMs = 0;

  /** When poll() is due. Infinity if it is not. */
  get pollDueMs(): number {
    return Math.min(this.#stallDueMs, this.#waitDueMs);
  }

  stopPolling(): void {
    this.#stallDueMs = NEVER;
    this.#waitDueMs = NEVER;
  }

  get isWaiting(): boolean {
    return this.#writes > 0;
  }

  onClientBytes(nowMs: number, bytes: number): void {
    if (this.#writes === 0 && nowMs >= this.#blockingUntilMs) {
      this.#countedMs = nowMs;
      this.#waitDueMs = nowMs + STALL_MS;
    }
    // TLS records of one write arrive in one iteration of the event loop.
    if (this.#writes === 0 || nowMs !== this.#requestedMs) this.#writes++;
    this.#requestedMs = nowMs;
    this.#pendingBytes += bytes;
    if (this.#stallDueMs === NEVER && !this.#isOneWay) this.#stallDueMs = nowMs + STALL_MS;
  }

  onServerBytes(nowMs: number, bytes: number, counters: ResponseCounters | undefined): void {
    if (this.#writes === 0) {
      if (nowMs - this.#respondedMs >= PUSH_AFTER_MS)
        this.#blockingUntilMs = nowMs + BLOCKING_FOR_MS;
      return;
    }
    const durationMs = nowMs - this.#requestedMs;
    counters?.responded(durationMs, nowMs);
    if (this.#initialResponses < INITIAL_RESPONSES_MAX) {
      this.#initialResponses++;
      counters?.wasInitial();
    }
    if (durationMs <= SLOW_RESPONSE_MIN_MS) this.#wasTimeout = false;
    else if (this.#classifyWait(nowMs, durationMs, bytes) === "blocking") counters?.blocked();
    if (durationMs >= STALL_MS) this.#ordinaryCalls = 0;
    else if (this.#writes > 1) this.#ordinaryCalls = Math.max(0, this.#ordinaryCalls - 1);
    else if (this.#ordinaryCalls < 2 * ORDINARY_CALLS_MIN) this.#ordinaryCalls++;
    this.#respondedMs = nowMs;
    this.#writes = 0;
    this.#pendingBytes = 0;
    this.#reads = 0;
    this.stopPolling();
  }

  /**
   * A blocking read times out after whole seconds, with an empty reply. A client that wrote again did
   * not wait for the response: a replica acknowledges like that.
   */
  #classifyWait(nowMs: number, durationMs: number, bytes: number): "blocking" | "call" {
    const isTimeout =
      bytes <= TIMEOUT_BYTES_MAX && durationMs >= 1_000 && durationMs % 1_000 <= TIMEOUT_LATE_MS;
    if (isTimeout && this.#wasTimeout) this.#blockingUntilMs = nowMs + BLOCKING_FOR_MS;
    this.#wasTimeout = isTimeout;
    return isTimeout || this.#writes > 1 || nowMs < this.#blockingUntilMs ? "blocking" : "call";
  }

  /** `server` reads the receive queue of the server's socket, or undefined if that is not visible from here. */
  poll(
    nowMs: number,
    ageMs: number,
    server: { unreadByPeer(): number | undefined } | undefined,
    counters: ResponseCounters,
  ): void {
    if (nowMs >= this.#stallDueMs) this.#countStall(nowMs, ageMs, server?.unreadByPeer(), counters);
    if (nowMs >= this.#waitDueMs) this.#countWait(nowMs, counters);
  }

  /** A server that waits for a lock has read the request, so only this count shows it. */
  #countWait(nowMs: number, counters: ResponseCounters): void {
    const waitedMs = nowMs - this.#requestedMs;
    this.#waitDueMs = NEVER;
    if (this.#respondedMs === NEVER || this.#isOneWay || waitedMs > WAIT.untilMs) return;
    counters.waited((nowMs - this.#countedMs) / 1_000);
    this.#countedMs = nowMs;
    this.#waitDueMs = nowMs + (waitedMs < WAIT.earlyMs ? STALL_MS : WAIT.laterEveryMs);
  }

  /** Counts a stall if the server should have responded. */
  #countStall(
    nowMs: number,
    ageMs: number,
    unreadBytes: number | undefined,
    counters: ResponseCounters,
  ): void {
    this.#stallDueMs = NEVER;
    // A server that responds on other connections has not stopped.
    const respondsToOthers = nowMs - counters.respondedMs < STALL_MS / 2;
    if (unreadBytes === undefined) {
      if (!this.#infersStall(nowMs, ageMs, respondsToOthers)) return;
      counters.stalled();
    } else {
      // The server of a blocking read has read the request. A server that has stopped reads nothing.
      if (unreadBytes < this.#pendingBytes) this.#reads++;
      else if (unreadBytes > 0 && !respondsToOthers) counters.stalled();
      this.#pendingBytes = unreadBytes;
      if (unreadBytes === 0 || this.#isOneWay) return;
    }
    this.#stallDueMs = nowMs + STALL_MS;
  }

  #infersStall(nowMs: number, ageMs: number, respondsToOthers: boolean): boolean {
    const hadCalls = this.#ordinaryCalls >= ORDINARY_CALLS_MIN;
    this.#isOrdinary ??= hadCalls && ageMs >= ORDINARY_AGE_MIN_MS;
    if (nowMs - this.#requestedMs > INFERRED_STALL_MS_MAX) this.#isOrdinary = false;
    if (!this.#isOrdinary || !hadCalls || nowMs < this.#blockingUntilMs) return false;
    if (respondsToOthers) this.#ordinaryCalls = 0;
    return !respondsToOthers;
  }

  get #isOneWay(): boolean {
    return this.#reads >= (this.#respondedMs === NEVER ? 1 : ONE_WAY_READS);
  }
}
