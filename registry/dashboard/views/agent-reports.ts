// Caches the agents' status reports. The server requests them when a view needs them, shares them
// among all open dashboards, and drops them a minute after the last read.
import type { HostReport } from "#agent/api/messages/host-report.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { err, type Result } from "#agent/base/result.ts";

/** Minimum interval between two requests to one agent. */
export const REPORT_FRESH_MS = 10_000;
const FORGET_MS = 60_000;

/** The error is a sentence for the operator. */
export type Reported = Result<HostReport, string>;

interface Reporter {
  readonly host: string;
  /** Resolves within 3 s, and never rejects. */
  query(name: "report", body: undefined): Promise<Reported>;
}
interface CachedReport {
  readonly atMs: number;
  readonly report: Promise<Reported>;
}
interface ReportsDeps {
  readonly hub: { readonly activeSessions: Iterable<Reporter> };
  readonly clock: Clock;
  readonly timers: Timers;
}

export class AgentReports {
  readonly #deps: ReportsDeps;
  /** By session, so that a new session never gets the report of an earlier one. */
  readonly #cache = new Map<Reporter, CachedReport>();
  #forget: Timer | undefined;

  constructor(deps: ReportsDeps) {
    this.#deps = deps;
  }

  /**
   * The reports of all connected hosts by name, or only of host `only`. `withinMs` limits the wait
   * for an agent.
   */
  async read(only?: string, withinMs?: number): Promise<ReadonlyMap<string, Reported>> {
    const { hub, clock, timers } = this.#deps;
    const nowMs = clock.nowMs();
    this.#forget?.cancel();
    this.#forget = timers.after(FORGET_MS, () => this.#cache.clear());
    for (const [session, { atMs }] of this.#cache)
      if (nowMs - atMs >= REPORT_FRESH_MS) this.#cache.delete(session);
    const sessions = [...hub.activeSessions].filter(({ host }) => host === (only ?? host));
    const late = Promise.withResolvers<Reported>();
    const timer =
      withinMs === undefined
        ? undefined
        : timers.after(withinMs, () => late.resolve(err("its agent has not answered yet")));
    const entries = sessions.map(async (session) => {
      const cached = this.#cache.getOrInsertComputed(session, () => ({
        atMs: nowMs,
        report: session.query("report", undefined),
      }));
      return [session.host, await Promise.race([cached.report, late.promise])] as const;
    });
    const reports = new Map(await Promise.all(entries));
    timer?.cancel();
    return reports;
  }

  close(): void {
    this.#forget?.cancel();
  }
}
