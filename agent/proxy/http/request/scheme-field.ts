// The header `x-ironmesh-scheme: https` passes the client's scheme to the next agent or to an
// HTTP/2 app (ADR 20). No other server sees it.
import { isIstioPeer } from "#agent/policy/clusters.ts";
import { SCHEME_NAME } from "#agent/protocol/http2/to-http1.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { ForwardPlan } from "./traffic-plan.ts";

export { SCHEME_NAME };

/** True if the next hop is an agent or uses HTTP/2, which has a `:scheme` field. */
export function takesScheme({ pinned, cluster }: Pick<ForwardPlan, "pinned" | "cluster">): boolean {
  if (pinned !== undefined) return acceptsScheme(pinned);
  const targets = cluster?.view.targets ?? [];
  for (let i = 0; i < targets.length; i++) if (acceptsScheme(targets[i] as Target)) return true;
  return false;
}

const acceptsScheme = ({ dialHttp: to, endpoint }: Target): boolean =>
  to.is === "plain" ? to.wireProtocol !== undefined : !isIstioPeer(endpoint);
