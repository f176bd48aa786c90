// How pods, ztunnel and waypoints fail. No gossip reports a pod that has vanished, and Istio's proxies
// learn of a change in their cluster earlier or later than the agent.
import { type Endpoint, isIstioPeer, isWaypoint } from "#agent/policy/clusters.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import { type AttemptFault, UPDATE_MS_MAX } from "#agent/resilience/next-attempt.ts";
import type { Target } from "./http-upstream.ts";
import type { UpstreamCluster } from "./upstream-cluster.ts";

/** How long a waypoint counts as new for a service. */
const NEW_WAYPOINT_MS = 10_000;
/** How long a waypoint gets no new tunnel after it has closed one without a response. */
const WAYPOINT_PAUSE_MS = 1_000;
/** Envoy adds it to the responses of an upstream, unless its configuration removes it. */
const SERVICE_TIME_FIELD = "x-envoy-upstream-service-time";

export const isDenial = (code: string | undefined): boolean => code === "tunnel_denied";

/** Adapts the fault of a dial to one of Istio's proxies. */
export function istioDialFault(
  fault: AttemptFault,
  endpoint: Endpoint,
  code: string,
): AttemptFault {
  // A denial concerns one client, so outlier detection must not eject the endpoint for all.
  if (isDenial(code)) return { ...fault, verdict: undefined };
  const transient = fault.transient ?? (mayBeUpdate(endpoint, code) ? "update" : undefined);
  // A pod may be gone before its endpoint is, and its address may have another identity by then.
  return { ...fault, unusable: "endpoint", transient };
}

function mayBeUpdate(endpoint: Endpoint, code: string): boolean {
  // A waypoint does not know the service or port. From ztunnel it means that the app is down.
  if (code === "tunnel_unavailable") return isWaypoint(endpoint);
  // The pod is entering or leaving ambient mode.
  if (code === "ECONNREFUSED") return endpoint.mesh?.tunnelTo !== undefined;
  // The port does not expect mTLS.
  return code === "ECONNRESET" || code === "tls_error";
}

/** A waypoint that has just lost the service responds on its open tunnels with an empty 503. */
export const isReplyOfUpdate = (endpoint: Endpoint, head: ResponseHead): boolean =>
  head.status === 503 &&
  isWaypoint(endpoint) &&
  head.contentLength === 0 &&
  head.find(SERVICE_TIME_FIELD) < 0;

/**
 * Call it when a new connection closes without a response. A waypoint accepts a tunnel to a service
 * that it does not know, and then closes it. Returns true if it has paused the target for that reason.
 */
export function pauseAfterClose(target: Target, nowMs: number): boolean {
  const { endpoint, dialHttp } = target;
  // Over HTTP/2 a client can provoke a stream's reset, and a closed tunnel already fails the dial.
  const isHttp2 = dialHttp.is === "plain" && dialHttp.wireProtocol === "http2";
  if (!isWaypoint(endpoint) || isHttp2) return false;
  target.pausedUntilMs = nowMs + WAYPOINT_PAUSE_MS;
  return true;
}

/** Other requests can prolong the pause, so one that began at `startMs` waits for at most one. */
export const isPaused = ({ pausedUntilMs }: Target, startMs: number, nowMs: number): boolean =>
  pausedUntilMs !== undefined && nowMs < Math.min(pausedUntilMs, startMs + WAYPOINT_PAUSE_MS);

/**
 * The time after which a dial to a pod fails over, or undefined. It doubles with each failover,
 * because all handshakes are slow on an overloaded host.
 */
export function slowDialMs(
  { view }: UpstreamCluster,
  { endpoint }: Target,
  failovers: number,
): number | undefined {
  const hasLimit = isIstioPeer(endpoint) && view.limits.isConnectTimeoutSet !== true;
  return hasLimit ? 1_000 << failovers : undefined;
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
  return ageMs < NEW_WAYPOINT_MS ? Math.max(UPDATE_MS_MAX, ageMs) : undefined;
}
