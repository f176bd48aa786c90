// Finds all protections that a change removes, and those that its author's role may not remove.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import type { WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import type { Edit } from "#registry/model/edits.ts";
import { configuresGateways } from "./declared-mesh.ts";
import { overriddenEgress, weakenedSettings } from "./lost-protections.ts";
import type { Comparison } from "./protections/comparison.ts";
import { unusedValues } from "./protections/gaps.ts";
import { affectsCoverage, isRoute, MeshCoverage } from "./protections/mesh-coverage.ts";
import { portLosses } from "./protections/port-losses.ts";
import { routeLosses } from "./protections/route-losses.ts";

export interface Versions {
  readonly before: readonly ResourceDocument[];
  readonly after: readonly ResourceDocument[];
  readonly edits: readonly Edit[];
  readonly rootNamespace: string;
  readonly work: WorkMeter;
}

/** `warnings` names the hosts of edited policies that no gateway routes. Throws WorkExceeded. */
export async function findLosses(versions: Versions) {
  const { before, after, edits } = versions;
  const settings = weakenedSettings(before, after, edits);
  const how = comparisonOf(versions);
  if (how === undefined) return { opened: [], weakened: settings, warnings: [] };
  const { opened, weakened } = await lostCoverage(how, edits);
  const edited = how.after.protections.filter(({ title }) => how.edited.has(title));
  const warnings = (await unusedValues(how.after, edited, "hosts")).map(
    ({ place, message }): Problem => ({
      document: place,
      path: "spec",
      reason: message,
      severity: "warning",
    }),
  );
  return { opened, weakened: [...weakened, ...settings], warnings };
}

/** Errors for the lost protections that a writer of these namespaces cannot edit. Throws WorkExceeded. */
export async function forbiddenLosses(
  versions: Versions,
  writableNamespaces: readonly string[],
): Promise<Problem[]> {
  const { before, edits } = versions;
  const how = comparisonOf(versions);
  const lost = how && (await lostCoverage({ ...how, writableNamespaces }, edits));
  return [...(lost?.weakened ?? []), ...overriddenEgress(before, edits)].map(
    ({ subject, protection }) => ({
      path: "",
      reason: `the change removes ${protection} from ${subject}, which an admin requires; only an admin may do this`,
      severity: "error",
    }),
  );
}

/** Undefined: the change cannot affect which requests a policy covers. */
function comparisonOf({ before, after, edits, rootNamespace, work }: Versions) {
  if (!edits.some(({ subject }) => affectsCoverage(subject))) return undefined;
  const hasGateway = after.some(configuresGateways);
  if (!hasGateway && edits.every(({ subject }) => isRoute(subject))) return undefined;
  return {
    before: new MeshCoverage(before, rootNamespace, work),
    after: new MeshCoverage(after, rootNamespace, work),
    edited: new Set(edits.map(({ subject }) => titleOf(subject))),
  };
}

async function lostCoverage(how: Comparison, edits: readonly Edit[]) {
  const { opened, weakened } = await portLosses(how);
  const mayMoveRoutes = edits.some(
    ({ subject }) => isRoute(subject) || configuresGateways(subject) || subject.kind === "Workload",
  );
  const all: LostProtection[] = [...weakened, ...(mayMoveRoutes ? await routeLosses(how) : [])];
  return {
    opened,
    weakened: [...new Map(all.map((loss) => [JSON.stringify(loss), loss])).values()],
  };
}
