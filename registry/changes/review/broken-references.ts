// Warns about the references of unchanged resources whose target a change deletes or renames.

import { kindOf } from "#agent/api/kinds.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { mapInSlices } from "#agent/io/slices.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { referenceLinter } from "#registry/changes/lint.ts";
import type { PlannedChange } from "#registry/changes/plan/change.ts";
import { labelOf, mentions, referencedNames } from "#registry/changes/rule-references.ts";
import { documentsOf } from "#registry/model/document-index.ts";
import { configuresGateways, WORKLOAD_KINDS } from "./declared-mesh.ts";

/** Each check may read all workloads. */
const CHECKED_MAX = 200;
const TARGET_KINDS = [
  ...WORKLOAD_KINDS,
  "WorkloadEntry",
  "ServiceEntry",
  "KubernetesCluster",
  "TrustDomain",
];

/** `applied` names the resources that lint() has checked. */
export async function brokenReferences(
  { before, after, edits }: PlannedChange,
  applied: readonly string[],
): Promise<Problem[]> {
  const targets = edits
    .flatMap((edit) => edit.before ?? [])
    .filter((document) => TARGET_KINDS.includes(document.kind) || configuresGateways(document));
  if (targets.length === 0) return [];
  const skipped = new Set(applied);
  const documents = documentsOf(after.state.resources);
  const names = new Set(targets.flatMap(namesOf));
  const namespaces = new Set(targets.map(({ metadata }) => metadata.namespace));
  // The likeliest come first, because of the limit.
  const ranks = await mapInSlices(documents, (document) => {
    if (document.kind === "Workload") return undefined;
    if (mentions(document, names)) return 0;
    if (kindOf(document) === "KubernetesGateway") return 1;
    return namespaces.has(document.metadata.namespace) || mentions(document, namespaces)
      ? 2
      : undefined;
  });
  const dependents = [0, 1, 2]
    .flatMap((rank) => documents.filter((_, at) => ranks[at] === rank))
    .values()
    .filter((document) => !skipped.has(titleOf(document)));
  const lintBefore = referenceLinter(before);
  const lintAfter = referenceLinter(after);
  const yieldIfDue = timeSlices();
  const found: Problem[] = [];
  for (const document of dependents.take(CHECKED_MAX)) {
    await yieldIfDue();
    const problems = lintAfter(document);
    const earlier = new Set(
      problems.length === 0 ? [] : lintBefore(document).map(({ path }) => path),
    );
    found.push(...problems.filter(({ path }) => !earlier.has(path)));
  }
  return found;
}

const namesOf = (target: ResourceDocument): string[] => [
  ...referencedNames(target),
  ...Object.values(target.metadata.labels ?? {}).map(labelOf),
];
