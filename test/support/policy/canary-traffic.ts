// Two versions of a service under one stream of requests, as an agent's guard sees them: for error rates of agent/policy/canary-analysis.ts.
import { SeededRandom } from "../../../agent/base/clock.ts";
import { GROUP_SIZE, judge, latencyPlace } from "../../../agent/policy/canary-analysis.ts";

export interface Version {
  /** Share of requests that fail. */
  readonly fails: number;
  readonly medianMs: number;
  /** Standard deviation of the latency's logarithm. */
  readonly spread: number;
}

export interface Trial {
  readonly seed: number;
  /** Share of the new version. */
  readonly share: number;
  readonly before: Version;
  readonly now: Version;
  /** Of the new version; then nothing was wrong with it. */
  readonly requestsMax: number;
}

/** As the guard of agent/resilience/rollout-guard.ts. */
const REQUESTS_KEPT = 2_000;

/** Answers and failures of the new version when it was stopped; undefined: it never was. */
export function stoppedAfter(
  trial: Trial,
): { readonly requests: number; readonly failed: number } | undefined {
  const random = new SeededRandom(trial.seed);
  let groups = [noRequests(), noRequests()] as const;
  let [requests, failed] = [0, 0];
  while (requests < trial.requestsMax) {
    const isNew = random.unit() < trial.share;
    const [before, now] = groups;
    const version = isNew ? trial.now : trial.before;
    const hasFailed = answer(isNew ? now : before, version, random);
    if (!isNew) continue;
    requests++;
    if (hasFailed) failed++;
    if (judge(before, now, 0).is === "return") return { requests, failed };
    if (requests % REQUESTS_KEPT === 0) groups = [noRequests(), noRequests()];
  }
  return undefined;
}

const noRequests = (): number[] => new Array<number>(GROUP_SIZE).fill(0);

function answer(group: number[], version: Version, random: SeededRandom): boolean {
  const place = latencyPlace(version.medianMs * Math.exp(version.spread * normal(random)));
  group[place] = (group[place] ?? 0) + 1;
  const hasFailed = random.unit() < version.fails;
  if (hasFailed) group[0] = (group[0] ?? 0) + 1;
  return hasFailed;
}

/** Box and Muller's. */
const normal = (random: SeededRandom): number =>
  Math.sqrt(-2 * Math.log(1 - random.unit())) * Math.cos(2 * Math.PI * random.unit());
