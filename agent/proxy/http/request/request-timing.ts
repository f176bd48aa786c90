// Splits one request's duration into phases (docs/design/telemetry.md). It exists only while an
// access log, a tap or the client's agent needs it. Each moment belongs to one phase, so the phases
// add up to the duration.
//
//   queue -> connect? -> app -> transfer          `plugins` interrupts any phase
//     ^------ retry <-----|
//
// The destination's agent reports its own phases. They replace `app`, and the remainder is `network`.

import type { Clock } from "#agent/base/clock.ts";
import {
  PHASE_INDEX,
  type Phase,
  type PhaseDurations,
  type PhaseIndex,
  STEPS_PER_MS,
  zeroDurations,
} from "#agent/base/format/phases.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { AgentChannel } from "#agent/base/net/stream-capabilities.ts";

export class RequestTiming {
  /** When the last attempt got its connection. */
  sentMs: number | undefined;
  readonly #clock: Pick<Clock, "nowMs" | "preciseMs">;
  readonly #durations = zeroDurations();
  #phase: PhaseIndex = PHASE_INDEX.queue;
  #sinceMs: number;
  #isInPlugins = false;
  /** When the last attempt first requested a connection. */
  #attemptMs: number | undefined;
  #upstream: AgentChannel | undefined;
  #hasReport = false;

  constructor(clock: Pick<Clock, "nowMs" | "preciseMs">, startMs: number) {
    this.#clock = clock;
    this.#sinceMs = startMs;
  }

  /** The last attempt's wait for a connection. Undefined if it got none. */
  get poolReadyMs(): number | undefined {
    return this.sentMs === undefined ? undefined : this.sentMs - (this.#attemptMs ?? this.sentMs);
  }

  /** Rounded milliseconds. `network` is undefined unless the destination's agent has reported. */
  durationOf(phase: Phase): number | undefined {
    if (phase === "network" && !this.#hasReport) return undefined;
    return Math.round(this.#durations[PHASE_INDEX[phase]] * STEPS_PER_MS) / STEPS_PER_MS;
  }

  /** Adds the time since the last call to the current phase, and returns the current time. */
  update(): number {
    const nowMs = this.#clock.preciseMs?.() ?? this.#clock.nowMs(); // a plug-in runs within one iteration
    this.#durations[this.#isInPlugins ? PHASE_INDEX.plugins : this.#phase] += nowMs - this.#sinceMs;
    this.#sinceMs = nowMs;
    return nowMs;
  }

  enter(phase: Phase): void {
    this.update();
    this.#phase = PHASE_INDEX[phase];
  }

  /** Pass true while a plug-in runs or keeps a message waiting. */
  setInPlugins(isInPlugins: boolean): void {
    this.update();
    this.#isInPlugins = isInPlugins;
  }

  onAttempt(): void {
    this.enter("queue");
    this.#attemptMs ??= this.#sinceMs;
  }

  /** Call it before the request is written to `upstream`. */
  onConnected(upstream: Stream | undefined): void {
    this.enter("app");
    this.sentMs = this.#sinceMs;
    this.#upstream = upstream?.agent;
    this.#upstream?.requestTiming();
  }

  /** Moves the failed attempt's time to `retry`. */
  onRetry(): void {
    this.enter("retry");
    const own = this.#durations;
    own[PHASE_INDEX.retry] += own[PHASE_INDEX.connect] + own[PHASE_INDEX.app];
    own[PHASE_INDEX.connect] = 0;
    own[PHASE_INDEX.app] = 0;
    this.sentMs = undefined;
    this.#attemptMs = undefined;
    this.#upstream = undefined;
  }

  /** Called for the upstream's final response head, and for a local reply. */
  onResponse(): void {
    this.enter("transfer");
    const reported = this.#upstream?.timing;
    this.#upstream = undefined;
    if (reported !== undefined) this.#merge(reported);
  }

  /** Call it before each write of the response. It reports once, before the final head. */
  reportTo({ agent }: Stream): void {
    if (agent?.wantsTiming !== true || this.#phase !== PHASE_INDEX.transfer) return;
    this.update();
    agent.reportTiming(this.#durations);
  }

  /** The peer is not trusted, so its phases are limited to the time that this agent has waited. */
  #merge(reported: PhaseDurations): void {
    const own = this.#durations;
    let leftMs = own[PHASE_INDEX.app];
    own[PHASE_INDEX.app] = 0;
    for (let phase = 0 as PhaseIndex; phase < own.length; phase++) {
      const ms = Math.min(leftMs, reported[phase]);
      own[phase] += ms;
      leftMs -= ms;
    }
    own[PHASE_INDEX.network] += leftMs;
    this.#hasReport = true;
  }
}
