// Selects the endpoints of one request or TCP connection, and records those that it has tried.
import { FAILOVERS_MAX } from "#agent/resilience/retry.ts";
import type { Target } from "./http-upstream.ts";
import type { UpstreamCluster } from "./upstream-cluster.ts";

const NONE: readonly number[] = [];

export class Failover {
  count = 0;
  /** The position of the selected target in its cluster, or -1. */
  position = -1;
  /** Positions that the next selection avoids. */
  tried = NONE;
  /** The hash that selects the endpoint, with consistent hashing. */
  hash: number | undefined;
  /** Set if a retry follows a failed dial. It then prefers an ejected target to a tried one. */
  hasDialFailed = false;
  #isPinned = false;
  /** The position of the last pod that did not get its whole connect timeout. */
  #slow: number | undefined;

  reset(): void {
    this.count = 0;
    this.position = -1;
    this.#isPinned = false;
    this.forgetTried();
  }

  forgetTried(): void {
    this.tried = NONE;
    this.hasDialFailed = false;
    this.#slow = undefined;
  }

  /** Selects a tried target only if no other is left. A pinned target never fails over. */
  select(cluster: UpstreamCluster, pinned: Target | undefined): Target | undefined {
    this.#isPinned = pinned !== undefined;
    this.position = this.#isPinned ? -1 : cluster.pick(this.tried, this.hash);
    if (this.hasDialFailed && !this.#isPinned && this.tried.includes(this.position)) {
      const ejected = cluster.pickEjected(this.tried);
      if (ejected >= 0) this.position = ejected;
    }
    return pinned ?? cluster.target(this.position);
  }

  /** Fails over to an untried target, or else to the pod that was only slow, or else to an ejected target. */
  next(cluster: UpstreamCluster): Target | undefined {
    let position = this.#pickUntried(cluster);
    if (position < 0) {
      position =
        this.#slow ?? (this.#isSpent ? -1 : cluster.pickEjected([...this.tried, this.position]));
      this.#slow = undefined;
    }
    if (position < 0) return undefined;
    this.tried = [...this.tried, this.position];
    this.position = position;
    this.count++;
    return cluster.target(position);
  }

  /** Returns true if the owner must fail its slow dial, because another target is untried. */
  abandonSlowDial(cluster: UpstreamCluster): boolean {
    if (this.#pickUntried(cluster) < 0) return false;
    this.#slow = this.position;
    return true;
  }

  get #isSpent(): boolean {
    return this.#isPinned || this.count >= FAILOVERS_MAX;
  }

  #pickUntried(cluster: UpstreamCluster): number {
    if (this.#isSpent) return -1;
    const tried = [...this.tried, this.position];
    const position = cluster.pick(tried, this.hash);
    return tried.includes(position) ? -1 : position;
  }
}
