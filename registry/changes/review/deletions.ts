// Computes the resources that an apply deletes, and the ApplySet of those that it stores
// (docs/design/safe-changes.md). Pure: Mesh runs it on the state that it is about to change.
import {
  APPLY_SET,
  APPLY_SET_NAME,
  applySetOf,
  withApplySet,
} from "#agent/api/operator/apply-set.ts";
import type { ApplyRequest } from "#agent/api/operator/operator-api.ts";
import { canonicalJson, refOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { storedAs } from "#registry/model/edits.ts";
import { PENDING_RESTORE } from "#registry/store/rollback.ts";
import { keyOf, keyText, type MeshState, type ResourceKey } from "#registry/store/store.ts";

export interface DeletionRequest
  extends Pick<ApplyRequest, "delete" | "ignoresNotFound" | "applySet"> {
  /** A writer's namespaces. Absent: a prune covers all namespaces. */
  readonly writableNamespaces?: readonly string[] | undefined;
  /** An undo restores the earlier membership. */
  readonly undoes?: unknown;
  readonly isByAdmin?: boolean;
}

interface Deletions {
  /** The request's documents, each with its ApplySet. */
  readonly members: readonly ResourceDocument[];
  readonly deleted: readonly ResourceDocument[];
  readonly warnings: readonly Problem[];
}
interface Rejection {
  readonly code: "invalid_resource" | "not_found";
  readonly problems: readonly Problem[];
}

export function planDeletions(
  request: DeletionRequest,
  documents: readonly ResourceDocument[],
  { resources, secrets }: MeshState,
): Result<Deletions, Rejection> {
  if (request.undoes !== undefined) return ok({ members: documents, deleted: [], warnings: [] });
  const { applySet, delete: keys = [], writableNamespaces } = request;
  const stored = storedAs(resources, [...documents.map(keyOf), ...keys]);
  const missing = request.ignoresNotFound ? [] : keys.filter((key) => !stored.has(keyText(key)));
  if (missing.length > 0) return err({ code: "not_found", problems: missing.map(notStored) });
  const applied = new Set(documents.map(refOf));
  const deleted = new Set(keys.flatMap((key) => stored.get(keyText(key)) ?? []));
  // The resources of a restore's review have memberships that the backup lacks.
  const isRecovery =
    request.isByAdmin &&
    applySet === undefined &&
    secrets.some(({ name }) => name === PENDING_RESTORE);
  const isRecovered = (document: ResourceDocument) =>
    isRecovery && APPLY_SET_NAME.test(applySetOf(document) ?? "");
  const problems = documents
    .filter((document) => !isRecovered(document))
    .flatMap((one) => membershipProblem(one, stored.get(refOf(one)), request) ?? []);
  for (const one of deleted)
    if (applied.has(refOf(one)))
      problems.push(problem(one, "is both applied and deleted", "error"));
  if (applySet?.prunes === true && documents.length === 0) problems.push(EMPTY_INPUT);
  for (const one of prunable(request, resources, applied)) {
    // An error would let any writer block the prune, by adding its own resource to the set.
    if (writableNamespaces?.includes(one.metadata.namespace) === false)
      problems.push(problem(one, "is not pruned: your roles do not cover its namespace"));
    else deleted.add(one);
  }
  if (problems.some(({ severity }) => severity === "error"))
    return err({ code: "invalid_resource", problems });
  const members = documents.map((document) =>
    isRecovered(document)
      ? document
      : withApplySet(document, applySet?.name ?? applySetOf(stored.get(refOf(document)))),
  );
  return ok({ members, deleted: [...deleted], warnings: problems });
}

const prunable = (
  { applySet }: DeletionRequest,
  resources: MeshState["resources"],
  applied: ReadonlySet<string>,
) =>
  applySet?.prunes === true
    ? resources
        .map(({ document }) => document)
        .filter((one) => applySetOf(one) === applySet.name && !applied.has(refOf(one)))
    : [];

function membershipProblem(
  document: ResourceDocument,
  stored: ResourceDocument | undefined,
  { applySet }: DeletionRequest,
): Problem | undefined {
  const [owner, written] = [applySetOf(stored), applySetOf(document)];
  if (owner !== undefined && applySet !== undefined && applySet.name !== owner)
    return applySet.forcesConflicts === true
      ? problem(document, `moves from the ApplySet ${owner} to ${applySet.name}`)
      : problem(
          document,
          `belongs to the ApplySet ${owner}: remove it from these files, or move it with --force-conflicts`,
          "error",
        );
  if (written !== undefined && written !== (applySet?.name ?? owner))
    return problem(document, `has the annotation ${APPLY_SET}, which is not used: give --applyset`);
  if (stored !== undefined && owner === undefined && applySet !== undefined)
    return problem(document, `already exists, and joins the ApplySet ${applySet.name}`);
  if (owner === undefined || applySet !== undefined) return undefined;
  return canonicalJson(stored?.spec) === canonicalJson(document.spec)
    ? undefined
    : problem(
        document,
        `belongs to the ApplySet ${owner}, whose next apply overwrites this change`,
      );
}

const problem = (
  document: Pick<ResourceDocument, "kind" | "metadata">,
  reason: string,
  severity: Problem["severity"] = "warning",
): Problem => ({ document: titleOf(document), path: "", reason, severity });

const notStored = ({ kind, namespace, name }: ResourceKey): Problem =>
  problem({ kind, metadata: { namespace, name } }, "is not stored", "error");

const EMPTY_INPUT: Problem = {
  path: "",
  reason:
    "a prune without resources would delete the whole ApplySet: use `meshctl delete` for that",
  severity: "error",
};
