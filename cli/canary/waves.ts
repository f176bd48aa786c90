// Divides the hosts of a canary upgrade into waves. Pure.

export interface Candidate {
  readonly host: string;
  /** The build that its package has installed. */
  readonly build: string;
  readonly services: readonly string[];
  /** Number of calls in the last few minutes. */
  readonly calls: number;
}

export interface WaveLimits {
  /** Share of the hosts in the first wave, rounded up for each build. */
  readonly canaryPercent: number;
  /** Share of the hosts in each later wave, rounded up. */
  readonly batchPercent: number;
  /** The first wave, if the operator named it. */
  readonly canaries?: readonly string[] | undefined;
}

/**
 * Returns the canaries, then the later waves. Each build (and so each architecture) has its own
 * canaries, and busy hosts go first. A wave chosen here never contains all hosts of a service that
 * has several. Hosts whose build has no canary are in no wave. `hostCounts` is each service's
 * number of hosts, upgraded or not.
 */
export function planWaves(
  candidates: readonly Candidate[],
  hostCounts: ReadonlyMap<string, number>,
  { canaryPercent, batchPercent, canaries: named }: WaveLimits,
): readonly (readonly Candidate[])[] {
  const sorted = candidates.toSorted((a, b) => b.calls - a.calls || (a.host < b.host ? -1 : 1));
  const share = (count: number, percent: number): number => Math.ceil((count * percent) / 100);
  const canaries = sorted.filter(({ host }) => named?.includes(host));
  if (named === undefined)
    for (const ofBuild of Map.groupBy(sorted, ({ build }) => build).values())
      canaries.push(...pick(ofBuild, share(ofBuild.length, canaryPercent), canaries, hostCounts));
  const tried = new Set(canaries.map(({ build }) => build));
  const waves = [canaries];
  let left = sorted.filter(({ build }) => tried.has(build));
  for (;;) {
    const done = new Set(waves.at(-1));
    left = left.filter((one) => !done.has(one));
    if (left.length === 0) return waves;
    waves.push(pick(left, share(sorted.length, batchPercent), [], hostCounts));
  }
}

/** Returns at most `count` hosts that join `chosen` in one wave. */
function pick(
  from: readonly Candidate[],
  count: number,
  chosen: readonly Candidate[],
  hostCounts: ReadonlyMap<string, number>,
): Candidate[] {
  const inWave = new Map<string, number>();
  const take = ({ services }: Candidate): void => {
    for (const service of services) inWave.set(service, (inWave.get(service) ?? 0) + 1);
  };
  const isLastOf = (service: string): boolean =>
    inWave.has(service) && (inWave.get(service) ?? 0) + 1 >= (hostCounts.get(service) ?? 0);
  chosen.forEach(take);
  const picked: Candidate[] = [];
  for (const candidate of from) {
    if (picked.length === count) break;
    if (candidate.services.some(isLastOf)) continue;
    picked.push(candidate);
    take(candidate);
  }
  return picked;
}
