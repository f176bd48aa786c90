// The refusals of all hosts, for the page (record 93). Hosts are asked only while a page asks, and all pages share one round.
import type { DecisionRecord } from "../../agent/api/decisions.ts";
import { type HostGap, RECALL_LINES_MAX } from "../../agent/api/recordings.ts";
import type { Clock } from "../../agent/base/clock.ts";
import { interleave } from "../../agent/base/interleave.ts";
import type { Hub } from "./hub.ts";
import { type Asked, recallRefusals } from "./recall.ts";

const WITHIN_MS = 3_600_000;
/** Of all hosts in one round. Each host gets an equal share, and at least LINES_PER_HOST_MIN. */
const LINES_MAX = 4_000;
const LINES_PER_HOST_MIN = 4;
export const REFUSALS_MAX = 200;
/** Different requests of one kind. A scanner's paths would otherwise fill the list. */
export const REFUSALS_PER_KIND_MAX = 5;
/** A round is reused for this long, and for longer in a large mesh. */
const FRESH_MS = 2_000;
const FRESH_MS_PER_HOST = 20;
export const GAPS_MAX = 5;

export interface Refusal {
  readonly host: string;
  /** The newest of the equal ones, with `times` of all. */
  readonly record: DecisionRecord;
}

export interface Round {
  /** Newest first. */
  readonly refusals: readonly Refusal[];
  readonly isCut: boolean;
  readonly hostsAnswered: number;
  readonly gaps: readonly HostGap[];
}

/** The same for refusals of one caller by one target for one reason. Callers without an identity count as one. */
export const kindOf = ({ record: { cause, by, from, to } }: Refusal): string =>
  JSON.stringify([cause, by, from.identity, to.workload, to.service]);

const callOf = ({ record: { from, to, request } }: Refusal): string =>
  JSON.stringify([from.identity ?? from.address, to.port, request?.method, request?.path]);

export class Refusals {
  readonly #hub: Asked & Pick<Hub, "connectedHosts">;
  readonly #clock: Clock;
  #round: Promise<Round> | undefined;
  #freshUntilMs = 0;
  /** Of the last round. */
  last: readonly Refusal[] = [];

  constructor(hub: Asked & Pick<Hub, "connectedHosts">, clock: Clock) {
    this.#hub = hub;
    this.#clock = clock;
  }

  read(): Promise<Round> {
    const nowMs = this.#clock.nowMs();
    if (this.#round !== undefined && nowMs < this.#freshUntilMs) return this.#round;
    const hosts = this.#hub.connectedHosts;
    this.#freshUntilMs = nowMs + FRESH_MS + hosts.length * FRESH_MS_PER_HOST;
    this.#round = this.#gather(hosts);
    return this.#round;
  }

  async #gather(hosts: readonly string[]): Promise<Round> {
    const share = Math.max(LINES_PER_HOST_MIN, Math.floor(LINES_MAX / hosts.length));
    const recall = { withinMs: WITHIN_MS, linesMax: Math.min(RECALL_LINES_MAX, share) };
    const answers = await Promise.all(
      hosts.map(async (host) => ({ host, answer: await recallRefusals(this.#hub, host, recall) })),
    );
    const wallMs = this.#clock.wallMs();
    const byHost = answers.map(({ host, answer }) =>
      (answer.ok ? answer.value : []).map((record) => ({
        host,
        record: { ...record, lastAtMs: Math.max(0, Math.min(record.lastAtMs, wallMs)) },
      })),
    );
    const { refusals, isCut } = mergedRound(byHost);
    this.last = refusals;
    const gaps = answers.flatMap(({ host, answer }) =>
      answer.ok ? [] : [{ host, error: answer.error }],
    );
    return {
      refusals: this.last,
      isCut: isCut || byHost.some(({ length }) => length >= recall.linesMax),
      hostsAnswered: hosts.length - gaps.length,
      gaps: gaps.slice(0, GAPS_MAX),
    };
  }
}

/** Sums equal refusals, and gives each host and each kind a fair share of the list. */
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

/** The newest one, with the count of all. */
export function summed(equal: readonly Refusal[]): Refusal[] {
  const sum = equal.reduce((before, { record }) => before + record.times, 0);
  // Another server rejects an answer with an unsafe integer.
  const times = Math.min(sum, Number.MAX_SAFE_INTEGER);
  return equal
    .toSorted(byNewest)
    .slice(0, 1)
    .map(({ host, record }) => ({ host, record: { ...record, times } }));
}
