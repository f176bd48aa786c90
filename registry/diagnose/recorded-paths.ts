// Decides who may see a recorded request, and names the path of a problem from those requests.

import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { isAdmin, mayTap, type Role, tappableNamespaces } from "#agent/api/operator/roles.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { classifyCall } from "#agent/contracts/health/call-outcome.ts";
import { pathPatternOf } from "#agent/contracts/logs/path-pattern.ts";
import type { Publication } from "#registry/model/units.ts";
import { meshDirectory } from "./explain-mesh.ts";
import { meshRecording } from "./recorder-share.ts";
import type { Witness } from "./recordings.ts";
import { planTap } from "./tap-plan.ts";

/** Each costs two queries to the other servers. */
const NAMED_PATHS_MAX = 5;

export interface Viewer {
  readonly roles: readonly Role[];
  readonly latest: Publication;
  readonly mesh: MeshSettings;
}

/** Adds `path` to the problems of a failing path whose requests the viewer may see. */
export function withPaths(
  problems: readonly MeshProblem[],
  viewer: Viewer,
  deps: Parameters<typeof meshRecording>[0],
): Promise<MeshProblem[]> {
  const mayTapAny = isAdmin(viewer.roles) || tappableNamespaces(viewer.roles).length > 0;
  const named = problems
    .filter(({ code }) => mayTapAny && code === "traffic_path_failing")
    .slice(0, NAMED_PATHS_MAX);
  return Promise.all(
    problems.map(async (problem) => {
      if (problem.edge === undefined || !named.includes(problem)) return problem;
      const { recording } = await meshRecording(deps, undefined, problem.edge.id);
      const visible = recording?.witnesses.filter((one) => maySee(one, viewer)) ?? [];
      const path = mostFailedPath(visible, problem.sinceMs ?? 0);
      return path === undefined ? problem : { ...problem, path };
    }),
  );
}

/** Undefined: no path has over half of the failures. */
function mostFailedPath(witnesses: readonly Witness[], sinceMs: number): string | undefined {
  const failed = witnesses
    .flatMap(({ calls }) => calls)
    .filter((call) => call.atMs >= sinceMs && call.path !== undefined)
    .filter(
      ({ status, flags, grpcStatus }) => classifyCall(status, flags, grpcStatus) === "failed",
    );
  const groups = Map.groupBy(failed, ({ method, path = "" }) => `${method} ${pathPatternOf(path)}`);
  return [...groups].find(([, calls]) => calls.length > failed.length / 2)?.[0];
}

/** The namespace of the reporting side. `*`: a process of no workload. */
export function ownNamespaceOf({ facts }: Witness): string {
  const { workload, namespace } = facts.reporter === "source" ? facts.source : facts.destination;
  return workload === UNKNOWN ? "*" : namespace;
}

/** The same check as `tap WORKLOAD`, or on a client's host as `tap SERVICE --callers`. */
export function maySee(witness: Witness, { roles, latest, mesh }: Viewer): boolean {
  const { reporter, service: target } = witness.facts;
  if (mayTap(roles, ownNamespaceOf(witness))) return true;
  if (reporter !== "source" || target === UNKNOWN) return false;
  const request = { kind: "tap", target, side: "callers", nonce: "", rate: 1, tail: 0 } as const;
  const plan = planTap(request, meshDirectory(latest, mesh), latest.facts);
  return plan.ok && plan.value.namespaces.every((one) => mayTap(roles, one));
}
