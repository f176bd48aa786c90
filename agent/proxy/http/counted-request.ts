// Measures a request for a Rollout's analysis: its latency to the response head, and whether it
// failed. Part of an Exchange, and reused with it.

import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { VersionCount } from "#agent/resilience/rollout-guard.ts";
import type { GrpcCall } from "./request/grpc-call.ts";

/** Statuses that count as the server's fault, as in Envoy: UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS. */
const GRPC_FAULTS = ["2", "4", "12", "13", "14", "15"];
const GRPC_CANCELLED = "1";

/** The fields that determine a request's outcome. */
interface Ended {
  readonly status: number;
  readonly flags: string;
  readonly details: string;
  readonly grpc: Pick<GrpcCall, "status" | "isFailed">;
  readonly attempts: { readonly wasRetried: boolean };
}

export class CountedRequest {
  #count: VersionCount | undefined;
  #sentMs = 0;
  #hasResponse = false;

  sent(count: VersionCount, nowMs: number): void {
    this.#count = count;
    this.#sentMs = nowMs;
    this.#hasResponse = false;
    count.sent();
  }

  /** Called when the response head is sent to the client. */
  onResponse(nowMs: number): void {
    if (this.#hasResponse) return;
    this.#hasResponse = true;
    this.#count?.responded(nowMs - this.#sentMs);
  }

  ended(request: Ended, nowMs: number): void {
    this.onResponse(nowMs);
    this.#count?.ended(outcomeOf(request));
    this.#count = undefined;
  }
}

/**
 * A client that left without a response counts like a 4xx (nginx's 499): it is no failure, and
 * verifies nothing. A failed attempt counts even if a retry succeeded.
 */
function outcomeOf({
  status,
  details,
  flags,
  grpc,
  attempts,
}: Ended): "good" | "refused" | "failed" {
  if (flags === FAILURES.downstream_gone.flag && status < 400)
    return status === 0 ? "refused" : "good";
  const isCut = details === FAILURES.upstream_cut.details;
  if (status >= 500 || isCut || attempts.wasRetried || GRPC_FAULTS.includes(grpc.status))
    return "failed";
  const isRefused = status >= 400 || (grpc.isFailed && grpc.status !== GRPC_CANCELLED);
  return isRefused ? "refused" : "good";
}
