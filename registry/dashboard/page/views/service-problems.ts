// Selects a service's entries from the mesh's list of problems.
import type { LiveProblem, NodeView } from "#agent/api/session/edges.ts";

/** The problems that the service causes, and those that affect an edge from or to it. */
export const problemsOf = (
  { id, namespace, name }: Pick<NodeView, "id" | "namespace" | "name">,
  problems: readonly LiveProblem[],
): LiveProblem[] =>
  problems.filter(
    ({ place, edge, affected = [] }) =>
      place.split(" ").includes(`${namespace}/${name}`) ||
      [edge, ...affected].some((one) => one?.source === id || one?.destination === id),
  );
