// Finds all protections that a change removes.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { mapInSlices, pauseAfter } from "#agent/io/slices.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { isRoute } from "#registry/model/document-index.ts";
import type { Edit } from "#registry/model/edits.ts";
import { configuresGateways } from "./declared-mesh.ts";
import type { Comparison } from "./protections/comparison.ts";
import { affectsCoverage, MeshCoverage } from "./protections/mesh-coverage.ts";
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
export async function comparisonOf(versions: Versions): Promise<Comparison | undefined> {
  const { edits, settings, work } = versions;
  const subjects = edits.map(({ subject }) => subject);
  if (!subjects.some(affectsCoverage)) return undefined;
  await pauseAfter(edits.length);
  const before = new MeshCoverage(versions.before, settings, work);
  await pauseAfter(before.declarations.size);
  const after = new MeshCoverage(versions.after, settings, work);
  const edited = new Set(subjects.map(titleOf));
  const touchesGateways = subjects.some(
    (one) => isRoute(one) || configuresGateways(one) || GATEWAY_INPUTS.includes(one.kind),
  );
  const hasNewProviders = subjects.some(({ kind }) => kind === "MeshConfig");
  const affected = new Set<string>();
  for (const [mesh, other] of [
    [before, after],
    [after, before],
  ] as const) {
    await pauseAfter(mesh.declarations.size);
    for (const title of changedIn(mesh, other, touchesGateways)) affected.add(title);
    const protections = hasNewProviders
      ? mesh.protections.filter(({ title, is }) => edited.has(title) || is === "CUSTOM")
      : await mesh.protectionsTitled(edited);
    const selected = protections.values().flatMap((protection) => mesh.selectedBy(protection));
    await mapInSlices(selected, ({ title }) => affected.add(title));
  }
  return { before, after, edited, affected };
}

/** The titles of the Workloads that the other version lacks in this form. */
function changedIn(
  mesh: MeshCoverage,
  other: MeshCoverage,
  withGateways: boolean,
): readonly string[] {
  if (mesh.declarations === other.declarations) return withGateways ? mesh.gateways : [];
  return [...mesh.declarations.values()]
    .filter((one) => {
      const twin = other.declarations.get(one.title);
      const isSame = isSameJson(one.spec, twin?.spec) && isSameJson(one.labels, twin?.labels);
      return !isSame || (withGateways && one.spec.process.agent);
    })
    .map(({ title }) => title);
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
