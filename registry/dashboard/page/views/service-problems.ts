// Selects a service's entries from the mesh's list of problems.
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { NodeView } from "#agent/api/session/edges.ts";

/** The problems whose place names the service, as the client or as the server. */
export const problemsOf = (
  { namespace, name }: Pick<NodeView, "namespace" | "name">,
  problems: readonly MeshProblem[],
): MeshProblem[] =>
  problems.filter(({ place }) => place.split(" ").includes(`${namespace}/${name}`));
