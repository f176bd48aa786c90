// Selects the endpoints of one request or TCP connection, and decides what follows a failed dial.
// No app has received anything then, so these rules need no retry policy (ADR 99).
import { UNPROCESSED } from "#agent/base/net/net.ts";
import { type Endpoint, isIstioPeer, isWaypoint } from "#agent/policy/clusters.ts";
import { FAILOVERS_MAX, isDenial, isRejectedByAgent } from "#agent/resilience/retry.ts";
import type { Target } from "./http-upstream.ts";
import type { UpstreamCluster } from "./upstream-cluster.ts";

export const REDIAL_PAUSE_MS = 200;
/** How long the agent and Istio's proxies may take to learn of the same change in a cluster. */
const PROPAGATION_MS = 2_000;
/** How long a waypoint counts as new for a service. */
const NEW_WAYPOINT_MS = 10_000;
const NONE: readonly number[] = [];

export class Failover {
  count = 0;
  /** The position of the selected target in its cluster, or -1. */
  position = -1;
  /** Positions that the next selection avoids. */
  tried = NONE;
  /** The hash that selects the endpoint, with consistent hashing. */
  hash: number | undefined;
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
    this.#slow = undefined;
  }

  /** Selects a tried target only if no other is left. A pinned target never fails over. */
  select(cluster: UpstreamCluster, pinned: Target | undefined): Target | undefined {
    this.#isPinned = pinned !== undefined;
    this.position = this.#isPinned ? -1 : cluster.pick(this.tried, this.hash);
    return pinned ?? cluster.target(this.position);
  }

  /** Fails over to an untried target, or else to the pod that was only slow. */
  next(cluster: UpstreamCluster): Target | undefined {
    let position = this.#pickUntried(cluster);
    if (position < 0) {
      position = this.#slow ?? -1;
      this.#slow = undefined;
    }
    if (position < 0) return undefined;
    this.tried = [...this.tried, this.position];
    this.position = position;
    this.count++;
    return cluster.target(position);
  }

  /**
   * Returns the target to dial now, or "later" for a new selection after REDIAL_PAUSE_MS.
   * `elapsedMs` is the age of the request or connection.
   */
  afterFailedDial(
    cluster: UpstreamCluster,
    { endpoint, dialOpaque }: Target,
    code: string,
    elapsedMs: number,
  ): Target | "later" | undefined {
    // A pod may be gone before its endpoint is, and its address may have another identity by then.
    const isUnavailable = isIstioPeer(endpoint)
      ? !isDenial(code)
      : code === UNPROCESSED || code === "host_down" || isRejectedByAgent(dialOpaque, code);
    const next = isUnavailable ? this.next(cluster) : undefined;
    if (next !== undefined || !isUnexpectedDial(endpoint, code)) return next;
    const limitMs = Math.min(PROPAGATION_MS, cluster.view.limits.connectTimeoutMs);
    if (elapsedMs + REDIAL_PAUSE_MS > limitMs) return undefined;
    this.forgetTried();
    return "later";
  }

  /**
   * The time after which a dial is slow, because no gossip reports a pod that has vanished. It
   * doubles, because all handshakes are slow on an overloaded host.
   */
  slowDialMs({ view }: UpstreamCluster, { endpoint }: Target): number | undefined {
    const hasLimit = isIstioPeer(endpoint) && view.limits.isConnectTimeoutSet !== true;
    return hasLimit ? 1_000 << this.count : undefined;
  }

  /** Returns true if the owner must fail its slow dial, because another target is untried. */
  abandonSlowDial(cluster: UpstreamCluster): boolean {
    if (this.#pickUntried(cluster) < 0) return false;
    this.#slow = this.position;
    return true;
  }

  #pickUntried(cluster: UpstreamCluster): number {
    if (this.#isPinned || this.count >= FAILOVERS_MAX) return -1;
    const tried = [...this.tried, this.position];
    const position = cluster.pick(tried, this.hash);
    return tried.includes(position) ? -1 : position;
  }
}

/**
 * The time after which an open tunnel without any byte must be replaced, or undefined. A waypoint
 * accepts a tunnel to a service that it has just lost or does not know yet, and waits for the
 * client's first byte. A client that waits for its server would hang.
 */
export function silentTunnelMs(
  { waypointSinceMs }: UpstreamCluster,
  target: Target,
  nowMs: number,
): number | undefined {
  if (!isWaypoint(target.endpoint)) return undefined;
  if (target.current === undefined) return 0;
  const ageMs = nowMs - waypointSinceMs;
  return ageMs < NEW_WAYPOINT_MS ? Math.max(PROPAGATION_MS, ageMs) : undefined;
}

/** True if Istio's proxy may have refused only because its configuration is newer or older than ours. */
function isUnexpectedDial(endpoint: Endpoint, code: string): boolean {
  // A waypoint does not know the service or port. From ztunnel it means that the app is down.
  if (code === "tunnel_unavailable") return isWaypoint(endpoint);
  // The pod is entering or leaving ambient mode.
  if (code === "ECONNREFUSED") return endpoint.mesh?.tunnelTo !== undefined;
  // The port does not expect mTLS.
  return isIstioPeer(endpoint) && (code === "ECONNRESET" || code === "tls_error");
}
