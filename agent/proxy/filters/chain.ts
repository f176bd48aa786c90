// The filter chain: the fixed order in which the agent processes every request.
//
//   inbound or gateway      authenticate -> ext_authz -> authorize -> limit
//   outbound or gateway     -> fault -> route -> balance
import type { Stream } from "../../base/net/net.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { HttpRoute } from "../../policy/routing.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import type { Pause } from "../http/paused-request.ts";
import type { ForwardPlan, LocalReply } from "../http/request/traffic-plan.ts";

/**
 * A step returns undefined to continue, a LocalReply to reject, or a Pause to wait. `pause` is the
 * wait that the request has just finished, if any.
 */
export interface AdmissionSteps {
  /** Identifies the caller and its end user. */
  authenticate(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined;
  /** Consults the ext_authz providers that CUSTOM policies name. */
  checkExtAuthz(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined;
  /**
   * Returns the request with the providers' mutations applied, as later steps and the app see it.
   */
  withMutations(request: RequestView, pause: Pause): RequestView;
  /** Evaluates the mesh's own authorization policies. */
  authorize(request: RequestView): LocalReply | undefined;
  /** Logs matches of AUDIT and dry-run policies. Never denies. */
  audit(request: RequestView, pause: Pause | undefined): void;
  auditTunnel(request: RequestView): void;
  /** Applies rate limits, then the caller's share of the concurrency limit. */
  limit(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined;
}

export const admit = (
  steps: AdmissionSteps,
  request: RequestView,
  pause: Pause | undefined,
): LocalReply | Pause | undefined => {
  const stopped = steps.authenticate(request, pause) ?? steps.checkExtAuthz(request, pause);
  if (stopped !== undefined) return stopped;
  const seen = pause === undefined ? request : steps.withMutations(request, pause);
  steps.audit(seen, pause);
  return steps.authorize(seen) ?? steps.limit(seen, pause);
};

/**
 * Checks a tunnel's original request again after a policy change. Limits are skipped, because they
 * have already counted it.
 */
export function reauthorize(steps: AdmissionSteps, request: RequestView): boolean {
  steps.auditTunnel(request);
  return (
    steps.authenticate(request, undefined) === undefined && steps.authorize(request) === undefined
  );
}

export interface RoutingSteps {
  /**
   * Returns the matching route, or a plan if no route is needed. Returns a Pause while the end user
   * is being verified.
   */
  find(head: RequestHead, pause: Pause | undefined): HttpRoute | ForwardPlan | LocalReply | Pause;
  /** Applies fault injection. Returns a Pause if the abort is delayed. */
  fault(httpRoute: HttpRoute): LocalReply | Pause | undefined;
  /**
   * Picks the route's destination, or returns the route's own reply. Returns a Pause if that reply
   * is delayed.
   */
  balance(httpRoute: HttpRoute, head: RequestHead, from: Stream): ForwardPlan | LocalReply | Pause;
}

export function route(
  steps: RoutingSteps,
  head: RequestHead,
  pause: Pause | undefined,
  from: Stream,
): ForwardPlan | LocalReply | Pause {
  const found = steps.find(head, pause);
  if (!("action" in found)) return found;
  return steps.fault(found) ?? steps.balance(found, head, from);
}
