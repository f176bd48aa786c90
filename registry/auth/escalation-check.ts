// Checks that an admin's change does not escalate a namespace writer's stored resources. Changing a
// Gateway, Workload or ServiceEntry can give a stored route an effect that its writer was not
// allowed. Pure.

import { writerOf } from "#agent/api/operator/roles.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { delegationsOf, exceededLimits, isDelegated } from "#registry/delegation/limits.ts";
import { inNamespace } from "#registry/model/document-index.ts";
import type { Edit, EditCheck } from "#registry/model/edits.ts";
import { NamespaceView, sharedBy } from "./namespace-view.ts";
import { PROBLEMS_MAX, specViolations } from "./writer-rules.ts";

/**
 * The check for an admin's edits. Reports resources that a writer may write before the edits but
 * not after them. The server does not record authors, so all resources in the `written` namespaces
 * count. The edited resources are exempt.
 */
export const escalationCheck =
  (written: ReadonlySet<string>): EditCheck =>
  (edits, documents) => {
    const stranded = [...written].flatMap((name) => strandedWorkloads(name, edits, documents));
    if (edits.every(({ before, after }) => sharedBy(before) === sharedBy(after))) return stranded;
    const edited = new Set(edits.map(({ subject }) => refOf(subject)));
    const untouched = documents.filter((one) => !edited.has(refOf(one)));
    const before = NamespaceView.forStored(documents);
    const after = NamespaceView.forStored([
      ...untouched,
      ...edits.flatMap((edit) => edit.after ?? []),
    ]);
    const problemsOf = (document: ResourceDocument): Problem[] => {
      const { namespace } = document.metadata;
      const [violation] = specViolations(document, after(namespace));
      if (violation === undefined || specViolations(document, before(namespace)).length > 0)
        return [];
      const reason = `would exceed the role ${writerOf(namespace)} after this change: it ${violation[1]}`;
      return [{ document: titleOf(document), path: violation[0], reason, severity: "error" }];
    };
    return untouched
      .filter(({ metadata }) => written.has(metadata.namespace))
      .flatMap(problemsOf)
      .concat(stranded)
      .slice(0, PROBLEMS_MAX);
  };

/** The Workloads that the edits move out of their Delegation. They would keep their hosts, users and ports. */
function strandedWorkloads(
  namespace: string,
  edits: readonly Edit[],
  documents: readonly ResourceDocument[],
): Problem[] {
  if (delegationsOf(documents, namespace).length === 0) return [];
  const own = edits.filter(({ subject }) => subject.metadata.namespace === namespace);
  if (own.length === 0) return [];
  const edited = new Set(own.map(({ subject }) => refOf(subject)));
  const untouched = inNamespace(documents, namespace).filter((one) => !edited.has(refOf(one)));
  const after = [...untouched, ...own.flatMap((edit) => edit.after ?? [])];
  return untouched
    .filter((one) => one.kind === "Workload" && isDelegated(one, documents))
    .flatMap((one): Problem[] => {
      const [limit] = exceededLimits(one, after) ?? [["spec"]];
      const reason = `would lie outside every Delegation of ${namespace} after this change`;
      return limit ? [{ document: titleOf(one), path: limit[0], reason, severity: "error" }] : [];
    });
}
