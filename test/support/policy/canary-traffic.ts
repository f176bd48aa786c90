// Simulates two versions of a service under one stream of requests, as an agent's rollout guard
// sees them. Used to measure the error rates of agent/policy/rollout-analysis.ts.
import { SeededRandom } from "#agent/base/clock.ts";
import { evaluateNewVersion, GROUP_SIZE, latencyIndex } from "#agent/policy/rollout-analysis.ts";

export interface Version {
  /** Share of requests that fail. */
  readonly fails: number;
  readonly medianMs: number;
  /** Standard deviation of the latency's logarithm. */
  readonly spread: number;
}

export interface Simulation {
  readonly seed: number;
  /** The new version's share of the requests. */
  readonly share: number;
  readonly before: Version;
  readonly now: Version;
  /** The simulation ends without a rollback after this many requests to the new version. */
  readonly requestsMax: number;
}

/** Matches agent/resilience/rollout-guard.ts. */
const REQUESTS_KEPT = 2_000;

/**
 * The new version's requests and failures at the moment of its rollback. Undefined if it was never
 * rolled back.
 */
export function stoppedAfter(
  simulation: Simulation,
): { readonly requests: number; readonly failed: number } | undefined {
  const random = new SeededRandom(simulation.seed);
  let groups = [noRequests(), noRequests()] as const;
  let [requests, failed] = [0, 0];
  while (requests < simulation.requestsMax) {
    const isNew = random.unit() < simulation.share;
    const [before, now] = groups;
    const version = isNew ? simulation.now : simulation.before;
    const hasFailed = simulateRequest(isNew ? now : before, version, random);
    if (!isNew) continue;
    requests++;
    if (hasFailed) failed++;
    if (evaluateNewVersion(before, now, 0).is === "roll_back") return { requests, failed };
    if (requests % REQUESTS_KEPT === 0) groups = [noRequests(), noRequests()];
  }
  return undefined;
}

const noRequests = (): number[] => new Array<number>(GROUP_SIZE).fill(0);

function simulateRequest(group: number[], version: Version, random: SeededRandom): boolean {
  const bucket = latencyIndex(version.medianMs * Math.exp(version.spread * normal(random)));
  group[bucket] = (group[bucket] ?? 0) + 1;
  const hasFailed = random.unit() < version.fails;
  if (hasFailed) group[0] = (group[0] ?? 0) + 1;
  return hasFailed;
}

/** A standard normal variate, by the Box-Muller transform. */
const normal = (random: SeededRandom): number =>
  Math.sqrt(-2 * Math.log(1 - random.unit())) * Math.cos(2 * Math.PI * random.unit());
