// One edge's traffic of the last hour, in two ring buffers: slots of SLOT_MS for the last minutes,
// and of one minute for the hour. A report for [from, to) is spread over the slots that it
// overlaps, so a steady rate appears steady however reports and slots align.

import type {
  CountedFault,
  EdgeSample,
  FailedResponse,
  TrafficCounts,
} from "#agent/api/messages/edge-report.ts";
import { LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import {
  COUNTED_OUTCOMES,
  DENIALS,
  type RequestCounts,
} from "#agent/contracts/health/call-outcome.ts";

export const SLOT_MS = 5_000;
const SLOTS = 64;
/** Windows up to this are read from the fine slots. */
export const FINE_WINDOW_MS_MAX = 300_000;
export const MINUTE_MS = 60_000;
/** An hour, plus the two minutes by which an hour's window may reach further back. */
export const MINUTES = 62;
/** How many of the latest failed response kinds (status and flags), and faults, are retained. */
export const FAILED_RESPONSES_MAX = 48;

/** The numbers of a slot, as TrafficCounts defines them. The latency buckets follow. */
const COUNTS = [
  "requests",
  ...COUNTED_OUTCOMES,
  "opened",
  "broken",
  "sentBytes",
  "receivedBytes",
  "failedDials",
  "retriedDials",
  "resets",
  "responses",
  "initialResponses",
  "blockingReads",
  "stalls",
  "failedHandshakes",
  "pathFailures",
  "waitSeconds",
] as const;
/** The index of each number in a slot. */
export const FIELD = Object.fromEntries(
  [...COUNTS, "latencies"].map((name, index) => [name, index]),
) as Readonly<Record<(typeof COUNTS)[number] | "latencies", number>>;
export const FIELDS = FIELD.latencies + LATENCY_BOUNDS.length + 1;

/** It runs for each edge and slot, and Object.fromEntries() would cost a tenth of all their time. */
export const requestCounts = (sum: Float64Array): Required<RequestCounts> => ({
  requests: sum[FIELD.requests] ?? 0,
  cancelled: sum[FIELD.cancelled],
  redirected: sum[FIELD.redirected],
  rejected: sum[FIELD.rejected],
  unauthenticated: sum[FIELD.unauthenticated],
  denied: sum[FIELD.denied],
  limited: sum[FIELD.limited],
  failed: sum[FIELD.failed],
  unanswered: sum[FIELD.unanswered],
});

/** The requests in this latency bucket and all slower ones. */
export function countFrom(sum: Float64Array, bucket: number): number {
  let count = 0;
  for (let field = FIELD.latencies + bucket; field < FIELDS; field++) count += sum[field] ?? 0;
  return count;
}

/** The requests and connections that got a denial of any kind. */
export const countDenials = (sum: Float64Array): number =>
  DENIALS.reduce((total, outcome) => total + (sum[FIELD[outcome]] ?? 0), 0);

interface TimedResponse extends FailedResponse {
  readonly atMs: number;
}

/** A fault with the facts of its edge that describe it. */
export interface ReportedFault extends CountedFault {
  readonly host: string;
  /** The agent has dialled another agent, or its own app. */
  readonly isToAgent: boolean;
  readonly isToApp: boolean;
}

/**
 * A ring of slots, each stamped with its time, so that an old slot is never mistaken for a new one.
 * Most fields of an edge stay zero, so a field's column is allocated at its first amount.
 * Columns that have become empty are freed then, so rare latencies do not accumulate.
 */
class Ring {
  readonly #slotMs: number;
  readonly #stamps: Float64Array;
  /** The field of each column. */
  #fields: number[] = [];
  /** Stored column by column. */
  #numbers = new Float32Array(0);

  constructor(slotMs: number, slots: number) {
    this.#slotMs = slotMs;
    this.#stamps = new Float64Array(slots).fill(-1);
  }

  /** Spreads `amounts` evenly over [fromMs, toMs). */
  add(amounts: Float64Array, fromMs: number, toMs: number): void {
    this.#addColumns(amounts);
    const spanMs = toMs - fromMs;
    const last = Math.ceil(toMs / this.#slotMs) - 1;
    for (let slot = Math.floor(fromMs / this.#slotMs); slot <= last; slot++) {
      const startMs = slot * this.#slotMs;
      const overlapMs = Math.min(toMs, startMs + this.#slotMs) - Math.max(fromMs, startMs);
      this.#addTo(slot, amounts, overlapMs / spanMs);
    }
  }

  #addColumns(amounts: Float64Array): void {
    const added: number[] = [];
    for (let field = 0; field < FIELDS; field++)
      if (amounts[field] !== 0 && !this.#fields.includes(field)) added.push(field);
    if (added.length === 0) return;
    const slots = this.#stamps.length;
    const used = this.#fields
      .map((field, at) => ({ field, column: this.#numbers.subarray(at * slots, (at + 1) * slots) }))
      .filter(({ field, column }) => amounts[field] !== 0 || column.some((amount) => amount !== 0));
    this.#fields = [...used.map(({ field }) => field), ...added];
    this.#numbers = new Float32Array(this.#fields.length * slots);
    for (const [at, { column }] of used.entries()) this.#numbers.set(column, at * slots);
  }

  #addTo(slot: number, amounts: Float64Array, share: number): void {
    const slots = this.#stamps.length;
    let at = slot % slots;
    const isSame = this.#stamps[at] === slot;
    this.#stamps[at] = slot;
    for (const field of this.#fields) {
      const before = isSame ? (this.#numbers[at] as number) : 0;
      this.#numbers[at] = before + (amounts[field] as number) * share;
      at += slots;
    }
  }

  /** Adds the slots [first, last) to `sum`. */
  sum(sum: Float64Array, first: number, last: number): void {
    const slots = this.#stamps.length;
    for (let slot = first; slot < last; slot++) {
      let at = slot % slots;
      if (this.#stamps[at] !== slot) continue;
      for (const field of this.#fields) {
        sum[field] = (sum[field] as number) + (this.#numbers[at] as number);
        at += slots;
      }
    }
  }
}

export type EdgeFacts = Pick<
  EdgeSample,
  "reporter" | "source" | "destination" | "service" | "protocol" | "security"
>;

export class TrafficRecord {
  reportedAtMs = 0;
  readonly #fine = new Ring(SLOT_MS, SLOTS);
  readonly #minutes = new Ring(MINUTE_MS, MINUTES);

  add(sample: TrafficCounts, fromMs: number, toMs: number): void {
    const amounts = amountsOf(sample);
    this.#fine.add(amounts, fromMs, toMs);
    this.#minutes.add(amounts, fromMs, toMs);
  }

  /** Adds this window to `sum` (FIELDS numbers). */
  sum(sum: Float64Array, window: Window): void {
    const ring = window.slotMs === SLOT_MS ? this.#fine : this.#minutes;
    ring.sum(sum, window.firstSlot, window.endSlot);
  }
}

export class EdgeRecord extends TrafficRecord {
  /** The reporting host. */
  readonly host: string;
  readonly facts: EdgeFacts;
  #failedResponses: TimedResponse[] = [];
  #faults: (CountedFault & { readonly fromMs: number; readonly toMs: number })[] = [];

  constructor(host: string, sample: EdgeSample) {
    super();
    const { reporter, source, destination, service, protocol, security } = sample;
    this.host = host;
    this.facts = { reporter, source, destination, service, protocol, security };
  }

  override add(sample: TrafficCounts, fromMs: number, toMs: number): void {
    super.add(sample, fromMs, toMs);
    if (sample.faults !== undefined) {
      const faults = sample.faults.map((fault) => ({ ...fault, fromMs, toMs }));
      this.#faults = [...this.#faults, ...faults].slice(-FAILED_RESPONSES_MAX);
    }
    if (sample.failedResponses.length === 0) return;
    const timed = sample.failedResponses.map((response) => ({ ...response, atMs: toMs }));
    this.#failedResponses = [...this.#failedResponses, ...timed].slice(-FAILED_RESPONSES_MAX);
  }

  /** The retained failed responses that were reported at or after `fromMs`. */
  failedResponsesSince(fromMs: number): readonly FailedResponse[] {
    return this.#failedResponses.filter(({ atMs }) => atMs >= fromMs);
  }

  /** The retained faults, each with its share of the window. */
  faultsIn({ slotMs, firstSlot, endSlot }: Window): readonly CountedFault[] {
    return this.#faults.flatMap(({ fromMs, toMs, ...fault }) => {
      const overlapMs = Math.min(toMs, endSlot * slotMs) - Math.max(fromMs, firstSlot * slotMs);
      return overlapMs > 0 ? { ...fault, count: (fault.count * overlapMs) / (toMs - fromMs) } : [];
    });
  }
}

/** A record of this server, or another server's sums of one. */
export type SummedEdge = Pick<
  EdgeRecord,
  "host" | "facts" | "sum" | "failedResponsesSince" | "faultsIn"
>;

function amountsOf(sample: TrafficCounts): Float64Array {
  const amounts = new Float64Array(FIELDS);
  for (const name of COUNTS) amounts[FIELD[name]] = sample[name] ?? 0;
  for (const [bucket, count] of sample.latencies) {
    const at = FIELD.latencies + bucket;
    amounts[at] = (amounts[at] as number) + count;
  }
  return amounts;
}

/** Whole slots: [firstSlot, endSlot). */
export interface Window {
  readonly slotMs: number;
  readonly firstSlot: number;
  readonly endSlot: number;
}

/** The seconds of the window that a history since `sinceMs` covers. Rates are averages over these. */
export const coveredSeconds = ({ slotMs, firstSlot, endSlot }: Window, sinceMs = 0): number =>
  Math.max(0, endSlot * slotMs - Math.max(firstSlot * slotMs, sinceMs)) / 1_000;

/**
 * The latest window of `windowMs` for which all reports have arrived. Agents report every `lagMs`.
 */
export function windowBefore(nowMs: number, windowMs: number, lagMs: number): Window {
  const slotMs = windowMs <= FINE_WINDOW_MS_MAX ? SLOT_MS : MINUTE_MS;
  const endSlot = Math.floor((nowMs - lagMs) / slotMs);
  return { slotMs, firstSlot: endSlot - Math.max(1, Math.round(windowMs / slotMs)), endSlot };
}
