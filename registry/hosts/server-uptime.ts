// Counts the time in which any config server ran and could write its store. Only that time uses up a
// host's `--return-grace` (docs/design/trust.md).
//
// Periods are measured on the monotonic clock. A wrong wall clock therefore distorts the count by at
// most the time for which it lasted.
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { Store, UptimeRecord } from "#registry/store/store.ts";

/** One write per hour with the default grace. */
const PERIODS_PER_GRACE = 168;
const PERIOD_MS = { min: 60_000, max: 86_400_000 };

/**
 * The servers' uptime after a wall time, in whole periods. All time before the record counts.
 * Infinite without a record.
 */
export function uptimeMsAfter(wallMs: number, record: UptimeRecord | undefined): number {
  if (record === undefined) return Number.POSITIVE_INFINITY;
  const later = record.periods.filter(({ endMs }) => endMs > wallMs);
  return Math.max(0, record.sinceMs - wallMs) + totalMs(later);
}

export interface ServerUptimeDeps extends RuntimeDeps {
  readonly store: Pick<Store, "uptime" | "changeUptime">;
  readonly hub: { readonly isRestorePending: boolean };
}

export class ServerUptime {
  readonly #graceMs: number;
  readonly #periodMs: number;
  readonly #deps: ServerUptimeDeps;
  readonly #task: PeriodicTask;
  /** The record's sequence at the start of this server's current period. */
  #sequence: number | undefined;

  constructor({ returnGraceMs }: { readonly returnGraceMs: number }, deps: ServerUptimeDeps) {
    const shareMs = Math.ceil(returnGraceMs / PERIODS_PER_GRACE);
    this.#graceMs = returnGraceMs;
    this.#periodMs = Math.min(Math.max(shareMs, PERIOD_MS.min), PERIOD_MS.max);
    this.#deps = deps;
    const warning = { message: "cannot record the server's uptime" };
    this.#task = new PeriodicTask({ everyMs: this.#periodMs, warning }, deps, () => this.#record());
  }

  /** Never rejects. */
  start(): Promise<void> {
    return this.#task.request();
  }

  /** Begins the record as soon as an operator has confirmed a restore. */
  onPublished(): void {
    if (this.#deps.store.uptime() === undefined) void this.#task.request();
  }

  stop(): Promise<void> {
    return this.#task.close();
  }

  async #record(): Promise<void> {
    const { store, hub, clock } = this.#deps;
    // Revocations that the store has lost expire by the calendar, until hosts have returned them.
    if (hub.isRestorePending) return;
    const sequence = this.#sequence;
    this.#sequence = undefined;
    await store.changeUptime((record, epoch) => {
      const wallMs = Math.floor(clock.wallMs());
      if (record === undefined) return { epoch, sequence: 0, sinceMs: wallMs, periods: [] };
      // Otherwise another server has counted this time, or this one has not run for a period.
      return record.sequence === sequence ? this.#withPeriod(record, wallMs) : undefined;
    });
    this.#sequence = store.uptime()?.sequence;
  }

  /** Also drops the periods that the grace does not need. */
  #withPeriod(record: UptimeRecord, wallMs: number): UptimeRecord {
    const periods = [...record.periods, { endMs: wallMs, lengthMs: this.#periodMs }];
    let { sinceMs } = record;
    for (const { endMs, lengthMs } of record.periods) {
      if (totalMs(periods) - lengthMs <= this.#graceMs) break;
      periods.shift();
      // The bounds apply only if a wrong clock has dated the period.
      sinceMs = Math.max(sinceMs + lengthMs, Math.min(endMs, wallMs - this.#graceMs));
    }
    return { ...record, sequence: record.sequence + 1, sinceMs, periods };
  }
}

const totalMs = (periods: UptimeRecord["periods"]): number =>
  periods.reduce((sum, { lengthMs }) => sum + lengthMs, 0);
