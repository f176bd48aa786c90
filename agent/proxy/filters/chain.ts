// The order in which the agent decides every request. It cannot be configured.
//
//   an app's or a gateway's        authenticate -> ask outside -> authorize -> limit
//   a caller's or a gateway's      -> fault -> route -> balance
import type { Stream } from "../../base/net/net.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { HttpRoute } from "../../policy/routing.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import type { Pause } from "../http/paused-request.ts";
import type { ForwardPlan, LocalReply } from "../http/request/traffic-plan.ts";

/** Each answers undefined where the request may go on. `held`: what it waited for, if it did. */
export interface AdmissionSteps {
  /** Identifies the caller and its end user. */
  authenticate(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined;
  /** Whether the authorities let it pass that outside policies name. */
  checkExtAuthz(request: RequestView, pause: Pause | undefined): LocalReply | Pause | undefined;
  /** The request with the changes of those authorities: the steps behind them and the app see it so. */
  withMutations(request: RequestView, pause: Pause): RequestView;
  /** Asks the mesh's own policies. */
  authorize(request: RequestView): LocalReply | undefined;
  /** Tells what the policies say that decide nothing. */
  audit(request: RequestView, pause: Pause | undefined): void;
  auditTunnel(request: RequestView): void;
  /** Asks rate limits, then the caller's share of the app's capacity. */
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

/** A request that passed became a tunnel, and policies changed: would it still pass? Limits count it once. */
export function reauthorize(steps: AdmissionSteps, request: RequestView): boolean {
  steps.auditTunnel(request);
  return (
    steps.authenticate(request, undefined) === undefined && steps.authorize(request) === undefined
  );
}

export interface RoutingSteps {
  /** The route that takes it, which its fault belongs to; or where it goes without one. Held: its end user is not known yet. */
  find(head: RequestHead, pause: Pause | undefined): HttpRoute | ForwardPlan | LocalReply | Pause;
  /** Held: it is delayed before. */
  fault(httpRoute: HttpRoute): LocalReply | Pause | undefined;
  /** Whom it goes to by that route, or what the route itself answers. Held: that is delayed. */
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
