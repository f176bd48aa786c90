// The order in which the agent decides every request. It cannot be configured.
//
//   an app's or a gateway's        authenticate -> ask outside -> authorize -> limit
//   a caller's or a gateway's      -> fault -> route -> balance
import type { Stream } from "../../base/net/net.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { HttpRoute } from "../../policy/routing.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import type { Held } from "../http/paused-request.ts";
import type { ForwardPlan, LocalAnswer } from "../http/request/traffic-plan.ts";

/** Each answers undefined where the request may go on. `held`: what it waited for, if it did. */
export interface AdmissionSteps {
  /** Identifies the caller and its end user. */
  authenticate(request: RequestView, held: Held | undefined): LocalAnswer | Held | undefined;
  /** Whether the authorities let it pass that outside policies name. */
  askOutside(request: RequestView, held: Held | undefined): LocalAnswer | Held | undefined;
  /** The request with the changes of those authorities: the steps behind them and the app see it so. */
  changed(request: RequestView, held: Held): RequestView;
  /** Asks the mesh's own policies. */
  authorize(request: RequestView): LocalAnswer | undefined;
  /** Tells what the policies say that decide nothing. */
  watch(request: RequestView, held: Held | undefined): void;
  watchTunnel(request: RequestView): void;
  /** Asks rate limits, then the caller's share of the app's capacity. */
  limit(request: RequestView, held: Held | undefined): LocalAnswer | Held | undefined;
}

export const admit = (
  steps: AdmissionSteps,
  request: RequestView,
  held: Held | undefined,
): LocalAnswer | Held | undefined => {
  const stopped = steps.authenticate(request, held) ?? steps.askOutside(request, held);
  if (stopped !== undefined) return stopped;
  const seen = held === undefined ? request : steps.changed(request, held);
  steps.watch(seen, held);
  return steps.authorize(seen) ?? steps.limit(seen, held);
};

/** A request that passed became a tunnel, and policies changed: would it still pass? Limits count it once. */
export function mayStay(steps: AdmissionSteps, request: RequestView): boolean {
  steps.watchTunnel(request);
  return (
    steps.authenticate(request, undefined) === undefined && steps.authorize(request) === undefined
  );
}

export interface RoutingSteps {
  /** The route that takes it, which its fault belongs to; or where it goes without one. Held: its end user is not known yet. */
  find(head: RequestHead, held: Held | undefined): HttpRoute | ForwardPlan | LocalAnswer | Held;
  /** Held: it is delayed before. */
  fault(route: HttpRoute): LocalAnswer | Held | undefined;
  /** Whom it goes to by that route, or what the route itself answers. Held: that is delayed. */
  balance(route: HttpRoute, head: RequestHead, from: Stream): ForwardPlan | LocalAnswer | Held;
}

export function lead(
  steps: RoutingSteps,
  head: RequestHead,
  held: Held | undefined,
  from: Stream,
): ForwardPlan | LocalAnswer | Held {
  const found = steps.find(head, held);
  if (!("action" in found)) return found;
  return steps.fault(found) ?? steps.balance(found, head, from);
}
