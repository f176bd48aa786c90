// Turns the compiler's warnings into Gateway API conditions. The status therefore cannot disagree
// with the configuration that agents compile.
import type { Condition } from "#agent/api/gateway-api/status.ts";
import { ProblemList, type Rejection } from "#agent/policy/compile/inputs/rule.ts";

/** The reason and message of a condition that reports a problem. */
export type Cause = Pick<Condition, "reason" | "message">;

/** Records the first rejection of each part of a spec, and no other problem. */
export class Rejections extends ProblemList {
  readonly #byPart = new Map<object, Cause>();

  override warn(_document: string, path: string, text: string, rejection?: Rejection): void {
    if (rejection === undefined || this.#byPart.has(rejection.part)) return;
    this.#byPart.set(rejection.part, { reason: rejection.reason, message: `${path} ${text}` });
  }

  of(part: object): Cause | undefined {
    return this.#byPart.get(part);
  }

  get first(): Cause | undefined {
    return this.#byPart.values().next().value;
  }
}

/** A condition that is true unless there is a `cause`. */
export const conditionOf = (type: Condition["type"], cause?: Cause, message = ""): Condition =>
  cause === undefined
    ? { type, status: "True", reason: type, message }
    : { type, status: "False", ...cause };

/** The state in which Kubernetes leaves a resource that no running controller claims. */
export const unclaimed = (type: Condition["type"], controllerName: string): Condition => ({
  type,
  status: "Unknown",
  reason: "Pending",
  message: `belongs to the controller ${controllerName}`,
});
