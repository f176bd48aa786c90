// Computes the rows that an apply, a deletion or an undo writes, and checks the author's role.

import type { AppliedResource } from "#agent/api/operator/operator-api.ts";
import { canonicalJson, refOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { REDIRECTS_ALL } from "#agent/api/session/session.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { mapInSlices, pauseAfter } from "#agent/io/slices.ts";
import { withCreationTimes } from "#registry/changes/creation-times.ts";
import { planDeletions } from "#registry/changes/review/deletions.ts";
import { type RecordedChange, undoStatus } from "#registry/changes/undo-log.ts";
import { versionSkewProblems } from "#registry/changes/version-skew.ts";
import { TOO_MUCH_WORK } from "#registry/changes/work-limit.ts";
import { editLines } from "#registry/model/edit-lines.ts";
import { editsOf, refusedEdits, storedAs } from "#registry/model/edits.ts";
import { deletedWithPending } from "#registry/pending/other-changes.ts";
import { withStatuses } from "#registry/rollout/rollout-steps.ts";
import { keyOf, type MeshState } from "#registry/store/store.ts";
import type { ApplyRequest, Computed, PlannedChange, Refusal } from "./change.ts";
import { withPartnerStatuses } from "./trust-domains.ts";

export interface ApplyInput {
  /** The request's documents after parsing, and their warnings. */
  readonly documents: readonly ResourceDocument[];
  readonly problems: readonly Problem[];
  /** The capabilities of all connected agents. */
  readonly agents: Parameters<typeof versionSkewProblems>[1];
  /** Wall clock. */
  readonly nowMs: number;
  onPlanned(planned: PlannedChange): void;
}

/** Mesh calls it again if another server commits first. */
export async function planApply(
  state: MeshState,
  request: ApplyRequest,
  { documents, problems, agents, nowMs, onPlanned }: ApplyInput,
): Promise<Result<Computed, Refusal>> {
  const undo = undoPlan(request.undoes, state);
  if (!undo.ok) return undo;
  const deletions = planDeletions(request, documents, state);
  if (!deletions.ok) return deletions;
  const { earlier, lines } = undo.value;
  const { members, warnings } = deletions.value;
  const deleted = [...undo.value.deleted, ...deletions.value.deleted];
  await pauseAfter(documents.length);
  const before = storedAs(state.resources, documents.map(keyOf));
  await pauseAfter(documents.length);
  // A restored resource retains its creation time, which decides between conflicting rules.
  // A restored partner retains the roots that the servers had followed.
  const known = new Map([...earlier, ...before]);
  const aged = withCreationTimes(members, known, nowMs);
  await pauseAfter(documents.length);
  const dated = withPartnerStatuses(withStatuses(aged, before, nowMs), known, nowMs);
  const results = await mapInSlices(dated, (document): AppliedResource => {
    const ref = refOf(document);
    return { ref, change: changeOf(before.get(ref), document) };
  });
  for (const one of deleted) results.push({ ref: refOf(one), change: "deleted" });
  const put = dated.filter((_, i) => results[i]?.change !== "unchanged");
  if (request.workLimit?.admits(put) === false)
    return err({ code: "invalid_resource", problems: [TOO_MUCH_WORK] });
  const remove = deleted.map(keyOf);
  const edits = editsOf(state, put, remove);
  const refused = refusedEdits(request.check, edits, state);
  const skewProblems = await versionSkewProblems(put, agents, request.isForced === true);
  const refusal = refusalOf(request, refused, skewProblems);
  if (refusal !== undefined) return err(refusal);
  await pauseAfter(edits.length);
  const actions = [...lines, ...editLines(edits)];
  const titles = documents.map(titleOf);
  const change = { put, remove, putHosts: [], actions };
  const warned = refused.map((one): Problem => ({ ...one, severity: "warning" }));
  const all = [...problems, ...warnings, ...warned, ...skewProblems];
  const openEgressHosts = [
    ...agents.hub.hostsThatCannotRun(REDIRECTS_ALL),
    ...(agents.remote?.capabilities.without(REDIRECTS_ALL) ?? []),
  ];
  return ok({
    change,
    results,
    titles,
    onPlanned: (versions) => onPlanned({ ...versions, edits }),
    problems: all,
    applied: [...documents, ...deletedWithPending(request, documents, state)],
    check: roleCheckOf(request),
    remote: agents.remote,
    stage: request.stage,
    waitsForPending: request.waitsForPending,
    review: { ...request, edits, openEgressHosts },
    isByWriter: request.isByWriter === true,
    workLimit: request.workLimit,
  });
}

/** Undefined: the check would cause only warnings. */
const roleCheckOf = ({ check, isDryRun, isForced }: ApplyRequest) =>
  isDryRun || isForced ? undefined : check;

function refusalOf(
  { isDryRun, precedesCommit, undoes, isForced }: ApplyRequest,
  refused: readonly Problem[],
  skewProblems: readonly Problem[],
): Refusal | undefined {
  // Warnings may quote the earlier resources of an undo, so its dry run requires the role too.
  // Forcing overrides both checks, so a refusal lists the findings of both.
  if (refused.length > 0 && !isForced && (!isDryRun || precedesCommit || undoes))
    return { code: "forbidden", problems: [...refused, ...skewProblems] };
  const isSkewed = skewProblems.some(({ severity }) => severity === "error");
  return isSkewed ? { code: "agents_cannot_run", problems: skewProblems } : undefined;
}

/**
 * The additions of an undo to an apply: the earlier resources by refOf(), the resources to delete,
 * and an audit line.
 */
function undoPlan(undone: RecordedChange | undefined, state: MeshState) {
  const { pending = [], conflicts = [] } = undone ? undoStatus(undone.edits, state) : {};
  if (conflicts.length > 0) return err<Refusal>({ code: "changed_since", problems: conflicts });
  return ok({
    earlier: pending.flatMap(({ before }) => (before ? [[refOf(before), before] as const] : [])),
    deleted: pending.flatMap(({ before, subject }) => (before ? [] : [subject])),
    lines: pending.length === 0 ? [] : [`undo version ${undone?.version}`],
  });
}

function changeOf(
  before: ResourceDocument | undefined,
  now: ResourceDocument,
): "created" | "configured" | "unchanged" {
  if (before === undefined) return "created";
  const isSame = isSameJson(before, now) || canonicalJson(before) === canonicalJson(now);
  return isSame ? "unchanged" : "configured";
}
