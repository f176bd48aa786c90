// Applies silences. A silence mutes the problems of one place until it ends, as in Alertmanager. Pure.

import type { MeshProblem, Silence } from "#agent/api/operator/mesh-problem.ts";
import type { MeshState } from "#registry/store/store.ts";

export const activeSilences = ({ silences = [] }: MeshState, nowMs: number): Silence[] =>
  silences.filter(({ endsAtMs }) => endsAtMs > nowMs);

/** Returns a function that adds its silence to a problem. */
export function silencer(silences: readonly Silence[]): (problem: MeshProblem) => MeshProblem {
  const byPlace = Map.groupBy(silences, (silence) => silence.place);
  return (problem) => {
    const silence = byPlace
      .get(problem.place)
      ?.find((one) => (one.code ?? problem.code) === problem.code);
    return silence === undefined ? problem : { ...problem, silence };
  };
}
