// Measures a request for a Rollout's analysis: its latency to the response head, and whether it
// failed.
import { classifyCall } from "#agent/contracts/health/call-outcome.ts";
import type { RequestWatcher, WatchedRequest } from "#agent/proxy/http/request-watcher.ts";
import type { VersionCount } from "#agent/resilience/rollout-guard.ts";

export class CountedRequest implements RequestWatcher {
  readonly #count: VersionCount;
  #state: "idle" | "sent" | "responded" | "abandoned" = "idle";
  #sentMs = 0;

  constructor(count: VersionCount) {
    this.#count = count;
  }

  onUpstreamStart({ startMs }: WatchedRequest): void {
    this.#state = "sent";
    this.#sentMs = startMs;
    this.#count.sent();
  }

  onResponse(nowMs: number): void {
    if (this.#state !== "sent") return;
    this.#state = "responded";
    this.#count.responded(nowMs - this.#sentMs);
  }

  /** A frozen app ignores its client's FIN, so the request may never end. */
  onAbandoned(nowMs: number): void {
    if (this.#state !== "sent") return;
    this.onResponse(nowMs);
    this.#state = "abandoned";
    this.#count.ended("unanswered");
  }

  /** A failed attempt counts even if a retry succeeded. */
  onEnd({ status, flags, grpc, attempts }: WatchedRequest, _isWhole: boolean, nowMs: number): void {
    if (this.#state === "idle") return;
    this.onResponse(nowMs);
    const outcome = attempts.wasRetried ? "failed" : classifyCall(status, flags, grpc.status);
    // A client that has only half-closed still gets the response, so its failure counts too.
    if (this.#state !== "abandoned" || outcome === "failed") this.#count.ended(outcome);
    this.#state = "idle";
  }
}
