// Selects the endpoints of one request or TCP connection, and records those that it has tried.
import { FAILOVERS_MAX } from "#agent/resilience/retry.ts";
import { AddressRace, type RaceDeps } from "./address-race.ts";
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
  #race: AddressRace | undefined;
  /** The position that has won a race, until next() takes it. */
  #winner: number | undefined;

  reset(): void {
    this.count = 0;
    this.position = -1;
    this.#isPinned = false;
    this.#winner = undefined;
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

  /** Fails over to a race's winner, an untried target, the pod that was only slow, or an ejected target. */
  next(cluster: UpstreamCluster): Target | undefined {
    let position = this.#winner ?? this.#pickUntried(cluster);
    this.#winner = undefined;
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

  /**
   * Call it with each dial, and endRace() when that ends. After `onLost`, next() returns the
   * winner.
   */
  startRace(
    cluster: UpstreamCluster,
    dialled: Target,
    deps: Omit<RaceDeps, "next" | "onLost">,
    onLost: () => void,
  ): void {
    this.endRace();
    if (!cluster.hasAddressList || this.#isSpent) return;
    const probed = [dialled];
    // A new DNS result can change the positions during the race.
    const positionOf = ({ endpoint }: Target): number =>
      cluster.view.targets.findIndex((one) => one.endpoint.id === endpoint.id);
    this.#race = new AddressRace(dialled, {
      ...deps,
      next: () => {
        const avoided = probed.map(positionOf);
        const position = cluster.pick(avoided, this.hash);
        const target = avoided.includes(position) ? undefined : cluster.target(position);
        return target && probed.push(target) <= FAILOVERS_MAX + 1 ? target : undefined;
      },
      onLost: (winner) => {
        if (positionOf(winner) < 0) return;
        cluster.reportRace(winner, probed.slice(0, probed.indexOf(winner)));
        this.#winner = positionOf(winner);
        onLost();
      },
    });
  }

  endRace(): void {
    this.#race?.cancel();
    this.#race = undefined;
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
