// Decides the next step after a failed attempt of a request or a TCP connection. Pure.
//
// Work that no app has received is repeated, whatever its method and its retry policy (ADR 99). Only
// TCP, HTTP/2 or the peer's agent can prove that, and never a response. All other work is repeated
// only if it is idempotent, or if the retry policy says so.
import type { ClusterLimits } from "#agent/policy/clusters.ts";
import type { Verdict } from "./outlier.ts";
import {
  type AttemptFailure,
  type FailedResponse,
  type RetryRules,
  retriesFault,
} from "./retry.ts";

/** The facts that a transport reports about a failed attempt. See agent/proxy/upstream/attempt-faults.ts. */
export interface AttemptFault {
  /** The failure as a retry policy matches it. Absent: no policy retries this fault. */
  readonly cause?: AttemptFailure | FailedResponse;
  readonly reachedApp: "no" | "maybe";
  /** The part known to be unusable. Absent: the fault may concern only this attempt. */
  readonly unusable?: "endpoint" | "connection" | undefined;
  /**
   * Why the fault may end by itself. `outage`: the network path is out. `update`: the peer's
   * configuration is newer or older than ours. `reset`: the peer's host has reset a handshake.
   */
  readonly transient?: "outage" | "update" | "reset" | undefined;
  /** For outlier detection. Absent: the fault says nothing about the endpoint's health. */
  readonly verdict?: Verdict | undefined;
  /** How long a failed dial took. */
  readonly dialMs?: number;
}

export interface AttemptHistory {
  /** The age of the request or connection. */
  readonly elapsedMs: number;
  /** The earlier steps of these two kinds. */
  readonly retries: number;
  readonly reconnects: number;
}

export interface AttemptLimits {
  readonly cluster: Pick<ClusterLimits, "connectTimeoutMs" | "isConnectTimeoutSet">;
  readonly retry: RetryRules | undefined;
  /** Which work can be sent again. `none`: its bytes are gone. `any`: an app may receive it twice. */
  readonly repeats: "none" | "unreceived" | "any";
  /** The age up to which the client would outlast an outage without the mesh. 0 for a gateway's client. */
  readonly outageMs: number;
}

export interface Next {
  /**
   * - `failover`: at once, to an endpoint that has not been tried.
   * - `reconnect`: at once, to any endpoint.
   * - `retry`: uses one of the policy's attempts, its budget and its backoff.
   * - `start_over`: all endpoints are eligible again.
   */
  readonly is: "failover" | "reconnect" | "retry" | "start_over";
  /** The least pause before the attempt. */
  readonly afterMs: number;
  /**
   * The fault is an expected race, so outlier detection does not count it. Pooled connections may
   * have it too, so the attempt needs a new one.
   */
  readonly isExcused: boolean;
}

/**
 * An app that shuts down refuses once on each connection, and an overloaded one every time. Work that
 * an app may have received is repeated once (RFC 9112 9.3.1).
 */
const RECONNECTS_MAX = { no: 2, maybe: 1 };
/** How long the agent and its peers may take to learn of the same change. */
export const UPDATE_MS_MAX = 2_000;
export const REDIAL_PAUSE_MS = 200;
/** A peer that has begun to lose a service refuses new connections to it within about this time. */
const UPDATE_RETRY_MS = 500;
const OUTAGE_DIAL_INTERVAL_MS = 1_000;

/**
 * Returns the allowed steps, best first. The caller takes the first for which it has an endpoint or
 * a retry budget. Without one, the fault is final.
 */
export function nextAttempt(
  fault: AttemptFault,
  history: AttemptHistory,
  limits: AttemptLimits,
): readonly Next[] {
  if (limits.repeats === "none") return [];
  return RULES.flatMap((rule) => rule(fault, history, limits) ?? []);
}

type Rule = (
  fault: AttemptFault,
  history: AttemptHistory,
  limits: AttemptLimits,
) => Next | undefined;

const mayRepeat = ({ reachedApp }: AttemptFault, { repeats }: AttemptLimits): boolean =>
  reachedApp === "no" || repeats === "any";

const replaceUnusable: Rule = (fault, { reconnects }, limits) => {
  if (fault.unusable === undefined || !mayRepeat(fault, limits)) return undefined;
  if (fault.unusable === "endpoint") return { is: "failover", afterMs: 0, isExcused: false };
  if (reconnects >= RECONNECTS_MAX[fault.reachedApp]) return undefined;
  return { is: "reconnect", afterMs: 0, isExcused: true };
};

const awaitUpdate: Rule = (fault, { elapsedMs, retries }, limits) => {
  if (fault.transient !== "update" || !mayRepeat(fault, limits)) return undefined;
  if (fault.reachedApp === "maybe") {
    const hasRetry = retries === 0 && (limits.retry?.attempts ?? 0) > 0;
    return hasRetry ? { is: "retry", afterMs: UPDATE_RETRY_MS, isExcused: true } : undefined;
  }
  const limitMs = Math.min(UPDATE_MS_MAX, limits.cluster.connectTimeoutMs);
  if (elapsedMs + REDIAL_PAUSE_MS > limitMs) return undefined;
  return { is: "start_over", afterMs: REDIAL_PAUSE_MS, isExcused: true };
};

const followPolicy: Rule = ({ cause }, { retries }, { retry }) => {
  if (cause === undefined || retry === undefined || retries >= retry.attempts) return undefined;
  return retriesFault(retry, cause) ? { is: "retry", afterMs: 0, isExcused: false } : undefined;
};

/** The client's connect() has succeeded, so it relies on the agent to keep dialling. */
const outlastOutage: Rule = ({ transient, dialMs = 0 }, { elapsedMs }, { cluster, outageMs }) => {
  if (transient !== "outage" || cluster.isConnectTimeoutSet === true || elapsedMs >= outageMs)
    return undefined;
  const afterMs = Math.max(0, OUTAGE_DIAL_INTERVAL_MS - dialMs);
  return { is: "start_over", afterMs, isExcused: false };
};

/**
 * A replaced process that closes its listener resets the handshakes there. So does an agent whose
 * time for a handshake has ended in an outage, although a request may have joined it only just now.
 */
const repeatHandshake: Rule = ({ transient }, { retries, reconnects }) =>
  transient === "reset" && retries + reconnects < RECONNECTS_MAX.no
    ? { is: "reconnect", afterMs: 0, isExcused: true }
    : undefined;

const RULES = [replaceUnusable, awaitUpdate, followPolicy, outlastOutage, repeatHandshake];
