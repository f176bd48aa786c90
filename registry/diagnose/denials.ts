// Collects recent denials from all hosts for the dashboard (docs/design/telemetry.md). Hosts are
// queried only while a dashboard is polling, and all dashboards share one round of queries.
import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import { type HostGap, RECORDING_LINES_MAX } from "#agent/api/session/recordings.ts";
import { type Clock, type Timers, within } from "#agent/base/clock.ts";
import { interleave } from "#agent/base/interleave.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { Hub } from "#registry/push/hub.ts";
import { type RecallHub, recallRefusals } from "./recall.ts";

const WITHIN_MS = 3_600_000;
/**
 * Limit for all hosts in one round. Each host gets an equal share, and at least LINES_PER_HOST_MIN.
 */
const LINES_MAX = 4_000;
const LINES_PER_HOST_MIN = 4;
export const REFUSALS_MAX = 200;
/**
 * Limit on distinct requests per kind of denial. A scanner's paths would otherwise fill the list.
 */
export const REFUSALS_PER_KIND_MAX = 5;
/** A round is reused for this long, and for longer in a large mesh. */
const FRESH_MS = 2_000;
const FRESH_MS_PER_HOST = 20;
export const GAPS_MAX = 5;

export interface Refusal {
  readonly host: string;
  /** The newest of the equal records, with `times` summed over all of them. */
  readonly record: DecisionRecord;
}

export interface Round {
  /** Newest first. */
  readonly refusals: readonly Refusal[];
  readonly isCut: boolean;
  readonly hostsResponded: number;
  readonly gaps: readonly HostGap[];
}

/**
 * A key that is equal for denials of one client by one target for one reason. Clients without an
 * identity count as one.
 */
export const kindOf = ({ record: { cause, by, from, to } }: Refusal): string =>
  JSON.stringify([cause, by, from.identity, to.workload, to.service]);

const callOf = ({ record: { from, to, request } }: Refusal): string =>
  JSON.stringify([from.identity ?? from.address, to.port, request?.method, request?.path]);

type Reply = Result<DecisionRecord[], string>;

interface PendingRound {
  readonly linesMax: number;
  /** By host. Filled in as the agents reply. */
  readonly replies: ReadonlyMap<string, Reply>;
}

export class DenialCollector {
  readonly #hub: RecallHub & Pick<Hub, "connectedHosts">;
  readonly #clock: Clock;
  #round: (PendingRound & { readonly whole: Promise<Round> }) | undefined;
  #freshUntilMs = 0;
  /** The denials of the last round. */
  last: readonly Refusal[] = [];

  constructor(hub: RecallHub & Pick<Hub, "connectedHosts">, clock: Clock) {
    this.#hub = hub;
    this.#clock = clock;
  }

  read(): Promise<Round> {
    return this.#current().whole;
  }

  /** Like read(), but an agent that takes longer than `withinMs` is reported as a gap. */
  async readWithin(withinMs: number, timers: Timers): Promise<Round> {
    const round = this.#current();
    return (await within(timers, withinMs, round.whole)) ?? this.#roundOf(round);
  }

  #current(): PendingRound & { readonly whole: Promise<Round> } {
    const nowMs = this.#clock.nowMs();
    if (this.#round !== undefined && nowMs < this.#freshUntilMs) return this.#round;
    const hosts = this.#hub.connectedHosts;
    this.#freshUntilMs = nowMs + FRESH_MS + hosts.length * FRESH_MS_PER_HOST;
    const share = Math.max(LINES_PER_HOST_MIN, Math.floor(LINES_MAX / hosts.length));
    const linesMax = Math.min(RECORDING_LINES_MAX, share);
    const replies = new Map<string, Reply>();
    const queries = hosts.map(async (host) => {
      replies.set(host, err("its agent has not answered yet"));
      replies.set(host, await recallRefusals(this.#hub, host, { withinMs: WITHIN_MS, linesMax }));
    });
    const whole = Promise.all(queries).then(() => this.#roundOf({ linesMax, replies }));
    this.#round = { linesMax, replies, whole };
    return this.#round;
  }

  #roundOf({ linesMax, replies }: PendingRound): Round {
    const wallMs = this.#clock.wallMs();
    const byHost = [...replies].map(([host, reply]) =>
      (reply.ok ? reply.value : []).map((record) => ({
        host,
        record: { ...record, lastAtMs: Math.max(0, Math.min(record.lastAtMs, wallMs)) },
      })),
    );
    const { refusals, isCut } = mergedRound(byHost);
    this.last = refusals;
    const gaps = [...replies].flatMap(([host, reply]) =>
      reply.ok ? [] : [{ host, error: reply.error }],
    );
    return {
      refusals: this.last,
      isCut: isCut || byHost.some(({ length }) => length >= linesMax),
      hostsResponded: replies.size - gaps.length,
      gaps: gaps.slice(0, GAPS_MAX),
    };
  }
}

/** Sums equal denials, and gives each host and each kind a fair share of the list. */
export function mergedRound(
  byHost: readonly (readonly Refusal[])[],
): Pick<Round, "refusals" | "isCut"> {
  const kinds = [...Map.groupBy(interleave(byHost), kindOf).values()].map((kind) =>
    [...Map.groupBy(kind, callOf).values()].flatMap(summed).sort(byNewest),
  );
  const shares = kinds.map((kind) => kind.slice(0, REFUSALS_PER_KIND_MAX));
  const refusals = interleave(shares).slice(0, REFUSALS_MAX).sort(byNewest);
  return { refusals, isCut: refusals.length < kinds.flat().length };
}

const byNewest = (a: Refusal, b: Refusal): number => b.record.lastAtMs - a.record.lastAtMs;

/** Merges equal denials into the newest one, with their total count. */
export function summed(equal: readonly Refusal[]): Refusal[] {
  const sum = equal.reduce((before, { record }) => before + record.times, 0);
  // Another server would reject a response with an unsafe integer.
  const times = Math.min(sum, Number.MAX_SAFE_INTEGER);
  return equal
    .toSorted(byNewest)
    .slice(0, 1)
    .map(({ host, record }) => ({ host, record: { ...record, times } }));
}
