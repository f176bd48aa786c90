// The one definition of how a request ended, and the weight of each outcome for each controller
// (docs/reference/change-checks.md#outcomes-of-calls). Agents classify, and report counts by outcome.
import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";

/** The outcomes that reports count. All other requests have succeeded. */
export const COUNTED_OUTCOMES = [
  "cancelled",
  "redirected",
  "rejected",
  "unauthenticated",
  "denied",
  "limited",
  "failed",
  "unanswered",
] as const;
export type CountedOutcome = (typeof COUNTED_OUTCOMES)[number];
export type Outcome = "succeeded" | CountedOutcome;

/** A policy may intend these outcomes. */
export const DENIALS: readonly CountedOutcome[] = ["unauthenticated", "denied", "limited"];
export const isDenied = (outcome: Outcome): boolean => DENIALS.some((one) => one === outcome);

/** A TLS handshake and a rejected login take at most this many responses of a TCP connection. */
export const INITIAL_RESPONSES_MAX = 6;

/** The response flags of a normal close, and of a close by the downstream. */
export const NORMAL_END_FLAGS = ["-", "DC"];
/** The client's flag for a TCP connection that the destination's agent denied: a remote reset. */
export const DENIED_BY_PEER_FLAG = "UR";
/** The upstream or the route's timeout has broken off a response. */
const TRUNCATION_FLAGS = ["UC", "UPE", "UT"];
const HTTP_BY_GRPC_STATUS = [...GRPC_STATUSES.values()].map(({ http }) => http);

/**
 * Classifies a request. `httpStatus` is 0 if the client got no response. `flags` are Envoy's response
 * flags, or "-". `grpcStatus` is decimal text, and empty or undefined if the response had none.
 */
export function classifyCall(httpStatus: number, flags: string, grpcStatus?: string): Outcome {
  const status = equivalentStatus(httpStatus, flags, grpcStatus);
  if (status === 0) return NORMAL_END_FLAGS.includes(flags) ? "unanswered" : "failed";
  if (status < 200) return "succeeded";
  if (status < 400) return classifyTransfer(status, flags);
  if (status >= 500) return "failed";
  if (status === 401) return "unauthenticated";
  if (status === 403) return "denied";
  return status === 429 ? "limited" : "rejected";
}

/** For a 2xx or 3xx response, which may have ended early. */
function classifyTransfer(status: number, flags: string): Outcome {
  if (flags !== "-" && TRUNCATION_FLAGS.includes(flags)) return "failed";
  if (status >= 300) return status === 304 ? "succeeded" : "redirected";
  return flags === "DC" ? "cancelled" : "succeeded";
}

/** The HTTP status that stands for a call. gRPC responds with 200 even if the call fails. */
export function equivalentStatus(httpStatus: number, flags: string, grpcStatus?: string): number {
  // gRPC servers reject malformed headers with 4xx and INTERNAL.
  if (!grpcStatus || grpcStatus === "0" || httpStatus >= 400) return httpStatus;
  // As in Envoy, the agent's 429 becomes UNAVAILABLE, and its 404 without a route UNIMPLEMENTED.
  if (flags === "RL") return 429;
  return flags === "NR" ? 404 : (HTTP_BY_GRPC_STATUS[Number(grpcStatus)] ?? 500);
}

/**
 * A small rise of `harm` stops a controller. `neutral` calls verify nothing, and clients can cause
 * them, so at most a large rise does.
 */
export type Weight = "success" | "neutral" | "harm";
type Controller = "stage" | "rollout" | "upgrade" | "drain" | "adopt" | "status";

// biome-ignore format: a table
const WEIGHTS: Record<CountedOutcome, Record<Controller, Weight>> = {
  // Every event stream ends so. But a drain reads only the app's agent, which sees a client's timeout so too.
  cancelled:       { stage: "success", rollout: "success", upgrade: "success", drain: "neutral", adopt: "success", status: "success" },
  // A change of the configuration can cause any response.
  redirected:      { stage: "harm", rollout: "success", upgrade: "success", drain: "success", adopt: "success", status: "success" },
  rejected:        { stage: "harm", rollout: "neutral", upgrade: "neutral", drain: "neutral", adopt: "neutral", status: "neutral" },
  // Agents enforce the policies. `adopt` has no baseline, and many apps challenge each new client.
  unauthenticated: { stage: "harm", rollout: "neutral", upgrade: "harm",    drain: "neutral", adopt: "neutral", status: "neutral" },
  denied:          { stage: "harm", rollout: "neutral", upgrade: "harm",    drain: "neutral", adopt: "harm",    status: "neutral" },
  limited:         { stage: "harm", rollout: "neutral", upgrade: "harm",    drain: "neutral", adopt: "neutral", status: "neutral" },
  failed:          { stage: "harm", rollout: "harm",    upgrade: "harm",    drain: "harm",    adopt: "harm",    status: "harm" },
  // A frozen replacement shows a drain nothing else.
  unanswered:      { stage: "harm", rollout: "neutral", upgrade: "neutral", drain: "harm",    adopt: "neutral", status: "neutral" },
};

export const weightOf = (outcome: Outcome, controller: Controller): Weight =>
  outcome === "succeeded" ? "success" : WEIGHTS[outcome][controller];

/** Counts may be fractional. A denied connection counts as `denied`, but not among `requests`. */
export type RequestCounts = { readonly requests: number } & {
  readonly [outcome in CountedOutcome]?: number | undefined;
};

/** Sums the requests of each weight. */
export function weighCalls(counts: RequestCounts, controller: Controller): Record<Weight, number> {
  const sums = { success: 0, neutral: 0, harm: 0 };
  for (const outcome of COUNTED_OUTCOMES)
    sums[weightOf(outcome, controller)] += counts[outcome] ?? 0;
  return { ...sums, success: remainder(counts.requests, sums.neutral + sums.harm) };
}

/** The server's sums have 32 bits, so the difference of two equal ones may not be 0. */
export const remainder = (all: number, part: number): number =>
  all - part > all * 1e-5 ? all - part : 0;
