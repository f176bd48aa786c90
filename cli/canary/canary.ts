// Implements `meshctl upgrade --canary`: finds the hosts with an installed build that is not
// running, and upgrades them in waves (docs/design/upgrade.md).

import type { HostUpgrade } from "#agent/api/messages/upgrade-report.ts";
import { NOT_CONNECTED, TRAFFIC_WINDOW_SECONDS_MAX } from "#agent/api/session/upgrades.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { shortDuration } from "#cli/output/output.ts";
import { type CanaryDeps, type CanaryLimits, CanaryWave } from "./canary-wave.ts";
import { type Candidate, planWaves, type WaveLimits } from "./waves.ts";

export interface CanaryPlan extends WaveLimits, CanaryLimits {
  readonly stopsAfterCanaries: boolean;
  readonly isDryRun: boolean;
}

const NAMES_MAX = 12;
/** Agents replace their sessions routinely, and move to another server within seconds. */
const RECONNECT_WITHIN_MS = 15_000;
const RECONNECT_POLL_MS = 1_000;

/**
 * Throws a CommandFailure at the first wave that fails. That wave rolls back; earlier waves keep the
 * new build. Also throws at the end if hosts were skipped.
 */
export async function runCanary(
  plan: CanaryPlan,
  deps: CanaryDeps,
): Promise<{ waves: string[][] }> {
  const { terminal } = deps;
  const hosts = await afterReconnects(deps);
  refuseRunningCanary(hosts);
  const candidates = await candidatesOf(hosts, deps);
  const unknown = plan.canaries?.filter((name) => !candidates.some(({ host }) => host === name));
  if (unknown !== undefined && unknown.length > 0)
    throw new CommandFailure(
      `--hosts: ${unknown.join(", ")} cannot be upgraded`,
      "`meshctl upgrade --canary --dry-run` lists the hosts that can",
    );
  if (candidates.length === 0) {
    refuseSkipped(plan, hosts, []);
    terminal.out("nothing to upgrade: no reachable host has a build installed that is not running");
    return { waves: [] };
  }
  const waves = planWaves(candidates, hostCountsOf(hosts), plan);
  const planned = new Set(waves.flat());
  const untried = candidates.filter((one) => !planned.has(one));
  if (untried.length > 0) terminal.out(`skipped ${namesOf(untried)}: no canary has their build`);
  const total = hosts.filter((one) => !isCurrent(one)).length;
  let upgraded = 0;
  const chosen = plan.stopsAfterCanaries ? waves.slice(0, 1) : waves;
  for (const [at, wave] of chosen.entries()) {
    const builds = [...new Set(wave.map(({ build }) => build))].join(", ");
    const title = at === 0 ? "canaries" : `wave ${at + 1} of ${waves.length}`;
    terminal.out(`${title}: ${namesOf(wave)} -> ${builds}, for ${shortDuration(plan.observeMs)}`);
    if (plan.isDryRun) continue;
    // Only the canaries must have traffic: an idle host is upgraded on their evidence.
    await new CanaryWave(wave, { ...plan, callsMin: at === 0 ? plan.callsMin : 0 }, deps).run();
    upgraded += wave.length;
    terminal.out(`  promoted: ${upgraded} of ${total} hosts run the new build`);
  }
  refuseSkipped(plan, hosts, [...planned]);
  return { waves: chosen.map((wave) => wave.map(({ host }) => host)) };
}

/** Returns all hosts, once they are connected or RECONNECT_WITHIN_MS has passed. */
async function afterReconnects({ client, terminal }: CanaryDeps): Promise<readonly HostUpgrade[]> {
  const hosts = new Map((await client.upgrades()).hosts.map((one) => [one.host, one]));
  const absent = () => [...hosts.values()].filter(({ error }) => error?.startsWith(NOT_CONNECTED));
  if (absent().length > 0)
    terminal.out(
      `waiting up to ${shortDuration(RECONNECT_WITHIN_MS)} for ${namesOf(absent())} to connect`,
    );
  const untilMs = terminal.nowMs() + RECONNECT_WITHIN_MS;
  while (absent().length > 0 && terminal.nowMs() < untilMs) {
    await terminal.sleep(RECONNECT_POLL_MS);
    const orders = absent().map(({ host }) => ({ host, order: { action: "report" as const } }));
    for (const one of (await client.orderUpgrades({ orders })).hosts) hosts.set(one.host, one);
  }
  return [...hosts.values()];
}

const isCurrent = ({ report }: HostUpgrade): boolean =>
  report !== undefined && report.running === report.installed;

/** A script must not take a partial upgrade for a complete one. A dry run predicts this. */
function refuseSkipped(
  plan: CanaryPlan,
  hosts: readonly HostUpgrade[],
  upgraded: readonly Candidate[],
): void {
  const done = new Set(upgraded.map(({ host }) => host));
  const skipped = hosts.filter((one) => !isCurrent(one) && !done.has(one.host));
  if (skipped.length === 0 || plan.stopsAfterCanaries) return;
  throw new CommandFailure(
    `the upgrade ${plan.isDryRun ? "would skip" : "is incomplete: it skipped"} ${namesOf(skipped)}`,
    "the lines above give the reasons. Repair or remove these hosts, then run the command again",
  );
}

function refuseRunningCanary(hosts: readonly HostUpgrade[]): void {
  const inCanary = hosts.filter(({ report }) => report?.canarySecondsLeft !== undefined);
  if (inCanary.length === 0) return;
  const stuck = inCanary.filter(({ report }) => report?.failure !== undefined);
  if (stuck.length > 0)
    throw new CommandFailure(
      `${namesOf(stuck)} cannot roll back from an earlier canary upgrade`,
      "read `journalctl -u ironmesh-agent` there; `meshctl upgrade` on the host keeps its installed build",
    );
  const seconds = Math.max(...inCanary.map(({ report }) => report?.canarySecondsLeft ?? 0));
  throw new CommandFailure(
    `another canary upgrade is running on ${namesOf(inCanary)}`,
    `wait: if it was interrupted, these hosts roll back within ${shortDuration(seconds * 1_000)}`,
  );
}

/**
 * Also prints the skipped hosts. Unhealthy hosts are skipped, because they could prove nothing as
 * canaries.
 */
async function candidatesOf(
  hosts: readonly HostUpgrade[],
  { client, terminal }: CanaryDeps,
): Promise<readonly Candidate[]> {
  const current = hosts.filter(isCurrent);
  for (const [build, some] of Map.groupBy(current, ({ report }) => report?.running))
    terminal.out(`${namesOf(some)}: the installed build ${build} is running`);
  const others = hosts.filter((one) => !isCurrent(one));
  const byObstacle = Map.groupBy(others, ({ error, report }) => error ?? report?.trouble);
  for (const [obstacle, some] of byObstacle)
    if (obstacle !== undefined) terminal.out(`skipped ${namesOf(some)}: ${obstacle}`);
  const pending = byObstacle.get(undefined) ?? [];
  const { rows } = await client.hostTraffic({
    hosts: pending.map(({ host }) => host),
    windowSeconds: TRAFFIC_WINDOW_SECONDS_MAX,
  });
  const rowsOf = Map.groupBy(rows, ({ host }) => host);
  return pending.map(({ host, services, report }) => ({
    host,
    services,
    build: report?.installed ?? "",
    calls: (rowsOf.get(host) ?? []).reduce((sum, { calls }) => sum + calls, 0),
  }));
}

function hostCountsOf(hosts: readonly HostUpgrade[]): ReadonlyMap<string, number> {
  const counts = new Map<string, number>();
  for (const service of hosts.flatMap(({ services }) => services))
    counts.set(service, (counts.get(service) ?? 0) + 1);
  return counts;
}

function namesOf(hosts: readonly { readonly host: string }[]): string {
  const names = hosts.map(({ host }) => host);
  return formatList(names, NAMES_MAX);
}
