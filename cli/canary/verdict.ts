// Canary analysis: decides whether errors rose on the hosts of a wave. Pure. The baseline is the
// higher of two error rates: the same host's before the upgrade, and the other hosts' at the same
// time. Neither a host that always had errors nor an app that fails everywhere then counts against
// the new build.

import type { HostTraffic, TrafficRow } from "#agent/api/messages/upgrade-report.ts";
import { EDGE_REPORT_INTERVAL_MS } from "#agent/api/session/edges.ts";
import {
  ASSUMED_BASELINE,
  type CallCounts,
  compareSamples,
  DEFAULT_CRITERIA,
} from "#agent/contracts/health/compare-samples.ts";
import { evaluateSilence, SENSITIVITY } from "#agent/contracts/health/vanished-traffic.ts";

export interface Comparison {
  readonly wave: readonly { readonly host: string; readonly services: readonly string[] }[];
  readonly before: HostTraffic;
  readonly during: HostTraffic;
  /** Percentage points by which an error rate may exceed its baseline. */
  readonly increasePercentMax: number;
}

/** Fewer calls give no usable rate. */
const CALLS_MIN = 20;
/** Chance reaches it in 1 of 250 tests. A wave often has few calls, and is cheap to repeat. */
const WAVE_CONFIDENCE = 7;
const NEUTRAL_INCREASE_PERCENT = 10;

/** Returns one sentence per regression. Empty if the wave is as healthy as before. */
export const findRegressions = (comparison: Comparison): readonly string[] => [
  ...risesOfErrors(comparison),
  ...risesOfErrors(ofNeutralCalls(comparison)).map(
    (rise) => `${rise}, counting 4xx responses and abandoned requests`,
  ),
  ...hostsWithoutTraffic(comparison),
  ...vanishedTraffic(comparison),
];

const risesOfErrors = (comparison: Comparison): string[] => [
  ...ownRegressions(comparison),
  ...clientRegressions(comparison),
];

/** Clients cause most neutral calls, so only a large rise counts, as in a Rollout. */
function ofNeutralCalls({ wave, before, during, increasePercentMax }: Comparison): Comparison {
  const convert = (traffic: HostTraffic): HostTraffic => ({
    ...traffic,
    rows: traffic.rows.map((row) => ({ ...row, errors: row.neutral ?? 0 })),
  });
  return {
    wave,
    before: convert(before),
    during: convert(during),
    increasePercentMax: Math.max(increasePercentMax, NEUTRAL_INCREASE_PERCENT),
  };
}

/** The wave's requests and new connections. Old connections do not show that the build can open one. */
export function evidenceOfWave({ rows }: HostTraffic) {
  const { calls, bad } = sum(rows, ({ host }) => host !== undefined);
  const neutral = rows.reduce(
    (total, row) => total + (row.host === undefined ? 0 : (row.neutral ?? 0)),
    0,
  );
  return { succeeded: Math.round(Math.max(0, calls - bad - neutral)), failed: Math.round(bad) };
}

const successesOf = (rows: readonly TrafficRow[]): number =>
  rows.reduce(
    (total, { calls, errors, neutral = 0, responses = 0 }) =>
      total + Math.max(0, calls - errors - neutral) + responses,
    0,
  );

/** A host whose agent passes nothing reports no errors, and no other host may share its services. */
function vanishedTraffic({ wave, before, during }: Comparison): string[] {
  const slotsOf = ({ windowSeconds }: HostTraffic) =>
    (windowSeconds * 1_000) / EDGE_REPORT_INTERVAL_MS;
  const hosts = new Set<string | undefined>(wave.map(({ host }) => host));
  return before.rows.flatMap(({ host, reporter, service, activeSlots = 0 }) => {
    if (!hosts.has(host)) return [];
    const now = during.rows.filter(
      (row) => row.host === host && row.reporter === reporter && row.service === service,
    );
    const baseline = { intervals: slotsOf(before), active: activeSlots };
    const silent = successesOf(now) > 0 ? 0 : slotsOf(during);
    return evaluateSilence({ baseline, silent }, SENSITIVITY.upgrade) === "vanished"
      ? `${host}: its steady calls to ${service} have no success any more`
      : [];
  });
}

function ownRegressions({ before, during, increasePercentMax }: Comparison): string[] {
  return during.rows.flatMap((row) => {
    if (row.host === undefined) return [];
    const of = (host: string | undefined) => (other: TrafficRow) =>
      other.host === host && other.reporter === row.reporter && other.service === row.service;
    const references = [sum(before.rows, of(row.host)), sum(during.rows, of(undefined))];
    const rise = describeRegression(
      { calls: row.calls, bad: row.errors },
      references,
      increasePercentMax,
    );
    const calls = row.reporter === "source" ? "outbound calls" : "inbound calls";
    return rise === undefined ? [] : [`${row.host}: ${calls} to ${row.service}: ${rise}`];
  });
}

/**
 * A broken agent may count nothing, but its clients count their errors. They count by service, not
 * by host.
 */
function clientRegressions({ wave, before, during, increasePercentMax }: Comparison): string[] {
  return [...new Set(wave.flatMap(({ services }) => services))].flatMap((service) => {
    const isCall = (row: TrafficRow): boolean =>
      row.service === service && row.reporter === "source";
    const elsewhere = sum(
      during.rows,
      (row) => row.service === service && row.reporter === "destination" && row.host === undefined,
    );
    const references = [sum(before.rows, isCall), elsewhere];
    const rise = describeRegression(sum(during.rows, isCall), references, increasePercentMax);
    return rise === undefined ? [] : [`callers of ${service}: ${rise}`];
  });
}

/**
 * Finds hosts that no longer receive calls. Retries and outlier detection can hide a broken host
 * from its clients.
 */
function hostsWithoutTraffic({ before, during }: Comparison): string[] {
  return before.rows.flatMap(({ host, reporter, service, calls }) => {
    if (host === undefined || reporter !== "destination") return [];
    const served = ({ rows }: HostTraffic, by: string | undefined): number =>
      sum(rows, (row) => row.host === by && row.reporter === reporter && row.service === service)
        .calls;
    const expected = (served(during, undefined) * calls) / (calls + served(before, undefined));
    return expected >= CALLS_MIN && served(during, host) === 0
      ? [`${host}: receives no calls to ${service} any more, while other hosts do`]
      : [];
  });
}

function describeRegression(
  during: CallCounts,
  references: readonly CallCounts[],
  percentMax: number,
): string | undefined {
  // A connection that was opened before the window can fail within it, so errors can exceed calls.
  const now = { ...during, calls: Math.max(during.calls, during.bad) };
  const usable = references.filter(({ calls }) => calls >= CALLS_MIN);
  const reference = Math.max(0, ...usable.map(rateOf));
  const measured = usable.reduce((total, counts) => total + counts.calls, 0);
  // A short baseline, as after a server's restart, must not excuse the errors of a busy wave.
  const calls = Math.max(measured, now.calls);
  const baseline = measured === 0 ? ASSUMED_BASELINE : { calls, bad: reference * calls };
  const criteria = {
    ...DEFAULT_CRITERIA,
    tolerance: percentMax / 100,
    confidence: WAVE_CONFIDENCE,
  };
  if (compareSamples(baseline, now, criteria) !== "worse") return undefined;
  const errors = `${Math.round(now.bad)} errors`;
  return `error rate rose from ${percent(reference)} to ${percent(rateOf(now))} (${errors})`;
}

const rateOf = ({ calls, bad }: CallCounts): number => bad / calls;

const percent = (rate: number): string => `${(rate * 100).toFixed(1)}%`;

function sum(rows: readonly TrafficRow[], isWanted: (row: TrafficRow) => boolean): CallCounts {
  const counts = { calls: 0, bad: 0 };
  for (const row of rows) {
    if (!isWanted(row)) continue;
    counts.calls += row.calls;
    counts.bad += row.errors;
  }
  return counts;
}
