// Measures a request for a Rollout's analysis: its latency to the response head, and whether it
// failed. Part of an Exchange, and reused with it.

import { classifyCall } from "#agent/base/statistics/call-outcome.ts";
import type { VersionCount } from "#agent/resilience/rollout-guard.ts";
import type { GrpcCall } from "./request/grpc-call.ts";

/** The fields that determine a request's outcome. */
interface Ended {
  readonly status: number;
  readonly flags: string;
  readonly grpc: Pick<GrpcCall, "status">;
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

  /** A failed attempt counts even if a retry succeeded. */
  ended({ status, flags, grpc, attempts }: Ended, nowMs: number): void {
    this.onResponse(nowMs);
    this.#count?.ended(attempts.wasRetried ? "failed" : classifyCall(status, flags, grpc.status));
    this.#count = undefined;
  }
}
