// The agents' reports about themselves. The server asks for them when a view needs them, shares them among all open pages, and forgets
// them a minute after the last request.
import type { HostReport } from "../../../agent/api/session/host-report.ts";
import type { Clock, Timer, Timers } from "../../../agent/base/clock.ts";
import { err, type Result } from "../../../agent/base/result.ts";

/** The server asks no agent more often. */
export const REPORT_FRESH_MS = 10_000;
const FORGET_MS = 60_000;

/** The error is a sentence for the operator. */
export type Reported = Result<HostReport, string>;

interface Reporter {
  readonly host: string;
  /** Resolves within 3 s, and never rejects. */
  report(): Promise<Reported>;
}
interface Asked {
  readonly atMs: number;
  readonly answer: Promise<Reported>;
}
interface ReportsDeps {
  readonly hub: { readonly seated: Iterable<Reporter> };
  readonly clock: Clock;
  readonly timers: Timers;
}

export class AgentReports {
  readonly #deps: ReportsDeps;
  /** By session, so that a new session never shows the report of an earlier one. */
  readonly #asked = new Map<Reporter, Asked>();
  #forget: Timer | undefined;

  constructor(deps: ReportsDeps) {
    this.#deps = deps;
  }

  /** The reports of all connected hosts by name, or that of one host. `withinMs`: do not wait longer for an agent. */
  async read(only?: string, withinMs?: number): Promise<ReadonlyMap<string, Reported>> {
    const { hub, clock, timers } = this.#deps;
    const nowMs = clock.nowMs();
    this.#forget?.cancel();
    this.#forget = timers.after(FORGET_MS, () => this.#asked.clear());
    for (const [session, { atMs }] of this.#asked)
      if (nowMs - atMs >= REPORT_FRESH_MS) this.#asked.delete(session);
    const sessions = [...hub.seated].filter(({ host }) => host === (only ?? host));
    const late = Promise.withResolvers<Reported>();
    const timer =
      withinMs === undefined
        ? undefined
        : timers.after(withinMs, () => late.resolve(err("its agent has not answered yet")));
    const answers = sessions.map(async (session) => {
      const asked = this.#asked.get(session) ?? { atMs: nowMs, answer: session.report() };
      this.#asked.set(session, asked);
      return [session.host, await Promise.race([asked.answer, late.promise])] as const;
    });
    const reports = new Map(await Promise.all(answers));
    timer?.cancel();
    return reports;
  }

  close(): void {
    this.#forget?.cancel();
  }
}
