// Accumulates the growth of series between two edge reports.

import type {
  CountedFault,
  FailedResponse,
  TrafficCounts,
} from "#agent/api/messages/edge-report.ts";
import {
  BUCKETS_PER_REPORT_MAX,
  EDGES_PER_REPORT_MAX,
  FAILURES_PER_EDGE_MAX,
} from "#agent/api/session/edges.ts";
import { FAULTS_PER_EDGE_MAX } from "#agent/contracts/health/call-fault.ts";
import {
  type CountedOutcome,
  classifyCall,
  type Outcome,
  weightOf,
} from "#agent/contracts/health/call-outcome.ts";

interface Entry<Facts> {
  readonly facts: Facts;
  readonly counters: TrafficCounters;
}

/** One TrafficCounters for each distinct value of `Facts`, such as an edge. */
export class CounterSet<Facts> {
  readonly #entries = new Map<string, Entry<Facts>>();

  of(facts: Facts): TrafficCounters {
    const key = JSON.stringify(facts);
    const entry = this.#entries.get(key) ?? { facts, counters: new TrafficCounters() };
    this.#entries.set(key, entry);
    return entry.counters;
  }

  /** Returns the busiest entries, and the requests and connections of the others. */
  peek(): { samples: (Facts & TrafficCounts)[]; omitted: number } {
    return this.#sample(this.#busy());
  }

  #busy(): Entry<Facts>[] {
    return [...this.#entries.values()].filter(({ counters }) => counters.isBusy);
  }

  #sample(busy: Entry<Facts>[]) {
    busy.sort((a, b) => b.counters.weight - a.counters.weight);
    const samples: (Facts & TrafficCounts)[] = [];
    let buckets = 0;
    for (const { facts, counters } of busy.slice(0, EDGES_PER_REPORT_MAX)) {
      const counts = counters.counts();
      buckets += counts.latencies.length;
      if (buckets > BUCKETS_PER_REPORT_MAX) break;
      samples.push({ ...facts, ...counts });
    }
    const omitted = busy
      .slice(samples.length)
      .reduce((sum, { counters }) => sum + counters.weight, 0);
    return { samples, omitted };
  }

  /** Like peek(), and clears all. */
  take() {
    const busy = this.#busy();
    const taken = this.#sample(busy);
    for (const { counters } of busy) counters.clear();
    return taken;
  }

  retain(used: ReadonlySet<TrafficCounters>): void {
    for (const [key, { counters }] of this.#entries)
      if (!used.has(counters)) this.#entries.delete(key);
  }
}

/** The counts besides requests and their outcomes. Most are of TCP and UDP traffic. */
export type ConnectionCount = Exclude<
  keyof TrafficCounts,
  "requests" | CountedOutcome | "failedResponses" | "faults" | "latencies"
>;
const NO_CONNECTIONS = { opened: 0, broken: 0, sentBytes: 0, receivedBytes: 0 };

const mostFrequent = <Counted extends { readonly count: number }>(
  all: ReadonlyMap<string, Counted>,
  countMax: number,
): Counted[] =>
  [...all.values()]
    .filter(({ count }) => count > 0)
    .sort((a, b) => b.count - a.count)
    .slice(0, countMax);

/** The growth since the last clear(). */
export class TrafficCounters {
  /** The counts of the buckets that have samples. */
  readonly #latencies = new Map<number, number>();
  readonly #failedResponses = new Map<string, FailedResponse>();
  readonly #faults = new Map<string, CountedFault>();
  #requests = 0;
  #outcomes: Partial<Record<CountedOutcome, number>> = {};
  #connections: { -readonly [name in keyof Pick<TrafficCounts, ConnectionCount>]: number } = {
    ...NO_CONNECTIONS,
  };

  /** Requests, connections, and their responses and stalls. */
  get weight(): number {
    const { opened, broken, responses = 0, stalls = 0 } = this.#connections;
    return this.#requests + opened + broken + responses + stalls;
  }
  get isBusy(): boolean {
    return this.#requests > 0 || Object.values(this.#connections).some((count) => count > 0);
  }

  add(name: ConnectionCount, count: number): void {
    this.#connections[name] = (this.#connections[name] ?? 0) + count;
    if (name === "failedDials") this.add("broken", count);
  }

  /** `status` is the HTTP equivalent of a gRPC status. */
  addResponses(status: number, flags: string, count: number): void {
    const outcome = classifyCall(status, flags);
    this.addRequests(outcome, count);
    if (weightOf(outcome, "status") !== "success") this.#addFailedResponse(status, flags, count);
  }

  addRequests(outcome: Outcome, count: number): void {
    this.#requests += count;
    if (outcome !== "succeeded") this.#addOutcome(outcome, count);
  }

  /** Describes denied connections as 403, because connections have no status code of their own. */
  denied(count: number): void {
    this.add("opened", count);
    this.#addOutcome("denied", count);
    this.#addFailedResponse(403, "-", count);
  }

  addFault(fault: CountedFault): void {
    const key = `${fault.outcome} ${fault.reason} ${fault.subject} ${fault.error}`;
    this.#faults.set(key, { ...fault, count: fault.count + (this.#faults.get(key)?.count ?? 0) });
  }

  #addOutcome(outcome: CountedOutcome, count: number): void {
    this.#outcomes[outcome] = (this.#outcomes[outcome] ?? 0) + count;
  }

  #addFailedResponse(status: number, flags: string, count: number): void {
    const key = `${status} ${flags}`;
    const before = this.#failedResponses.get(key)?.count ?? 0;
    this.#failedResponses.set(key, { status, flags, count: before + count });
  }

  addLatencies(buckets: TrafficCounts["latencies"]): void {
    for (const [bucket, count] of buckets)
      this.#latencies.set(bucket, (this.#latencies.get(bucket) ?? 0) + count);
  }

  counts(): TrafficCounts {
    const latencies = [...this.#latencies].sort((a, b) => a[0] - b[0]);
    const failedResponses = mostFrequent(this.#failedResponses, FAILURES_PER_EDGE_MAX);
    const faults = this.#faults.size > 0 && { faults: this.#countedFaults() };
    // A report may read a late response before the request that it cancels out.
    const requests = Math.max(0, this.#requests);
    const outcomes = Object.fromEntries(Object.entries(this.#outcomes).filter(([, n]) => n > 0));
    return { requests, ...outcomes, failedResponses, ...faults, latencies, ...this.#connections };
  }

  /** Beyond the limit, the rarer faults lose their subjects, such as the addresses of a scan. */
  #countedFaults(): CountedFault[] {
    const all = mostFrequent(this.#faults, Number.POSITIVE_INFINITY);
    if (all.length <= FAULTS_PER_EDGE_MAX) return all;
    const rest = new TrafficCounters();
    for (const fault of all.splice(FAULTS_PER_EDGE_MAX / 2))
      rest.addFault({ ...fault, subject: undefined });
    return [...all, ...mostFrequent(rest.#faults, FAULTS_PER_EDGE_MAX / 2)];
  }

  clear(): void {
    this.#requests = 0;
    this.#outcomes = {};
    this.#latencies.clear();
    this.#failedResponses.clear();
    this.#faults.clear();
    this.#connections = { ...NO_CONNECTIONS };
  }
}
