// Counts the faults of one family's calls. Like the breakdown, these series reach the config server
// in edge reports, and no metrics export has them.

import { type CallFault, FAULT_SUBJECT, FAULT_WORD } from "#agent/contracts/health/call-fault.ts";
import type { CountedOutcome } from "#agent/contracts/health/call-outcome.ts";
import { FAULT_SERIES, type SeriesLabels } from "./series.ts";

type Counter = { add(): void };
type CounterTable = { counter(name: string, labels: SeriesLabels): Counter };

const CACHED_MAX = 16;

const ifMatches = (pattern: RegExp, text = ""): string => (pattern.test(text) ? text : "");

export class FaultCounters {
  readonly #table: CounterTable;
  readonly #labels: SeriesLabels;
  readonly #counters = new Map<string, Counter>();

  constructor(table: CounterTable, labels: SeriesLabels) {
    this.#table = table;
    this.#labels = labels;
  }

  add(outcome: CountedOutcome, { reason, subject, error }: CallFault): void {
    const key = `${outcome} ${reason} ${subject} ${error}`;
    let counter = this.#counters.get(key);
    if (counter === undefined) {
      if (this.#counters.size >= CACHED_MAX) this.#counters.clear();
      counter = this.#table.counter(FAULT_SERIES, {
        ...this.#labels,
        outcome,
        reason: ifMatches(FAULT_WORD, reason) || "unknown",
        name: ifMatches(FAULT_SUBJECT, subject),
        error: ifMatches(FAULT_WORD, error),
      });
      this.#counters.set(key, counter);
    }
    counter.add();
  }
}
