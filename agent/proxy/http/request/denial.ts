// What a client is told of a refusal: the decision's id, under which the host that refused knows why.
import type { LocalAnswer } from "./traffic-plan.ts";

export const DECISION_FIELD = "x-ironmesh-decision";

/** Envoy's: to the calling agent this is the last word, though gRPC has no other status for it than that of an app that is away. */
export const LIMITED_FIELD = "x-envoy-ratelimited";
export const NOT_AGAIN = [LIMITED_FIELD, "true"] as const;

export const withDecision = (answer: LocalAnswer, decision: string): LocalAnswer => ({
  ...answer,
  decision,
  fields: [...answer.fields, [DECISION_FIELD, decision]],
  body: `${answer.body === "" ? "" : `${answer.body.trimEnd()}; `}why: meshctl explain ${decision}\n`,
});
