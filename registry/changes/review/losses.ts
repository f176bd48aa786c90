// Finds all protections that a change removes.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import type { Edit } from "#registry/model/edits.ts";
import { configuresGateways } from "./declared-mesh.ts";
import type { Comparison } from "./protections/comparison.ts";
import { affectsCoverage, isRoute, MeshCoverage } from "./protections/mesh-coverage.ts";
import { outboundLosses } from "./protections/outbound-losses.ts";
import { portLosses } from "./protections/port-losses.ts";
import { routeLosses } from "./protections/route-losses.ts";

export interface Versions {
  /** With the Workloads that agents get, in which selectors of hosts, groups and tasks are resolved. */
  readonly before: readonly ResourceDocument[];
  readonly after: readonly ResourceDocument[];
  readonly edits: readonly Edit[];
  readonly settings: MeshSettings;
  readonly work: WorkMeter;
}

/** Undefined: the change cannot affect any protection. Throws WorkExceeded. */
export function comparisonOf(versions: Versions): Comparison | undefined {
  const { edits, settings, work } = versions;
  const subjects = edits.map(({ subject }) => subject);
  if (!subjects.some(affectsCoverage)) return undefined;
  const before = new MeshCoverage(versions.before, settings, work);
  const after = new MeshCoverage(versions.after, settings, work);
  const edited = new Set(subjects.map(titleOf));
  const touchesGateways = subjects.some(
    (one) => isRoute(one) || configuresGateways(one) || GATEWAY_INPUTS.includes(one.kind),
  );
  const hasNewProviders = subjects.some(({ kind }) => kind === "MeshConfig");
  const affectedIn = (mesh: MeshCoverage, other: MeshCoverage) => [
    ...mesh.declarations.values().filter(({ title, labels, spec }) => {
      const twin = other.declarations.get(title);
      const isSame = isSameJson(spec, twin?.spec) && isSameJson(labels, twin?.labels);
      return !isSame || (touchesGateways && spec.process.agent);
    }),
    ...mesh.protections
      .filter(({ title, is }) => edited.has(title) || (hasNewProviders && is === "CUSTOM"))
      .flatMap((protection) => [...mesh.selectedBy(protection)]),
  ];
  const workloads = [...affectedIn(before, after), ...affectedIn(after, before)];
  return { before, after, edited, affected: new Set(workloads.map(({ title }) => title)) };
}

const GATEWAY_INPUTS = ["Namespace", "ReferenceGrant"];

/** Throws WorkExceeded. */
export async function findLosses(how: Comparison) {
  const { opened, weakened } = await portLosses(how);
  const all: LostProtection[] = [
    ...weakened,
    ...(await routeLosses(how)),
    ...(await outboundLosses(how)),
  ];
  return {
    opened,
    weakened: [...new Map(all.map((loss) => [JSON.stringify(loss), loss])).values()],
  };
}
