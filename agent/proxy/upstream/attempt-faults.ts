// Describes failed attempts for nextAttempt(). HTTP and TCP share the faults of a dial.

import {
  hasMark,
  LOCAL_DIAL_ERRORS,
  type Stream,
  UNPROCESSED,
  UNREACHABLE,
} from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { UNPROCESSED_FIELD } from "#agent/contracts/mesh/partner.ts";
import { isIstioPeer } from "#agent/policy/clusters.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import type { AttemptFault } from "#agent/resilience/next-attempt.ts";
import { verdictOfDial } from "#agent/resilience/outlier.ts";
import { type FailedResponse, isRejectedByAgent } from "#agent/resilience/retry.ts";
import type { HttpUpstream, Target } from "./http-upstream.ts";
import { isReplyOfUpdate, istioDialFault, pauseAfterClose } from "./istio-faults.ts";

/** A handshake that is reset after this time has met an overloaded agent. */
const OVERLOADED_DIAL_MS = 1_500;

/** The code of a dial that is abandoned, because another address has responded (address-race.ts). */
export const LOST_RACE = "slow_address";

export const FAULTS = {
  /** The destination's agent reports that it could not reach its app. */
  unprocessed: { reachedApp: "no", unusable: "endpoint", verdict: "no_response" },
  /** The upstream did not process the request (RFC 9113 8.7). */
  refused: { cause: "refused", reachedApp: "no", unusable: "connection", verdict: "no_response" },
  /** The endpoint's host has stopped responding, before or after the request was sent. */
  silentDial: { reachedApp: "no", unusable: "endpoint" },
  silentHost: { reachedApp: "maybe", unusable: "endpoint" },
  perTryTimeout: { cause: "per_try_timeout", reachedApp: "maybe" },
} as const satisfies Record<string, AttemptFault>;

/** `code` is an errno name, a MeshRefusal, a tunnel's error, UNPROCESSED, LOST_RACE or "host_down". */
export function dialFault(
  { endpoint, dialOpaque }: Target,
  code: string,
  dialMs: number,
): AttemptFault {
  if (code === LOST_RACE) {
    // The addresses of a logical endpoint share its counters, and one of them works.
    const verdict = endpoint.lookup?.takes === "first" ? undefined : "unreachable";
    return { ...FAULTS.silentDial, verdict };
  }
  const isRejected = isRejectedByAgent(dialOpaque, code);
  // A host without its agent fails its whole share of the calls, which may exceed the retry budget.
  const isAgentDown = code === "host_down" || (dialOpaque.is === "mesh" && code === "ECONNREFUSED");
  // The peer may await its probe's first result, or know of a failover before this agent does.
  const isUnready = code === UNPROCESSED && endpoint.closeAfterDownMs !== undefined;
  const fault: AttemptFault = {
    cause: "connect_failure",
    reachedApp: "no",
    unusable: isRejected || isAgentDown || code === UNPROCESSED ? "endpoint" : undefined,
    transient: isOutage(dialOpaque, code, dialMs) ? "outage" : isUnready ? "update" : undefined,
    verdict: verdictOfDial(code),
    dialMs,
  };
  if (isIstioPeer(endpoint)) return istioDialFault(fault, endpoint, code);
  return isRejected && code === "ECONNRESET"
    ? { ...fault, transient: fault.transient ?? "reset" }
    : fault;
}

const isOutage = (dial: Target["dialOpaque"], code: string, dialMs: number): boolean =>
  UNREACHABLE.includes(code) ||
  code === "host_down" ||
  // Without the mesh, the client's own connection would need no second socket.
  (dial.is === "mesh" && LOCAL_DIAL_ERRORS.includes(code)) ||
  (isRejectedByAgent(dial, code) && dialMs >= OVERLOADED_DIAL_MS);

/** For a connection that closed before a complete response head. It may pause the dials to its target. */
export function resetFault(upstream: HttpUpstream, nowMs: number): AttemptFault {
  const fault = { cause: "reset", reachedApp: "maybe", verdict: "no_response" } as const;
  if (upstream.hasResponse) return fault;
  // A server may close a pooled connection while a request is in transit (RFC 9112 9.3.1).
  if (upstream.wasInUse) return { ...fault, unusable: "connection" };
  return pauseAfterClose(upstream.target, nowMs) ? { ...fault, transient: "update" } : fault;
}

export const responseFault = (
  { endpoint }: Target,
  stream: Stream | undefined,
  head: ResponseHead,
  response: Omit<FailedResponse, "appFailure">,
): AttemptFault => ({
  cause: { ...response, appFailure: readAppFailure(stream) },
  reachedApp: "maybe",
  transient: !response.isLimited && isReplyOfUpdate(endpoint, head) ? "update" : undefined,
});

/** A partner's agent reports in a header what a member reports with MARK.unprocessed. */
export const isUnprocessedByPartner = ({ endpoint: { mesh } }: Target, head: ResponseHead) =>
  mesh?.partner !== undefined && head.joined(UNPROCESSED_FIELD) === mesh.serverName;

/** Why the destination's agent has responded instead of its app, if it has reported that. */
function readAppFailure(stream: Stream | undefined): FailedResponse["appFailure"] {
  if (hasMark(stream, MARK.appReset)) return "reset";
  return hasMark(stream, MARK.unprocessed) ? "refused" : undefined;
}
