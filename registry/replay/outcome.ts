// The outcome of a recorded call under one configuration, and the difference between two outcomes.
import type { PredictedEffect } from "#agent/api/operator/prediction.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { RedirectAction } from "#agent/policy/routing.ts";

export type Outcome =
  /** The shares add up to 1. */
  | { readonly is: "known"; readonly parts: readonly OutcomePart[] }
  /** `basis` is the configuration that decides. With an equal basis, the outcome is the same. */
  | { readonly is: "unknown"; readonly reason: string; readonly basis: unknown };

export interface OutcomePart extends Pick<PredictedEffect, "share" | "to" | "status" | "reason"> {
  readonly kind: "passes" | "refused" | "unroutable";
  readonly redirect?: RedirectAction | undefined;
}

export type CallEffect = Pick<PredictedEffect, "kind" | "share" | "to" | "status" | "reason">;

export const certain = (kind: OutcomePart["kind"], reason = ""): Outcome => ({
  is: "known",
  parts: [{ kind, share: 1, reason }],
});

export const dependsOn = (attribute: string, basis?: unknown): Outcome => ({
  is: "unknown",
  reason: `depends on ${attribute}`,
  basis,
});

export const alwaysFails = (outcome: Outcome): boolean =>
  outcome.is === "known" && outcome.parts.every(fails);

const fails = ({ kind }: OutcomePart): boolean => kind !== "passes";
const total = (parts: readonly { readonly share: number }[]): number =>
  parts.reduce((sum, { share }) => sum + share, 0);
const unknown = (reason: string): CallEffect[] => [{ kind: "unknown", share: 1, reason }];
/** Smaller differences are rounding errors. */
const SHARE_MIN = 1e-9;

export function effectsOf(before: Outcome, after: Outcome): readonly CallEffect[] {
  if (isSameJson(before, after)) return [];
  if (after.is === "unknown") return unknown(after.reason);
  if (before.is === "known") return shifts(before.parts, after.parts);
  return alwaysFails(after) ? shifts([], after.parts) : unknown(before.reason);
}

/** Like effectsOf(), without the effects of a change that can only admit the call. */
export const newRestrictions = (before: Outcome, after: Outcome): readonly CallEffect[] =>
  alwaysFails(before) || (after.is === "known" && !alwaysFails(after))
    ? []
    : effectsOf(before, after);

export const isSameTarget = (a: OutcomePart, b: OutcomePart): boolean =>
  a.kind === b.kind &&
  a.reason === b.reason &&
  a.to?.service === b.to?.service &&
  a.to?.subset === b.to?.subset;

function shifts(before: readonly OutcomePart[], after: readonly OutcomePart[]): CallEffect[] {
  const earlier = (part: OutcomePart) => before.find((one) => isSameTarget(one, part));
  const gains = after
    .map((part) => ({ ...part, share: part.share - (earlier(part)?.share ?? 0) }))
    .filter(({ share }) => share > SHARE_MIN);
  const broken = total(after.filter(fails)) - total(before.filter(fails));
  const failing = total(gains.filter(fails));
  const isRepair = total(gains) - failing + broken < SHARE_MIN;
  return gains.flatMap(({ kind, share, to, status, reason }): CallEffect | [] => {
    if (kind === "passes") return { kind: isRepair ? "admitted" : "moved", share, to, reason };
    // Calls that already fail for another reason do not count.
    return broken > SHARE_MIN
      ? { kind, share: (share * broken) / failing, to, status, reason }
      : [];
  });
}
