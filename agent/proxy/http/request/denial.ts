// What a client is told of a refusal: the decision's id, under which the host that refused knows why.
import type { LocalReply } from "./traffic-plan.ts";

export const DECISION_FIELD = "x-ironmesh-decision";

/** Envoy's: to the calling agent this is the last word, though gRPC has no other status for it than that of an app that is away. */
export const LIMITED_FIELD = "x-envoy-ratelimited";
export const NO_RETRY_FIELD = [LIMITED_FIELD, "true"] as const;

export const withDecision = (reply: LocalReply, decision: string): LocalReply => ({
  ...reply,
  decision,
  fields: [...reply.fields, [DECISION_FIELD, decision]],
  body: `${reply.body === "" ? "" : `${reply.body.trimEnd()}; `}why: meshctl explain ${decision}\n`,
});
