// Adds the decision id to a denial. The denying host stores the reason under that id.

import { faultOfDenial } from "#agent/contracts/health/call-fault.ts";
import type { Denial } from "#agent/observe/logs/denial-log.ts";
import type { LocalReply } from "./traffic-plan.ts";

export const DECISION_FIELD = "x-ironmesh-decision";

/**
 * Envoy's header. It stops the client's agent from retrying, although the gRPC status is the same
 * as for an unavailable app.
 */
export const LIMITED_FIELD = "x-envoy-ratelimited";
export const NO_RETRY_FIELD = [LIMITED_FIELD, "true"] as const;

export const withDecision = (
  reply: LocalReply,
  decision: string,
  why: Pick<Denial, "cause" | "by">,
): LocalReply => ({
  ...reply,
  decision,
  fault: faultOfDenial(why),
  fields: [...reply.fields, [DECISION_FIELD, decision]],
  body: `${reply.body === "" ? "" : `${reply.body.trimEnd()}; `}why: meshctl explain ${decision}\n`,
});
