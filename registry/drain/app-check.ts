// Decides whether an app that listens also serves its calls (docs/design/safe-changes.md). The
// kernel accepts connections for a frozen app too. Pure.

import type { AppHealth, RecentCalls } from "#agent/api/messages/drain-reports.ts";
import type { TrafficRow } from "#agent/api/messages/upgrade-report.ts";
import {
  type CallCounts,
  CONFIDENCE,
  compareSamples,
  DEFAULT_CRITERIA,
} from "#agent/contracts/health/compare-samples.ts";
import { FAILING_RATIO, isVerified } from "#agent/contracts/health/health.ts";

/** How long an app with unread input or failed calls has to show progress. */
const PROGRESS_WAIT_MS = 5_000;
/** Clients cause 4xx responses and cancellations too, so only a large rise counts. */
const REJECTED_RISE = 0.2;
const NO_CALLS = { succeeded: 0, faults: 0, rejected: 0, sentBytes: 0 };

type AppVerdict = "healthy" | "undecided" | "failing";
type Calls = Omit<RecentCalls, "service">;

interface Endpoint {
  readonly host: string;
  readonly service?: string;
  readonly port?: number;
  readonly isUdp?: boolean | undefined;
}

interface Observation extends Calls {
  readonly unread: number;
  readonly firstMs: number;
  readonly hasProgress: boolean;
  readonly hasFailedAgain: boolean;
}

/** Compares the successive reports of one check. */
export class AppCheck {
  readonly #observations = new Map<string, Observation>();

  /** In `history`, the rows without a host are the drained endpoints. Repeat the call while it is `undecided`. */
  verdictOf(
    endpoint: Endpoint,
    app: AppHealth,
    history: readonly TrafficRow[],
    nowMs: number,
  ): AppVerdict {
    const seen = this.#observe(endpoint, app, nowMs);
    const [own, drained] = [endpoint.host, undefined].map((host) =>
      history.find(
        (row) =>
          row.reporter === "destination" && row.service === endpoint.service && row.host === host,
      ),
    );
    if (own !== undefined && isFailing(faultsOf(own), drained, CONFIDENCE.possible))
      return "failing";
    if (isFailingNow(seen, drained ?? own)) return "failing";
    const isHung = holdsCalls(seen, drained);
    if (seen.hasProgress && !isHung) return "healthy";
    if (nowMs - seen.firstMs < PROGRESS_WAIT_MS) return "undecided";
    return isHung || seen.unread > 0 || seen.hasFailedAgain ? "failing" : "healthy";
  }

  #observe({ host, service, port, isUdp }: Endpoint, app: AppHealth, nowMs: number): Observation {
    const key = `${host} ${app.workload} ${service} ${port} ${isUdp}`;
    const calls = app.recentCalls?.find((one) => one.service === service) ?? NO_CALLS;
    const unread = app.unread?.find((one) => one.port === port && !isUdp)?.count ?? 0;
    const last = this.#observations.get(key) ?? {
      ...calls,
      unread,
      firstMs: nowMs,
      hasProgress: false,
      hasFailedAgain: false,
    };
    const hasProgress =
      last.hasProgress ||
      unread + calls.faults + calls.rejected === 0 ||
      calls.succeeded > last.succeeded ||
      calls.sentBytes > last.sentBytes ||
      // Unread input also disappears when its client gives up.
      (unread < last.unread && calls.faults === 0);
    const hasFailedAgain = last.hasFailedAgain || calls.faults > Math.max(1, last.faults);
    const seen = { ...calls, unread, firstMs: last.firstMs, hasProgress, hasFailedAgain };
    this.#observations.set(key, seen);
    return seen;
  }
}

/** True if the app reads calls and responds to none, unlike the drained one. Long polls wait on both. */
function holdsCalls(
  { waitSeconds = 0, succeeded, sentBytes }: Calls,
  drained?: TrafficRow,
): boolean {
  const isPrompt = drained !== undefined && (drained.waitSeconds ?? 0) < countsOf(drained, 0).calls;
  return isPrompt && waitSeconds > 0 && succeeded + sentBytes === 0;
}

function isFailingNow({ succeeded, faults, rejected }: Calls, usual?: TrafficRow): boolean {
  const calls = succeeded + faults + rejected;
  if (isFailing({ calls, bad: faults }, usual, CONFIDENCE.likely)) return true;
  if (usual === undefined) return false;
  const before = countsOf(usual, (usual.faults ?? 0) + (usual.rejected ?? 0));
  return isWorse(before, { calls, bad: rejected }, REJECTED_RISE, CONFIDENCE.possible);
}

/** True if most calls fail, or clearly more than usual. */
const isFailing = (app: CallCounts, usual: TrafficRow | undefined, confidence: number): boolean =>
  (usual !== undefined && isWorse(faultsOf(usual), app, FAILING_RATIO, confidence)) ||
  (app.bad >= DEFAULT_CRITERIA.badMin && !isVerified(app.calls - app.bad, app.bad, 1));

const isWorse = (usual: CallCounts, app: CallCounts, tolerance: number, confidence: number) =>
  compareSamples(usual, app, { ...DEFAULT_CRITERIA, tolerance, confidence }) === "worse";

const faultsOf = (row: TrafficRow): CallCounts => countsOf(row, row.faults ?? 0);

const countsOf = ({ calls, responses = 0 }: TrafficRow, bad: number): CallCounts => ({
  calls: Math.max(calls + responses, bad),
  bad,
});
