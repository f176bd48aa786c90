// `x-ironmesh-scheme: https` tells the next agent, or an app of HTTP/2, in which scheme the client asked (decision 20). Others never see it.
import { SCHEME_NAME } from "../../../protocol/http2/to-http1.ts";
import type { Target } from "../../upstream/http-upstream.ts";
import type { ForwardPlan } from "./traffic-plan.ts";

export { SCHEME_NAME };

/** The next hop is an agent, or is asked in HTTP/2, which has a place for a scheme. */
export function takesScheme({ pinned, cluster }: Pick<ForwardPlan, "pinned" | "cluster">): boolean {
  if (pinned !== undefined) return acceptsScheme(pinned);
  const targets = cluster?.view.targets ?? [];
  for (let i = 0; i < targets.length; i++) if (acceptsScheme(targets[i] as Target)) return true;
  return false;
}

const acceptsScheme = ({ dialHttp: to }: Target): boolean =>
  to.is !== "plain" || to.wireProtocol !== undefined;
