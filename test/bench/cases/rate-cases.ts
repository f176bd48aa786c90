// Bare requests at steady rates, against HAProxy. The proxies may use both cores, and the agents have
// their default of one data thread a core.
import { direct, NGINX } from "#test/bench/apps.ts";
import { BOTH_CORES, pin } from "#test/bench/hosts.ts";
import { agentsOf, type Lab } from "#test/bench/lab.ts";
import { h2loadAnswers, http1Requests, share } from "#test/bench/measure.ts";
import { CLIENT_UID, restart } from "#test/bench/mesh.ts";
import { startHaproxyPair } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  type Contender,
  CPU,
  clientHost,
  compare,
  type Pace,
  totalCpuMicros,
} from "#test/bench/turns.ts";

/** The lowest rate comes last, because an agent's background work settles as the agent ages. */
const RATES = [
  { perSecond: 1_000, connections: 16, hasLatency: true },
  { perSecond: 100, connections: 4, hasLatency: false },
  { perSecond: 10, connections: 2, hasLatency: false },
];
/** The fewest requests of a turn. */
const REQUESTS_MIN = 20;
/** For each second of `--warm-up`. By default, the agents serve 60,000 requests and reach an age of 45 s. */
const WARM_UP = { requests: 3_000, ageMs: 2_250 };

const urlOf = ({ address, port }: Contender): string => `http://${address}:${port}/1k`;

export async function ratesCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const [haproxy, noMesh] = [await startHaproxyPair("http"), await direct(lab, NGINX)];
  for (const pid of haproxy.pids) pin(pid, BOTH_CORES);
  for (const mesh of lab.meshes)
    for (const role of ["b", "a"] as const)
      await restart(mesh, role, { workers: 0, core: BOTH_CORES });
  const agents = lab.meshes.map(agentsOf);
  const aged = Bun.sleep(WARM_UP.ageMs * pace.warmUpSeconds);
  const count = Math.ceil(WARM_UP.requests * pace.warmUpSeconds);
  for (const who of agents) http1Requests(clientHost(who), CLIENT_UID, urlOf(who), 64, count);
  await aged;
  const rows: Row[] = [];
  for (const rate of RATES) {
    const seconds = Math.max(Math.ceil(pace.seconds), REQUESTS_MIN / rate.perSecond);
    const series = await alternate([...agents, haproxy], { ...pace, warmUpSeconds: 0 }, (who) => {
      const { micros, p90Ms, p99Ms } = atRate(who, rate, seconds);
      const base = rate.hasLatency && atRate(noMesh, rate, seconds);
      return {
        [CPU]: micros,
        ...(base && { "p90 ms added": p90Ms - base.p90Ms, "p99 ms added": p99Ms - base.p99Ms }),
      };
    });
    rows.push(...compare(`HTTP, ${rate.perSecond} requests/s`, series));
  }
  return rows;
}

/** Runs one turn. Throws if a request failed, or if fewer than half completed. */
function atRate(
  who: Contender,
  { perSecond, connections }: (typeof RATES)[number],
  seconds: number,
) {
  const before = totalCpuMicros(who);
  const args = ["--h1", "-c1", `--rps=${perSecond / connections}`, `-D${seconds}`, urlOf(who)];
  const programs = { programs: connections, apartSeconds: 1 / perSecond };
  const responses = h2loadAnswers(clientHost(who), CLIENT_UID, args, programs);
  const micros = (totalCpuMicros(who) - before) / responses.length;
  const failed = responses.filter(({ status }) => status !== 200).length;
  if (failed > 0 || responses.length < (perSecond * seconds) / 2)
    throw new Error(`${who.name}: ${responses.length} requests in ${seconds} s, ${failed} failed`);
  const sorted = responses.map(({ ms }) => ms).sort((a, b) => a - b);
  return { micros, p90Ms: share(sorted, 0.9), p99Ms: share(sorted, 0.99) };
}
