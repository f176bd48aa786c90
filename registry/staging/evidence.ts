// Checks a staged change for evidence of success: finds the traffic that has vanished, and the
// reasons why a change without harm is still not verified. Pure.
import { UNKNOWN } from "#agent/api/session/edges.ts";
import {
  isEnforcedOn,
  isInScope,
  OUTCOME,
  SAMPLE_INTERVAL_MS,
} from "#agent/api/staging/stage-report.ts";
import { CONFIDENCE, DEFAULT_CRITERIA } from "#agent/base/statistics/compare-samples.ts";
import {
  hasVanished,
  healthOf,
  isSteady,
  isVerified,
  SUCCESSES_MIN,
} from "#agent/base/statistics/health.ts";
import type { StageChecks } from "#registry/store/store.ts";
import { edgesText, type Harm, listed, sum } from "./harm.ts";
import type { Period, Sample, Samples } from "./samples.ts";

/** Traffic has vanished after this many samples without a success. */
export const SILENT_SAMPLES = 12;
/** Traffic that ends later than this many samples after a stage's start may be a job that is done. */
const ONSET_SAMPLES = 4;

const successesOf = ({ calls, errors }: Period): number => calls - errors;

/** The edges with steady successes before the change and none now, whose calls went nowhere else. */
function stoppedEdges({ exposed, unserved }: Samples): Sample[] {
  // A client with keep-alive can end its handshakes at any time.
  const useful = [...exposed, ...unserved].filter(({ unit }) => unit !== "handshakes");
  const hasStopped = ({ baseline, silent }: Sample) =>
    hasVanished(baseline, silent, CONFIDENCE.possible);
  const continued = new Set(
    useful
      .filter((edge) => edge.now.active > 0 && !hasStopped(edge))
      .flatMap((edge) => {
        const { host, workload, caller, service, baseline } = edge;
        const same = [`${caller} ${service}`, `${host} ${workload} ${service}`];
        // The change may have renamed the client or the service.
        return baseline.active > 0 ? same : [...same, `${host} ${service}`, `${host} ${workload}`];
      }),
  );
  return useful.filter((edge) => {
    const { reporter, host, workload, caller, service } = edge;
    const own = reporter === "source" ? `${host} ${workload} ${service}` : `${caller} ${service}`;
    const keys = [own, `${host} ${service}`, `${host} ${workload}`];
    return !edge.mayStop && hasStopped(edge) && !keys.some((key) => continued.has(key));
  });
}

/** Steady traffic that stopped when the change arrived, but not on most hosts without the change. */
export function findVanished(samples: Samples): Harm[] {
  const stopped = stoppedEdges(samples).filter(({ onset }) => onset <= ONSET_SAMPLES);
  const groups = Map.groupBy(stopped, ({ caller, service }) => `${caller} ${service}`);
  return [...groups.values()].flatMap((group) => {
    const twins = samples.controls.filter(
      ({ caller, service, baseline }) =>
        caller === group[0]?.caller && service === group[0].service && isSteady(baseline),
    );
    if (2 * twins.filter(({ now }) => !isSteady(now)).length > twins.length) return [];
    const silent = Math.max(...group.map((edge) => edge.silent));
    return {
      outcome: "vanished",
      text: `${edgesText(group)}: steady traffic has had no success for ${(silent * SAMPLE_INTERVAL_MS) / 1_000} s (reported by ${listed(group.map(({ host }) => host))})`,
      isPersistent: silent >= SILENT_SAMPLES,
      hasLostSuccesses: true,
    };
  });
}

/** One sentence for each piece of missing evidence. Empty: the change is verified. */
export function missingEvidence(samples: Samples, checks: StageChecks): string[] {
  const stopped = stoppedEdges(samples);
  const all = [...samples.exposed, ...samples.unserved];
  return [
    ...(stopped.length > 0 ? [`${edgesText(stopped)}: its traffic stopped during the change`] : []),
    ...failingServices(all),
    ...newDestinations(samples.exposed),
    ...failingNewClients(samples.unserved),
    ...checks.subjects.flatMap((subject) => {
      const edges = all.filter(
        (edge) =>
          isInScope(edge, subject.scope) && subject.backends?.includes(edge.service) !== false,
      );
      return missingFor(subject, edges) ?? exceededLimit(subject, edges) ?? [];
    }),
    ...checks.unverifiable,
  ];
}

type Subject = StageChecks["subjects"][number];

/** A new token bucket is full, and may outlast the stages. Its keys and paths may count fewer calls. */
function exceededLimit({ title, scope, limits = [] }: Subject, edges: readonly Sample[]) {
  const counted = edges.filter((edge) => edge.unit !== "handshakes" && isEnforcedOn(edge, scope));
  const rateOf = (some: readonly Sample[]) =>
    sum(some, ({ now }) => (1_000 * now.calls) / Math.max(1, now.overMs));
  const busiest = Math.max(
    0,
    ...Map.groupBy(counted, ({ host }) => host)
      .values()
      .map(rateOf),
  );
  return limits.some(
    ({ perSecond, isMeshWide }) => (isMeshWide ? rateOf(counted) : busiest) > perSecond,
  )
    ? `the traffic exceeds the rate of ${title}, so calls may get 429 once its burst is used up`
    : undefined;
}

function missingFor(subject: Subject, edges: readonly Sample[]) {
  const withSuccess = (unit: Sample["unit"]) =>
    edges.filter((edge) => edge.unit === unit && edge.hasLateSuccess);
  const successes = successCount(edges);
  if (successes < SUCCESSES_MIN)
    return `${successes || "no"} successful calls used ${subject.title}, and ${SUCCESSES_MIN} are needed`;
  const untested = subject.handshakePorts.find(
    (port) => !withSuccess("handshakes").some(({ service }) => service.endsWith(`:${port}`)),
  );
  if (untested !== undefined)
    return `no client completed a TLS handshake with port ${untested} of ${subject.title}`;
  const keyOf = ({ caller, service }: Sample) => `${caller} ${service}`;
  const connected = new Set(withSuccess("calls").map(keyOf));
  const pools = withSuccess("replies").filter((edge) => !connected.has(keyOf(edge)));
  return subject.needsNewConnections && pools.length > 0
    ? `${edgesText(pools)}: only connections from before the change were used, and new ones may fail`
    : undefined;
}

export function successCount(edges: readonly Sample[]): number {
  const useful = edges.filter(
    ({ unit, hasLateSuccess }) => unit !== "handshakes" && hasLateSuccess,
  );
  return callCount(useful, successesOf);
}

/** States the failures that the operator accepted, and that the verdict therefore ignores. */
export function predictedFailures({ exposed, unserved }: Samples): string[] {
  const failing = [...exposed, ...unserved].filter(({ now }) => now.predictedErrors > 0);
  const count = callCount(failing, ({ predictedErrors }) => predictedErrors);
  return count === 0 ? [] : [`warning: ${edgesText(failing)}: ${count} calls failed, as predicted`];
}

/** Both ends may report a call, so the larger sum counts. */
function callCount(edges: readonly Sample[], countOf: (period: Period) => number): number {
  const ends = [...Map.groupBy(edges, ({ reporter }) => reporter).values()];
  return Math.max(0, ...ends.map((some) => sum(some, ({ now }) => countOf(now))));
}

/** A wrong selector, label or service name adds endpoints that respond, but with another app's content. */
function newDestinations(exposed: readonly Sample[]): string[] {
  const unpredicted = exposed.filter(({ mayStop, before }) => !mayStop && before.calls > 0);
  return [...Map.groupBy(unpredicted, ({ service }) => service)].flatMap(([service, group]) => {
    const known = new Set(group.flatMap(({ before }) => Object.keys(before.outcomes)));
    return group
      .flatMap(({ now }) => Object.entries(now.outcomes))
      .filter(
        ([outcome, [count]]) =>
          outcome.startsWith(OUTCOME.to) && !known.has(outcome) && count >= DEFAULT_CRITERIA.badMin,
      )
      .map(
        ([outcome]) =>
          `calls to ${service} now also go ${outcome}, and the mesh cannot check their content`,
      );
  });
}

/** A client that was idle in the baseline may have worked until the change. */
function failingNewClients(unserved: readonly Sample[]): string[] {
  const failing = unserved.filter(
    ({ isPublic, before, now }) =>
      !isPublic &&
      before.errors === 0 &&
      now.errors >= DEFAULT_CRITERIA.badMin &&
      !isVerified(successesOf(now), now.errors, 1),
  );
  return failing.length === 0
    ? []
    : [`${edgesText(failing)}: most calls fail, and there were none to compare before the change`];
}

/** An outage that began before the change is no harm of it, but it is no success either. */
function failingServices(edges: readonly Sample[]): string[] {
  const known = edges.filter(
    ({ unit, service, isPublic }) => unit === "calls" && (service !== UNKNOWN || isPublic),
  );
  return [
    ...Map.groupBy(known, ({ service, workload }) => (service === UNKNOWN ? workload : service)),
  ].flatMap(([service, group]) => {
    const failures = group
      .flatMap(({ now }) => Object.entries(now.outcomes))
      .filter(([outcome]) => outcome === OUTCOME.failed || outcome.startsWith("5"))
      .filter(([, [, samples]]) => samples >= DEFAULT_CRITERIA.badMin);
    const failed = failures.reduce((total, [, [count]]) => total + count, 0);
    const calls = sum(group, ({ now }) => now.calls);
    return healthOf({ succeeded: calls - failed, failed, denied: 0 }) === "failing"
      ? `${Math.round((100 * failed) / calls)} % of the calls to ${service} fail`
      : [];
  });
}
