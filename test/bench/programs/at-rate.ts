// Generates requests at a steady rate, as services receive them: evenly spread, from a few clients
// with persistent connections.

import type { Pace } from "#test/bench/cases/load-cases.ts";
import { ageSeconds, cpuMicros, cpuMicrosOf } from "#test/bench/cpu.ts";
import { addressOf } from "#test/bench/hosts.ts";
import { h2loadAnswers, median, share, wrk } from "#test/bench/measure.ts";
import { AGENT_UID, CLIENT_UID, type Mesh } from "#test/bench/mesh.ts";
import { BACKEND_PORT, PAIR_PORT, PEER_BACKEND_PORT, type Peers } from "#test/bench/peers.ts";

export interface Rate {
  readonly perSecond: number;
  readonly connections: number;
}

export interface Target {
  /** The host of the clients. */
  readonly host: string;
  readonly url: string;
  /** CPU microseconds that the measured processes have used so far. */
  cpuMicros(): number;
}

export const DIRECT: Target = {
  host: "a",
  url: `http://${addressOf("b")}:${PEER_BACKEND_PORT}/1k`,
  cpuMicros: () => 0,
};
export const haproxyPair = ({ haproxyPair }: Peers): Target => ({
  host: "a",
  url: `http://${addressOf("a")}:${PAIR_PORT}/1k`,
  cpuMicros: () => cpuMicros(haproxyPair),
});
/** The CPU time includes every process of the agents' user. */
export const agentPair = ({ site, backend }: Mesh): Target => ({
  host: site.a,
  url: `http://${backend}:${BACKEND_PORT}/1k`,
  cpuMicros: () => cpuMicrosOf(site.a, AGENT_UID) + cpuMicrosOf(site.b, AGENT_UID),
});

export interface RateRound {
  readonly p90Ms: number;
  readonly p99Ms: number;
  /** CPU microseconds a request. */
  readonly cpu: number;
  /** CPU time divided by wall time, in cores. */
  readonly vcpu: number;
}

/** Runs one round. Throws if a request failed, or if fewer than half completed. */
export function atRate({ host, url, cpuMicros }: Target, rate: Rate, seconds: number): RateRound {
  const { perSecond, connections } = rate;
  const [before, startedMs] = [cpuMicros(), performance.now()];
  const shape = [
    "--h1",
    "-t1",
    "-c1",
    "--rps",
    `${perSecond / connections}`,
    "-D",
    `${Math.round(seconds * 1_000)}ms`,
  ];
  const programs = { programs: connections, apartSeconds: 1 / perSecond };
  const answers = h2loadAnswers(host, CLIENT_UID, [...shape, url], programs);
  const cpu = cpuMicros() - before;
  const vcpu = cpu / 1_000 / (performance.now() - startedMs);
  const refused = answers.filter(({ status }) => status !== 200).length;
  if (refused > 0 || answers.length < perSecond * seconds * 0.5)
    throw new Error(`${url}: ${answers.length} requests in ${seconds} s, ${refused} refused`);
  const sorted = answers.map(({ ms }) => ms).sort((a, b) => a - b);
  const [p90Ms, p99Ms] = [share(sorted, 0.9), share(sorted, 0.99)];
  return { p90Ms, p99Ms, cpu: cpu / answers.length, vcpu };
}

/** Medians of each target's rounds, in the order of the targets. */
export function inTurns<Targets extends readonly Target[]>(
  rate: Rate,
  targets: readonly [...Targets],
  { rounds, seconds }: Pace,
): { readonly [at in keyof Targets]: RateRound } {
  const found = targets.map((): RateRound[] => []);
  for (let round = 0; round < rounds; round++) {
    targets.forEach((target, i) => {
      found[i]?.push(atRate(target, rate, seconds));
    });
  }
  for (const [i, { url }] of targets.entries()) {
    const costs = (found[i] ?? []).map(({ cpu }) => cpu.toFixed(0));
    console.error(`${rate.perSecond}/s ${url}: ${costs.join(" ")} CPU us/request`);
  }
  return found.map(mediansOf) as { readonly [at in keyof Targets]: RateRound };
}

export function mediansOf(rounds: readonly RateRound[]): RateRound {
  const of = (key: keyof RateRound): number => median(rounds.map((one) => one[key]));
  return { p90Ms: of("p90Ms"), p99Ms: of("p99Ms"), cpu: of("cpu"), vcpu: of("vcpu") };
}

const FULL_SPEED = { connections: 64, seconds: 3 };
const WARM_REQUESTS = 60_000;
/** Until this age an agent is still JIT-compiling its periodic tasks, regardless of load. */
export const WARM_AGE_S = 45;

/**
 * Resolves when JIT warm-up is over: each pair has served WARM_REQUESTS at full speed, and is
 * WARM_AGE_S old.
 */
export async function warm(meshes: readonly Mesh[]): Promise<void> {
  for (const { host, url } of meshes.map(agentPair)) {
    for (let served = 0; served < WARM_REQUESTS; ) {
      const load = wrk(host, CLIENT_UID, url, FULL_SPEED);
      if (load.errors !== undefined) throw new Error(`${url}: ${load.errors}`);
      served += load.requests;
    }
  }
  const ages = meshes.flatMap(({ agents }) => [agents.a, agents.b].map(ageSeconds));
  const leftMs = (WARM_AGE_S - Math.min(...ages)) * 1_000;
  await new Promise((resolve) => setTimeout(resolve, Math.max(0, leftMs)));
}
