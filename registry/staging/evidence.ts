// Checks a staged change for evidence of success: finds the traffic that has vanished, and the
// reasons why a change without harm is still not verified. Pure.
import type { PoolTest } from "#agent/api/messages/stage-report.ts";
import type { ChangedEdge, ChangedSettings } from "#agent/api/operator/prediction.ts";
import { isLocalReply, SAMPLE_INTERVAL_MS } from "#agent/api/staging/stage-report.ts";
import { DEFAULT_CRITERIA } from "#agent/contracts/health/compare-samples.ts";
import { isVerified } from "#agent/contracts/health/health.ts";
import {
  evaluateSilence,
  isSteady,
  SENSITIVITY,
} from "#agent/contracts/health/vanished-traffic.ts";
import type { StageChecks } from "#registry/store/store.ts";
import { edgesText, type Harm, listed, sum } from "./harm.ts";
import type { HostReport } from "./reports.ts";
import type { Period, Sample, Samples } from "./samples.ts";

/** Traffic has vanished after this many samples without a success. */
export const SILENT_SAMPLES = 12;
/** The accepted probability that no call of the stages had a new setting. */
const UNTESTED_CHANCE_MAX = 0.02;

/** A real connection may need a TLS handshake between the agents first, unlike a test connection. */
const CONNECT_MARGIN = { factor: 4, leastMs: 100 };

const successesOf = ({ calls, errors }: Period): number => calls - errors;

/** A client with keep-alive can end its handshakes at any time, and callers have other work too. */
const isChangedTraffic = ({ unit, isIndirect }: Sample): boolean =>
  unit !== "handshakes" && !isIndirect;

/** The edges with steady successes before the change and none now, whose calls went nowhere else. */
function stoppedEdges({ exposed, unserved }: Samples): Sample[] {
  const useful = [...exposed, ...unserved].filter(isChangedTraffic);
  const hasStopped = (edge: Sample) => evaluateSilence(edge, SENSITIVITY.stage) !== "usual";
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
  const stopped = stoppedEdges(samples).filter(
    (edge) => evaluateSilence(edge, SENSITIVITY.stage) === "vanished",
  );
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
    };
  });
}

/** A reason why a change without certain harm is not verified. */
export interface Doubt {
  readonly text: string;
  /** Calls have failed, or will. Otherwise only evidence is missing, which an operator may accept. */
  readonly isFailure?: true;
}

/** Empty: the change is verified. */
export function findDoubts(
  samples: Samples,
  { changed }: StageChecks,
  reports: readonly HostReport[],
): Doubt[] {
  const stopped = stoppedEdges(samples);
  const all = [...samples.exposed, ...samples.unserved].filter(({ isIndirect }) => !isIndirect);
  return [
    ...(stopped.length > 0
      ? [{ text: `${edgesText(stopped)}: its traffic stopped during the change` }]
      : []),
    ...failingNewClients(samples.unserved).map(failure),
    ...changed.flatMap((settings) => {
      if (settings.evidence === "probe") return []; // the baseline has run it
      const tests = poolTestsOf(settings, reports);
      const doubt =
        exceededPool(settings, tests) ??
        missingFor(settings, all, isPoolVerified(settings, tests)) ??
        exceededLimit(settings, all);
      return doubt === undefined ? [] : { ...doubt, text: `${settings.title}: ${doubt.text}` };
    }),
  ];
}

export const failure = (text: string): Doubt => ({ text, isFailure: true });

const isOn = (sample: Sample, edge: ChangedEdge): boolean =>
  (["reporter", "workload", "caller", "service"] as const).every(
    (field) => edge[field] === undefined || edge[field] === sample[field],
  );

/**
 * Agents count whole edges, so the recorded share estimates the calls that had the settings. Each
 * new error of the edge, or of its proxy, may be one of them.
 */
function missingFor(
  { evidence, edges }: ChangedSettings,
  all: readonly Sample[],
  isTested: boolean,
): Doubt | undefined {
  const unit = evidence === "handshakes" ? evidence : "calls";
  let [chanceOfNone, expected] = [1, 0];
  const related = new Set<Sample>();
  for (const edge of edges) {
    const own = all.filter((sample) => sample.unit === unit && isOn(sample, edge));
    const calls = sum(own, (sample) => (sample.hasLateSuccess ? sample.now.calls : 0));
    chanceOfNone *= (1 - edge.share) ** calls;
    expected += edge.share * calls;
    const local = all.filter(
      (sample) =>
        unit === "calls" && isLocalReply(sample) && isOn(sample, { ...edge, service: undefined }),
    );
    for (const sample of [...own, ...local]) related.add(sample);
  }
  const errors = newErrors([...related]);
  if (errors >= Math.max(1, expected / 2))
    return failure(
      `${Math.round(errors)} more ${unit} failed than before, and about ${Math.round(expected)} had the change`,
    );
  if (isTested || chanceOfNone <= UNTESTED_CHANCE_MAX) return undefined;
  if (expected > 0) return { text: `these ${unit} are too rare for the stages` };
  if (unit === "handshakes") return { text: "no client completed a TLS handshake" };
  const pools = all.filter(
    (sample) => sample.unit === "replies" && edges.some((edge) => isOn(sample, edge)),
  );
  const text = pools.some(({ hasLateSuccess }) => hasLateSuccess)
    ? `${edgesText(pools)} used only connections from before the change, and new ones may fail`
    : "no such call succeeded during the stages";
  return { text };
}

/** The errors beyond the earlier rate, less two standard deviations of that estimate. */
function newErrors(samples: readonly Sample[]): number {
  const usual = sum(samples, ({ before, now }) => {
    const scale = now.overMs / Math.max(1, before.overMs);
    return (before.errors + 2 * Math.sqrt(before.errors * (1 + 1 / Math.max(1, scale)))) * scale;
  });
  return sum(samples, ({ now }) => now.errors) - usual;
}

type HostPoolTest = PoolTest & { readonly host: string };

export const poolTestsOf = (
  { poolHosts = [], edges }: ChangedSettings,
  reports: readonly HostReport[],
): HostPoolTest[] =>
  reports
    .filter(({ host }) => poolHosts.includes(host))
    .flatMap(({ host, pools = [] }) => pools.map((test) => ({ ...test, host })))
    .filter((test) => edges.some(({ service }) => service === test.service));

function isPoolVerified({ bounds }: ChangedSettings, tests: readonly PoolTest[]): boolean {
  const { factor, leastMs } = CONNECT_MARGIN;
  const neededMs = Math.max(leastMs, ...tests.map(({ tookMs }) => factor * tookMs));
  return tests.length > 0 && neededMs <= (bounds?.connectTimeoutMs ?? neededMs);
}

/** The open connections continue, so the traffic does not show it. */
function exceededPool({ bounds }: ChangedSettings, tests: readonly HostPoolTest[]) {
  const full = tests.find(({ connections }) => connections >= (bounds?.connectionsMax ?? Infinity));
  return (
    full &&
    failure(
      `${full.host} has ${full.connections} open connections, so its next ones would be refused`,
    )
  );
}

/** A new token bucket is full, and may outlast the stages. Its keys may count fewer calls. */
function exceededLimit({ limit, edges }: ChangedSettings, all: readonly Sample[]) {
  if (limit === undefined) return undefined;
  const rateOf = (sample: Sample): number => {
    const { share = 0 } = edges.find((edge) => isOn(sample, edge)) ?? {};
    const isCounted = sample.unit !== "handshakes";
    return isCounted ? (1_000 * share * sample.now.calls) / Math.max(1, sample.now.overMs) : 0;
  };
  return Map.groupBy(all, ({ host }) => (limit.isMeshWide ? "" : host))
    .values()
    .some((samples) => sum(samples, rateOf) > limit.perSecond)
    ? { text: "the traffic exceeds its rate, so calls may get 429 once its burst is used up" }
    : undefined;
}

export function successCount(edges: readonly Sample[]): number {
  const useful = edges.filter((edge) => isChangedTraffic(edge) && edge.hasLateSuccess);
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
