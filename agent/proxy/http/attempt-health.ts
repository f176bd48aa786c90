// Reports the responses and timeouts of one request's attempts to outlier detection. As in Envoy,
// the gRPC status of a trailers-only response counts like its HTTP equivalent. Failures that the
// client can cause count only with evidence against the endpoint (recent-successes.ts).
import { GRPC_STATUSES } from "../../base/net/grpc-status.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import { type Verdict, verdictOf } from "../../resilience/outlier.ts";
import type { Target } from "../upstream/http-upstream.ts";
import type { GrpcCall } from "./request/grpc-call.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";

const HTTP_STATUSES = [...GRPC_STATUSES.values()].map(({ http }) => http);
const DEADLINE_EXCEEDED = "4";
const UNIMPLEMENTED = "12";

interface Request {
  readonly plan: ForwardPlan | undefined;
  readonly grpc: GrpcCall;
}

export class AttemptHealth {
  readonly #request: Request;
  readonly #clock: { readonly recentMs: number };
  /** The gRPC method, or the route of another request. Undefined if no failure of this request needs evidence. */
  #method: string | undefined;
  #startMs = 0;

  constructor(request: Request, clock: { readonly recentMs: number }) {
    this.#request = request;
    this.#clock = clock;
  }

  begin(plan: ForwardPlan, head: RequestHead): void {
    this.#method = undefined;
    if (plan.cluster?.view.outlier === undefined) return;
    if (this.#request.grpc.isGrpc) this.#method = head.path;
    else if (hasClientTimeout(plan)) this.#method = plan.name;
  }

  startAttempt(): void {
    if (this.#method !== undefined) this.#startMs = this.#clock.recentMs;
  }

  reportStatus(target: Target, status: number): void {
    const { plan, grpc } = this.#request;
    const cluster = plan?.cluster;
    if (cluster === undefined) return;
    const equivalent = grpc.status === "" ? status : (HTTP_STATUSES[Number(grpc.status)] ?? status);
    const verdict = verdictOf(equivalent, cluster.view.outlier?.errorCodes);
    if (this.#method === undefined) cluster.report(target, verdict);
    else if (verdict === "success") {
      const nowMs = this.#clock.recentMs;
      cluster.successes.record(this.#method, target.endpoint.id, nowMs - this.#startMs, nowMs);
      cluster.report(target, verdict);
    } else if (grpc.status === DEADLINE_EXCEEDED || grpc.status === UNIMPLEMENTED)
      this.#reportWithEvidence(target, verdict, grpc.timeoutMs);
    else cluster.report(target, verdict);
  }

  reportTimeout(target: Target, by: "route" | "client"): void {
    const { plan } = this.#request;
    if (plan === undefined) return;
    if (by === "route" && !hasClientTimeout(plan)) plan.cluster?.report(target, "no_answer");
    else this.#reportWithEvidence(target, "no_answer", this.#clock.recentMs - this.#startMs);
  }

  #reportWithEvidence(target: Target, verdict: Verdict, allowedMs: number): void {
    const cluster = this.#request.plan?.cluster;
    if (cluster === undefined || this.#method === undefined) return;
    if (cluster.successes.blames(this.#method, target.endpoint.id, allowedMs, this.#startMs))
      cluster.report(target, verdict);
  }
}

/** True if the route has a timeout, and is not in the service's namespace. Its name begins with `NAMESPACE/`. */
function hasClientTimeout({ name, cluster, timeoutMs, retry }: ForwardPlan): boolean {
  const namespace = cluster?.view.service?.namespace;
  if (namespace === undefined || (timeoutMs ?? retry?.perTryTimeoutMs) === undefined) return false;
  return !(name.startsWith(namespace) && name[namespace.length] === "/");
}
