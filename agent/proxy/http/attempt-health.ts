// Reports the responses and timeouts of one request's attempts to outlier detection. As in Envoy,
// the gRPC status of a trailers-only response counts like its HTTP equivalent. Failures that the
// client can cause count only with evidence against the endpoint (recent-successes.ts).

import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";
import { hasMark, type Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { AttemptFault } from "#agent/resilience/next-attempt.ts";
import { type Verdict, verdictOf } from "#agent/resilience/outlier.ts";
import type { AttemptedRequest } from "./attempted-request.ts";
import type { ForwardPlan } from "./request/traffic-plan.ts";

const HTTP_STATUSES = [...GRPC_STATUSES.values()].map(({ http }) => http);
const BAD_REQUEST = 400;
const DEADLINE_EXCEEDED = "4";
const UNIMPLEMENTED = "12";
/** A route's timeout does not count if the client took more of it to send the request. */
const SENDING_SHARE_MAX = 0.1;

interface Attempt {
  readonly target: Target | undefined;
  /** Undefined between two attempts. */
  readonly stream: Stream | undefined;
}

export class AttemptHealth {
  readonly #request: AttemptedRequest;
  readonly #attempt: Attempt;
  readonly #clock: { nowMs(): number };
  /** The gRPC method, or the route of another request. Undefined if no failure of this request needs evidence. */
  #method: string | undefined;
  /** False if the cluster has no outlier detection. Such requests do not pay for the clock. */
  #isTimed = false;
  #startMs = 0;
  /** When the attempt began or got more of the request. Until then the endpoint waited for the client. */
  #sentMs = 0;

  constructor(request: AttemptedRequest, attempt: Attempt, clock: { nowMs(): number }) {
    this.#request = request;
    this.#attempt = attempt;
    this.#clock = clock;
  }

  begin(plan: ForwardPlan, head: RequestHead): void {
    this.#method = undefined;
    this.#isTimed = plan.cluster?.view.outlier !== undefined;
    if (!this.#isTimed) return;
    if (this.#request.grpc.isGrpc) this.#method = head.path;
    else if (hasClientTimeout(plan)) this.#method = plan.name;
  }

  startAttempt(): void {
    if (this.#isTimed) this.#startMs = this.#clock.nowMs();
    this.#sentMs = this.#startMs;
  }

  onRequestBytes(): void {
    if (this.#isTimed) this.#sentMs = this.#clock.nowMs();
  }

  reportFault({ cause, verdict }: AttemptFault): void {
    if (typeof cause === "object") this.reportStatus(cause.status);
    else if (cause === "per_try_timeout") this.reportTimeout("route");
    else if (verdict !== undefined) this.reportLoss(verdict);
  }

  /** For a missing or malformed response. */
  reportLoss(verdict: Verdict = "no_response"): void {
    const { target } = this.#attempt;
    if (target !== undefined) this.#request.plan?.cluster?.report(target, verdict);
  }

  reportStatus(received: number): void {
    const { target, stream } = this.#attempt;
    const { plan, grpc } = this.#request;
    const status = grpc.isFailed && hasMark(stream, MARK.clientError) ? BAD_REQUEST : received;
    const cluster = plan?.cluster;
    if (cluster === undefined || target === undefined) return;
    // gRPC servers reject malformed headers with 4xx and INTERNAL.
    const hasOwnStatus = grpc.status === "" || (status >= 400 && status < 500);
    const equivalent = hasOwnStatus ? status : (HTTP_STATUSES[Number(grpc.status)] ?? status);
    const verdict = verdictOf(equivalent, cluster.view.outlier?.errorCodes);
    if (this.#method === undefined) cluster.report(target, verdict);
    else if (verdict === "success") {
      const nowMs = this.#clock.nowMs();
      // A rejection does not show that the method exists, or how long it takes.
      if (equivalent < 400)
        cluster.successes.record(this.#method, target.endpoint.id, nowMs - this.#startMs, nowMs);
      cluster.report(target, verdict);
    } else if (grpc.status === DEADLINE_EXCEEDED || grpc.status === UNIMPLEMENTED)
      this.#reportWithEvidence(target, verdict, grpc.timeoutMs - (this.#sentMs - this.#startMs));
    else cluster.report(target, verdict);
  }

  /** A timeout does not count after the response head, nor while the client is still sending. */
  reportTimeout(by: "route" | "client"): void {
    const { plan, state, connection } = this.#request;
    const { target, stream } = this.#attempt;
    if (plan === undefined || target === undefined || !this.#isTimed) return;
    if (stream === undefined || state !== "trying" || !connection.isRequestDone) return;
    const nowMs = this.#clock.nowMs();
    if (by === "client" || hasClientTimeout(plan))
      this.#reportWithEvidence(target, "no_response", nowMs - this.#sentMs);
    else if (this.#sentMs - this.#startMs <= SENDING_SHARE_MAX * (nowMs - this.#startMs))
      plan.cluster?.report(target, "no_response");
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
