// The addresses of one HealthCheck that this host may use. A new address waits for its first result.
// That rule begins only once the probers have results, because until then the addresses may be
// serving, and it ends a minute after their last reply (docs/design/gossip.md#health-checks).
import { type HealthCheck, PROBERS, probeIdOf } from "#agent/policy/health-checks.ts";

/** A majority of PROBERS. */
export const QUORUM = 2;
/** How long an endpoint stays out while no quorum decides about it. */
export const UNDECIDED_MS_MAX = 60_000;

interface Passes {
  /** The passing addresses of each prober that lists them, including this host. */
  readonly votes: readonly ReadonlySet<string>[];
  readonly own: ReadonlySet<string> | undefined;
  /** The addresses that this host skips as failed. */
  readonly failing: ReadonlyMap<string, unknown>;
}

export class PassingAddresses {
  /** By probeIdOf(). Undefined: all that do not fail. */
  ids: ReadonlySet<string> | undefined;
  #quorumAtMs: number;
  /** Since when each other address has been undecided. */
  #waiting = new Map<string, number>();

  constructor(stored: readonly string[] | undefined, nowMs: number) {
    this.ids = stored && new Set(stored);
    this.#quorumAtMs = nowMs;
  }

  update(check: HealthCheck, passes: Passes, nowMs: number): void {
    if (passes.votes.length >= QUORUM || passes.own !== undefined)
      this.#decide(check, passes, nowMs);
    else if (nowMs - this.#quorumAtMs > UNDECIDED_MS_MAX) this.ids = undefined;
  }

  #decide({ targets, probe }: HealthCheck, { votes, own, failing }: Passes, nowMs: number): void {
    this.#quorumAtMs = nowMs;
    const waitMs = UNDECIDED_MS_MAX + (probe.initialDelaySeconds ?? 0) * 1_000;
    const declared = targets.flatMap((one) => (one.isName ? [] : probeIdOf(one.address, one.port)));
    const [ids, waiting] = [new Set<string>(), new Map<string, number>()];
    for (const id of new Set([...declared, ...votes.flatMap((vote) => [...vote])])) {
      const count = votes.filter((vote) => vote.has(id)).length;
      const sinceMs = failing.has(id) && count === 0 ? nowMs : (this.#waiting.get(id) ?? nowMs);
      const passes = count >= QUORUM || (votes.length < PROBERS && own?.has(id));
      const isUsed = passes || (this.ids?.has(id) ?? true) || nowMs - sinceMs > waitMs;
      if (isUsed && !failing.has(id)) ids.add(id);
      else waiting.set(id, sinceMs);
    }
    this.ids = ids;
    this.#waiting = waiting;
  }
}
