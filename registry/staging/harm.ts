// Finds the outcomes that a staged change has made more frequent. A rise is harm if it is large,
// is unlikely by chance, persists, and is absent on the hosts without the change. Pure.

import { UNKNOWN } from "#agent/api/session/edges.ts";
import { isError, isLocalReply, OUTCOME } from "#agent/api/staging/stage-report.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import {
  type CallCounts,
  CONFIDENCE,
  compareSamples,
  DEFAULT_CRITERIA,
} from "#agent/contracts/health/compare-samples.ts";
import { shortIdentity } from "#agent/policy/authz/identity-parts.ts";
import type { Period, Sample, Samples } from "./samples.ts";

/** For each class of outcome: the least rise of its share, and the least number of samples with it. */
const LEAST = {
  error: { rise: DEFAULT_CRITERIA.tolerance, samples: 3 },
  slow: { rise: 0.2, samples: 5 },
};
/** A host without the change has the same problem if it has this part of the rise. */
const SHARED_PART = 1 / 3;
/** Limits how far a hostile host can raise the threshold of findErrors(). */
const TESTS_PER_HOST_MAX = 16;

export interface Harm {
  readonly outcome: string;
  readonly text: string;
  /** False: it may be a single burst. */
  readonly isPersistent: boolean;
}

/** The rules by which a rise is no harm, in the order in which they apply. */
type HarmlessRule =
  | "small rise"
  | "replaces another error"
  | "also without the change"
  | "may be chance"
  | "may be a scanner";

/** The verdict on one outcome of one group of edges. A single burst is harm only if it persists. */
type RiseVerdict = { readonly outcome: string; readonly group: readonly Sample[] } & (
  | { readonly rule: "harm" | "may be one burst"; readonly text: string }
  | { readonly rule: HarmlessRule; readonly text?: undefined }
);

/** Sums find a small, wide rise. Single hosts show a rise that another host's counts would dilute. */
const GROUPINGS: readonly ((one: Sample) => string)[] = [
  ({ reporter, service, caller }) => `${reporter} ${service} ${caller}`,
  ({ reporter, service }) => `${reporter} ${service}`,
  ({ reporter, service, caller, host }) => `${reporter} ${service} ${caller} ${host}`,
  ({ reporter }) => reporter,
];

/** Lazy, because most callers need only the first result. */
export const findHarm = (samples: Samples, gMin: number): IteratorObject<Harm> =>
  evaluateRises(samples, gMin).flatMap(({ outcome, rule, text }) =>
    text === undefined ? [] : [{ outcome, text, isPersistent: rule === "harm" }],
  );

/** Names the rule that has let each large rise pass. */
export function ignoredRises(samples: Samples): string[] {
  const texts = evaluateRises(samples, CONFIDENCE.certain)
    .filter(({ rule }) => rule !== "harm" && rule !== "small rise")
    .map(({ outcome, group, rule }) => `${edgesText(group)} ${verbOf(outcome)}: ${rule}`);
  return [...new Set(texts)];
}

function evaluateRises(samples: Samples, gMin: number): IteratorObject<RiseVerdict> {
  const [exposed, controls] = [
    withClientTotals(samples.exposed),
    withClientTotals(samples.controls),
  ];
  const groups = GROUPINGS.values().flatMap((keyOf) =>
    Map.groupBy(exposed, (edge) => `${edge.unit} ${keyOf(edge)}`).values(),
  );
  return groups.flatMap((group) => {
    const outcomes = new Set(group.flatMap(({ now }) => Object.keys(now.outcomes)));
    return [...outcomes].map((outcome) => evaluateRise(group, outcome, controls, gMin));
  });
}

/**
 * A proxy's own responses have no service, so their edge never has a success, and its share of errors
 * cannot rise. They replace the client's calls to any service, so those are their reference.
 */
function withClientTotals(edges: readonly Sample[]): Sample[] {
  const clients = Map.groupBy(
    edges,
    ({ host, workload, reporter, unit }) => `${host} ${workload} ${reporter} ${unit}`,
  );
  return [...clients.values()].flatMap((siblings) =>
    siblings.map((edge) => {
      if (!isLocalReply(edge)) return edge;
      const total = (period: "before" | "now"): Period => ({
        ...edge[period],
        calls: sum(siblings, (sibling) => sibling[period].calls),
        errors: sum(siblings, (sibling) => sibling[period].errors),
      });
      return { ...edge, before: total("before"), now: total("now") };
    }),
  );
}

/**
 * The persistent rises of errors that chance would cause in less than `risk` of all changes. It is for
 * a single evaluation, so with few edges it needs fewer calls than CONFIDENCE.certain does. Slowness is left out,
 * because one stall of a machine delays many requests.
 */
export function findErrors(samples: Samples, risk: number): Harm[] {
  const tests = Map.groupBy(samples.exposed, ({ host }) => host)
    .values()
    .map((some) => sum(some, ({ now }) => Object.keys(now.outcomes).filter(isError).length))
    .reduce((total, count) => total + Math.min(count, TESTS_PER_HOST_MAX), 0);
  // Bonferroni's correction. From G = 3 on, the one-sided tail is below exp(-G/2) / 5.
  const gMin = Math.min(CONFIDENCE.certain, Math.max(3, 2 * Math.log(tests / (5 * risk))));
  return [...findHarm(samples, gMin)].filter((harm) => harm.isPersistent && isError(harm.outcome));
}

function evaluateRise(
  group: readonly Sample[],
  outcome: string,
  controls: readonly Sample[],
  gMin: number,
): RiseVerdict {
  const harmless = (rule: HarmlessRule): RiseVerdict => ({ outcome, group, rule });
  const least = LEAST[isError(outcome) ? "error" : "slow"];
  const countOf = ({ outcomes, calls }: Period) => Math.min(calls, outcomes[outcome]?.[0] ?? 0);
  const { share, usual, rise, calls, earlier } = compare(group, countOf);
  // `isPersistent` takes the place of `badMin`.
  const criteria = { ...DEFAULT_CRITERIA, tolerance: least.rise, badMin: 0 };
  const isWorse = (reference: CallCounts, confidence: number): boolean =>
    compareSamples(reference, { calls, bad: share * calls }, { ...criteria, confidence }) ===
    "worse";
  const baseline = { calls: earlier, bad: usual * earlier };
  if (!isWorse(baseline, 0)) return harmless("small rise");
  if (isError(outcome) && compare(group, ({ errors }) => errors).rise < rise / 2)
    return harmless("replaces another error");
  const seen = group.filter(({ now }) => countOf(now) > 0);
  seen.sort((a, b) => countOf(b.now) - countOf(a.now));
  const services = new Set(seen.map(({ service }) => service));
  const peers = controls.filter(
    ({ service, unit, now }) => services.has(service) && unit === group[0]?.unit && now.calls > 0,
  );
  const others = [...Map.groupBy(peers, ({ host }) => host).values()];
  const alike = others.filter((some) => compare(some, countOf).rise >= SHARED_PART * rise);
  if (2 * alike.length > others.length) return harmless("also without the change");
  // The same edge on hosts without the change adds to the reference, but never lowers it.
  const twins = peers.filter(
    (one) =>
      !group.some(({ host }) => host === one.host) &&
      one.reporter === seen[0]?.reporter &&
      one.caller === seen[0].caller,
  );
  const wide = earlier + sum(twins, ({ before, now }) => before.calls + now.calls);
  const found = baseline.bad + sum(twins, ({ before, now }) => countOf(before) + countOf(now));
  // A few calls are enough if most of them fail, and none failed before.
  const isOutage = isError(outcome) && share >= 0.5 && usual === 0;
  const confidence = isOutage ? Math.min(gMin, CONFIDENCE.likely) : gMin;
  const widened = { calls: wide, bad: Math.max(usual * wide, found) };
  if (!isWorse(baseline, confidence) && !isWorse(widened, confidence))
    return harmless("may be chance");
  const hosts = [...new Set(seen.map(({ host }) => host))];
  const rateOf = (period: "before" | "now") =>
    sum(group, ({ [period]: one }) => (one.calls - one.errors) / Math.max(1, one.overMs));
  const hasLostSuccesses = rateOf("now") < rateOf("before") * (1 - SHARED_PART * rise);
  const unit = group[0]?.unit;
  const mayBeScanner = unit === "handshakes" || /^[34]/.test(outcome);
  if (mayBeScanner && !hasLostSuccesses && seen.every(({ isPublic }) => isPublic))
    return harmless("may be a scanner");
  const isPersistent = seen.some(({ now }) => (now.outcomes[outcome]?.[1] ?? 0) >= least.samples);
  return {
    outcome,
    group,
    rule: isPersistent ? "harm" : "may be one burst",
    text: `${edgesText(seen)}: ${percent(share)} of ${calls} ${unit} ${verbOf(outcome)}, against ${percent(usual)} before (reported by ${listed(hosts)})`,
  };
}

/**
 * `usual` weights each edge's earlier share by its current calls. So more traffic on an edge that
 * always failed is no rise. Without calls in either period, the results are NaN.
 */
function compare(group: readonly Sample[], countOf: (period: Period) => number) {
  const [calls, earlier] = [sum(group, (s) => s.now.calls), sum(group, (s) => s.before.calls)];
  const mean = sum(group, ({ before }) => countOf(before)) / earlier;
  const usualOf = ({ before }: Sample) =>
    before.calls > 0 ? countOf(before) / before.calls : mean;
  const usual = sum(group, (one) => one.now.calls * usualOf(one)) / calls;
  const share = sum(group, ({ now }) => countOf(now)) / calls;
  return { calls, earlier, share, usual, rise: share - usual };
}

export const sum = (group: readonly Sample[], of: (one: Sample) => number): number =>
  group.reduce((total, one) => total + of(one), 0);

const percent = (share: number): string => `${Math.round(100 * share)} %`;

const LISTED_MAX = 3;
export function listed(names: Iterable<string>): string {
  const all = [...new Set(names)];
  return formatList(all, LISTED_MAX);
}

/** `CLIENTS -> SERVICES`. A gateway's own responses and handshakes have no service. */
export function edgesText(edges: readonly Sample[]): string {
  const callers = edges.map(({ caller, trustDomain }) =>
    caller === UNKNOWN ? "external clients" : shortIdentity(caller, trustDomain),
  );
  const services = edges.map(({ service, workload, isPublic }) =>
    service === UNKNOWN && isPublic ? workload : service,
  );
  return `${listed(callers)} -> ${listed(services)}`;
}

function verbOf(outcome: string): string {
  if (outcome === OUTCOME.slow) return "were slow or hung";
  if (outcome === OUTCOME.reset) return "were reset";
  if (outcome === OUTCOME.failed) return "failed";
  return `got ${outcome}`;
}
