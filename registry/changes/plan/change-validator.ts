// Validates a computed change before its commit: builds the resulting configuration, compiles it as
// agents would, and runs the PolicyTests. It writes nothing.

import { titleOf } from "#agent/api/resource.ts";
import { DYNAMIC_ADDRESSES_MAX, type MeshSettings } from "#agent/api/session/session.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { pauseAfter } from "#agent/io/slices.ts";
import type { Candidates } from "#registry/changes/candidates.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { DryCompiler } from "#registry/changes/dry-compile.ts";
import { missingPatchTargets } from "#registry/changes/envoy-filter-references.ts";
import { lint } from "#registry/changes/lint.ts";
import { brokenReferences } from "#registry/changes/review/broken-references.ts";
import { withNameAdvice } from "#registry/changes/review/name-advice.ts";
import { reviewChange } from "#registry/changes/review/review.ts";
import { NOT_UNDOABLE, type Sealing, sealEdits } from "#registry/changes/undo-log.ts";
import { type Fleet, sizeProblems } from "#registry/changes/version-skew.ts";
import { withDelegatedGrants } from "#registry/delegation/grants.ts";
import { delegationProblems } from "#registry/delegation/limits.ts";
import { documentsOf } from "#registry/model/document-index.ts";
import { excessDynamicAddresses } from "#registry/model/dynamic-ports.ts";
import { editsOf } from "#registry/model/edits.ts";
import { selectionProblems } from "#registry/model/selected-hosts.ts";
import {
  needsPending,
  pendingBeside,
  refusedWithPending,
  undoIn,
  withUndo,
} from "#registry/pending/other-changes.ts";
import {
  combinationsOf,
  conflictWith,
  type PendingChange,
} from "#registry/pending/pending-change.ts";
import { withRevocations } from "#registry/revocation/revocation-changes.ts";
import { auditClassOf } from "#registry/store/audit-classes.ts";
import type { MeshState } from "#registry/store/store.ts";
import { applyRows, changedRows, commitChanges } from "#registry/store/tables.ts";
import type { Author, Change, Computed, Refusal, Stage } from "./change.ts";
import { hostsAfterProbeChanges } from "./probe-changes.ts";
import { trustDomainProblems } from "./trust-domains.ts";

export interface ValidatorDeps {
  readonly clock: Clock;
  readonly hub: Fleet["hub"];
  /** Absent: changes cannot be undone. */
  readonly cipher?: Sealing;
  /** See RevocationContext. */
  readonly renewableMs?: number;
}

export class ChangeValidator {
  readonly #settings: MeshSettings;
  readonly #deps: ValidatorDeps;
  readonly #candidates: Candidates;
  readonly #dryCompiler = new DryCompiler();

  constructor(
    config: { readonly settings: MeshSettings },
    deps: ValidatorDeps & { readonly candidates: Candidates },
  ) {
    this.#settings = config.settings;
    this.#deps = deps;
    this.#candidates = deps.candidates;
  }

  /** The result's change may also undo pending ones: see ../pending/other-changes.ts. */
  async validate(state: MeshState, computed: Computed, by: Author) {
    const { stage, waitsForPending } = computed;
    const valid = await this.#validateBesidePending(state, computed, by);
    if (!valid.ok || by.isDryRun) return valid;
    if (waitsForPending && undoIn(state, valid.value.change))
      return err<Refusal>({ code: "change_pending", problems: [] });
    return stage === undefined || computed.change.actions.length === 0
      ? valid
      : this.#startStages(state, computed, valid.value, stage, by);
  }

  /** Undoes the fewest pending changes, so that the change is valid with each outcome of the others. */
  async #validateBesidePending(state: MeshState, given: Computed, by: Author) {
    const undoing = (computed: Computed, pending: PendingChange, what: string) =>
      withUndo(computed, pending, `${by.user} ${what} meanwhile`, this.#deps.clock.wallMs());
    // A writer may undo another operator's change only by an edit that its role allows.
    const mayUndo = ({ record }: PendingChange) => by.isByWriter !== true || record.by === by.user;
    let computed = given;
    for (const pending of pendingBeside(state, given.change)) {
      const unchanged = mayUndo(pending) ? given.applied : [];
      const edited = conflictWith(pending, state, given.change, unchanged);
      if (edited !== undefined) computed = undoing(computed, pending, `changed ${edited}`);
    }
    const validateWithout = (undone: readonly PendingChange[]) => {
      let whole = computed;
      for (const pending of undone) whole = undoing(whole, pending, "made a conflicting change");
      const problems = refusedWithPending(state, whole);
      return problems.length > 0
        ? err<Refusal>({ code: "forbidden", problems })
        : this.#validateOne(state, whole, by);
    };
    const others = pendingBeside(state, computed.change);
    const beside = await validateWithout([]);
    const editsNothing = given.change.put.length + given.change.remove.length === 0;
    if (beside.ok ? editsNothing : !others.some(mayUndo)) return beside;

    const outcomes = [{ undone: [] as PendingChange[], result: beside }];
    for (const undone of combinationsOf(others).slice(1))
      outcomes.push({ undone, result: await validateWithout(undone) });
    const failureAfter = (first: readonly PendingChange[]) =>
      outcomes.find(
        ({ undone, result }) => !result.ok && first.every((one) => undone.includes(one)),
      );
    const failure = failureAfter([]);
    if (beside.ok && failure?.result.ok === false) {
      const { error } = failure.result;
      return err({ ...error, problems: [...failure.undone.map(needsPending), ...error.problems] });
    }
    const valid = outcomes.filter(({ undone }) => undone.every(mayUndo) && !failureAfter(undone));
    return valid.toSorted((a, b) => a.undone.length - b.undone.length)[0]?.result ?? beside;
  }

  /** Replaces a change, which is valid as if it were stored now, by the start of its stages. */
  #startStages<Valid extends { readonly candidate: Candidate }>(
    state: MeshState,
    computed: Computed,
    whole: Valid,
    stage: Stage,
    by: Author,
  ) {
    const current = this.#candidates.ofStored(state);
    if (!current.ok) return err<Refusal>({ code: "invalid_resource", problems: current.error });
    const versions = { before: current.value, after: whole.candidate };
    const start = stage(state, computed.change, versions);
    if (!start.ok) return start;
    const change = this.#withEffects(state, start.value, by);
    const candidate = this.#candidates.make(stateAfter(state, change));
    if (!candidate.ok) return err<Refusal>({ code: "invalid_resource", problems: candidate.error });
    return ok({ ...whole, change, candidate: candidate.value });
  }

  /** Runs all checks of a change: its plan and the review. */
  async #validateOne(state: MeshState, given: Computed, by: Author) {
    const computed = { ...given, change: this.#withEffects(state, given.change, by) };
    await pauseAfter(computed.change.put.length);
    const all = () => documentsOf(stateAfter(state, computed.change).resources);
    const problems = trustDomainProblems(computed.change.put, all, this.#settings.trustDomain);
    if (problems.length > 0) return err<Refusal>({ code: "invalid_resource", problems });
    const planned = await this.#plan(state, computed);
    if (!planned.ok) return planned;
    const pending = pendingBeside(state, given.change);
    const reviewed = await reviewChange(state, computed.review, this.#settings, pending);
    if (!reviewed.ok) return reviewed;
    const warnings = [...planned.value.warnings, ...reviewed.value.warnings];
    const { change, review } = computed;
    const deletes = review?.isDryRun && change.remove.length > 0 && this.#deps.cipher;
    if (deletes && this.sealedEdits(state, change, 0) === undefined) warnings.push(NOT_UNDOABLE);
    return ok({ ...planned.value, change, review: { ...reviewed.value, warnings } });
  }

  /** Adds what follows for the hosts: delegated grants, revocations and readiness. */
  #withEffects(state: MeshState, change: Change, { user }: Author): Change {
    const { clock, renewableMs } = this.#deps;
    const isRoutine = auditClassOf({ user, actions: change.actions }) === "scaling";
    const context = { atMs: clock.wallMs(), renewableMs, isRoutine };
    const granting = withDelegatedGrants(state, change, () => stateAfter(state, change));
    return this.#withReadiness(state, withRevocations(state, granting, context));
  }

  #withReadiness(state: MeshState, change: Change): Change {
    const hosts = hostsAfterProbeChanges(state, stateAfter(state, change), () => {
      const undo = undoIn(state, change);
      const base = undo && this.#candidates.make(stateAfter(state, undo));
      return [this.#candidates.ofStored(state), base].flatMap((one) =>
        one?.ok ? one.value.catalog : [],
      );
    });
    if (hosts.length === 0) return change;
    const byName = new Map([...change.putHosts, ...hosts].map((host) => [host.name, host]));
    return { ...change, putHosts: [...byName.values()] };
  }

  /** The record for `meshctl resource undo`. Undefined: the change cannot be undone. */
  sealedEdits(state: MeshState, { put, remove }: Change, atMs: number): string | undefined {
    const { cipher } = this.#deps;
    if (cipher === undefined || put.length + remove.length === 0) return undefined;
    return sealEdits(editsOf(state, put, remove), { version: state.version + 1, atMs }, cipher);
  }

  /** Builds and validates the candidate for a change, or returns the reason to reject it. */
  async #plan(
    state: MeshState,
    {
      change,
      titles = [],
      onPlanned,
      problems,
      isByWriter = false,
      workLimit,
      review,
      remote,
    }: Computed,
  ): Promise<Result<{ candidate: Candidate; warnings: Problem[]; adopt(): void }, Refusal>> {
    const isEmpty = change.actions.length === 0;
    const current = this.#candidates.ofStored(state);
    const stored = isEmpty ? state : stateAfter(state, change);
    const rows = change.put.length + change.remove.length;
    await pauseAfter(rows);
    const made = isEmpty ? current : await this.#candidates.makeInSlices(stored);
    if (!made.ok) return err({ code: "invalid_resource", problems: made.error });
    const { value: candidate } = made;
    if (!isEmpty && current.ok) onPlanned?.({ before: current.value, after: candidate });
    // An undo brings back the errors that the pending change repaired. They must not block it.
    const undo = undoIn(state, change);
    const base = undo ? this.#candidates.make(stateAfter(state, undo)) : current;
    const verdict = isEmpty
      ? { problems: [], adopt() {} }
      : await this.#dryCompiler.validate({
          current: base.ok ? base.value : undefined,
          candidate,
          put: change.put,
          removed: editsOf(state, [], change.remove).map(({ subject }) => subject),
          isByWriter,
          workLimit,
        });
    await pauseAfter(rows);
    const broken = [
      ...selectionProblems(stored, titles, change.put),
      ...delegationProblems(change.put, documentsOf(candidate.state.resources)),
      ...change.put
        .filter((document) => document.kind === "EnvoyFilter" && titles.includes(titleOf(document)))
        .flatMap((document) => missingPatchTargets(document, candidate, "error")),
      ...withNameAdvice(verdict.problems, candidate),
      ...excessProblems(review, current, candidate),
    ];
    const unitCount = current.ok ? current.value.publication.unitCount : 0;
    const fleet = { hub: this.#deps.hub, remote };
    if (!isEmpty) broken.push(...sizeProblems(unitCount, candidate.publication.unitCount, fleet));
    if (broken.some(({ severity }) => severity === "error")) {
      return err({ code: "invalid_resource", problems: [...problems, ...broken] });
    }
    const warnings = [
      ...problems,
      ...withNameAdvice(await lint(titles, candidate), candidate),
      ...(review && current.ok
        ? await brokenReferences(
            { before: current.value, after: candidate, edits: review.edits },
            titles,
          )
        : []),
      ...broken,
    ];
    return ok({ candidate, warnings, adopt: verdict.adopt });
  }
}

function excessProblems(
  review: Computed["review"],
  current: Result<Candidate, unknown>,
  candidate: Candidate,
): Problem[] {
  if (review === undefined || !current.ok) return [];
  const reason = `\`dynamicPorts\` would have more than ${DYNAMIC_ADDRESSES_MAX} addresses, and the others would be closed: give some apps fixed ports`;
  const isWorse = excessDynamicAddresses(candidate) > excessDynamicAddresses(current.value);
  return isWorse ? [{ path: "", reason, severity: "error" }] : [];
}

/** The state as it will be once the change is committed. */
function stateAfter(state: MeshState, change: Change): MeshState {
  const version = state.version + 1;
  // In the store's order, so that a version is the same before and after a restart.
  return applyRows({ ...state, version }, changedRows(commitChanges(change, version)));
}
