// Chooses the hosts of a staged change from the traffic of its baseline. Pure.
import { isEnforcedOn, isToCaller } from "#agent/api/staging/stage-report.ts";
import { interleave } from "#agent/base/interleave.ts";
import type { StageChecks, StagedRecord } from "#registry/store/store.ts";
import type { HostReport } from "./reports.ts";

/** Limit on the hosts that report after the baseline. */
const REPORTERS_MAX = 64;
const CANARY_HOSTS_MAX = 8;

export function chooseHosts(
  checks: StageChecks,
  reports: readonly HostReport[],
  members: readonly string[],
): Pick<StagedRecord, "canaries" | "reporters" | "awaited"> {
  const busy = reports
    .filter((one) => callsOf(one) > 0)
    .sort((a, b) => callsOf(b) - callsOf(a) || (a.host < b.host ? -1 : 1));
  const canaries = checks.withoutCanaries === undefined ? chooseCanaryHosts(checks, busy) : [];
  const clients = busy.filter(({ edges }) => edges.some((one) => one.reporter === "source"));
  const { scope } = checks;
  const changed = busy.filter(({ edges }) => edges.some((edge) => !isToCaller(edge, scope)));
  const callers = busy.filter(({ edges }) => edges.some((edge) => isToCaller(edge, scope)));
  const names = interleave([clients, changed, callers]).map(({ host }) => host);
  const awaited = [...new Set([...canaries, ...names])].slice(0, REPORTERS_MAX);
  const reporters = [...new Set([...awaited, ...checks.hosts, ...members])].slice(0, REPORTERS_MAX);
  return { canaries, awaited, reporters };
}

/**
 * Takes a quarter of the hosts that enforce the change on live traffic. It takes up to half of them
 * to cover more edges.
 */
function chooseCanaryHosts({ scope }: StageChecks, busy: readonly HostReport[]): string[] {
  const candidates = busy
    .map(({ host, edges }) => {
      const enforced = edges.filter((one) => isEnforcedOn(one, scope));
      const keys = enforced.map((one) => [one.reporter, one.workload, one.caller, one.service]);
      return { host, uncovered: new Set(keys.map(String)) };
    })
    .filter(({ uncovered }) => uncovered.size > 0);
  const least = Math.ceil(candidates.length / 4);
  const most = Math.min(CANARY_HOSTS_MAX, Math.ceil(candidates.length / 2));
  const chosen: string[] = [];
  while (chosen.length < most) {
    const best = candidates.sort((a, b) => b.uncovered.size - a.uncovered.size).shift();
    if (best === undefined || (best.uncovered.size === 0 && chosen.length >= least)) break;
    chosen.push(best.host);
    for (const one of candidates) one.uncovered = one.uncovered.difference(best.uncovered);
  }
  return chosen.sort();
}

const callsOf = ({ edges }: HostReport): number =>
  edges.reduce((sum, { counts }) => sum + (counts.baseline?.calls ?? 0), 0);
