// Validates a computed change before its commit: builds the resulting configuration, compiles it as
// agents would, and runs the PolicyTests. It writes nothing.

import { titleOf } from "#agent/api/resource.ts";
import { UNITS_MAX } from "#agent/api/session/deltas.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import type { Candidates } from "#registry/changes/candidates.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { DryCompiler } from "#registry/changes/dry-compile.ts";
import { missingPatchTargets } from "#registry/changes/envoy-filter-references.ts";
import { lint } from "#registry/changes/lint.ts";
import { openEgressWarnings } from "#registry/changes/open-egress.ts";
import { brokenReferences } from "#registry/changes/review/broken-references.ts";
import { withNameAdvice } from "#registry/changes/review/name-advice.ts";
import { reviewChange } from "#registry/changes/review/review.ts";
import { NOT_UNDOABLE, type Sealing, sealEdits } from "#registry/changes/undo-log.ts";
import { editsOf } from "#registry/model/edits.ts";
import { selectionProblems } from "#registry/model/selected-hosts.ts";
import {
  needsPending,
  pendingBeside,
  refusedWithPending,
  undoIn,
  withUndo,
} from "#registry/pending/other-changes.ts";
import { conflictWith } from "#registry/pending/pending-change.ts";
import { withRevocations } from "#registry/revocation/revocation-changes.ts";
import { auditClassOf } from "#registry/store/audit-classes.ts";
import type { MeshState } from "#registry/store/store.ts";
import { applyRows, changedRows, commitChanges } from "#registry/store/tables.ts";
import type { Author, Change, Computed, Refusal, Stage } from "./change.ts";
import { hostsAfterProbeChanges } from "./probe-changes.ts";

export interface ValidatorDeps {
  readonly clock: Clock;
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

  /** The result's change may also undo the pending one: see ../pending/other-changes.ts. */
  async validate(state: MeshState, computed: Computed, by: Author) {
    const { stage, waitsForPending } = computed;
    if (stage !== undefined) return this.#validateStaged(state, computed, by, stage);
    const valid = await this.#validateBesidePending(state, computed, by);
    return valid.ok && waitsForPending && !by.isDryRun && undoIn(state, valid.value.change)
      ? err<Refusal>({ code: "change_pending", problems: [] })
      : valid;
  }

  async #validateBesidePending(state: MeshState, computed: Computed, by: Author) {
    const { change, applied } = computed;
    const pending = pendingBeside(state, change);
    if (pending === undefined) return this.#validateOne(state, computed, by);
    const withoutPending = (what: string) => {
      const note = `${by.user} ${what} meanwhile`;
      return this.#validateOne(
        state,
        withUndo(computed, pending, note, this.#deps.clock.wallMs()),
        by,
      );
    };
    // A writer may undo another operator's change only by an edit that its role allows.
    const mayUndo = by.isByWriter !== true || pending.record.by === by.user;
    const edited = conflictWith(pending, state, change, mayUndo ? applied : []);
    if (edited !== undefined) return withoutPending(`changed ${edited}`);
    const refused = refusedWithPending(state, pending, computed);
    const beside =
      refused.length > 0
        ? err<Refusal>({ code: "forbidden", problems: refused })
        : await this.#validateOne(state, computed, by);
    if (beside.ok ? change.put.length + change.remove.length === 0 : !mayUndo) return beside;
    const alone = await withoutPending("made a conflicting change");
    if (!beside.ok) return alone.ok ? alone : beside;
    return alone.ok
      ? beside
      : err({ ...alone.error, problems: [needsPending(pending), ...alone.error.problems] });
  }

  /** Checks the change as if it were stored now, then replaces it by the start of its stages. */
  async #validateStaged(state: MeshState, computed: Computed, by: Author, stage: Stage) {
    const whole = await this.#validateOne(state, computed, by);
    if (!whole.ok || computed.change.actions.length === 0) return whole;
    const current = this.#candidates.ofStored(state);
    if (!current.ok) return err<Refusal>({ code: "invalid_resource", problems: current.error });
    const versions = {
      before: current.value,
      after: whole.value.candidate,
    };
    const start = stage(state, computed.change, versions);
    if (!start.ok) return start;
    const change = this.#withReadiness(state, start.value);
    const candidate = this.#candidates.make(stateAfter(state, change));
    if (!candidate.ok) return err<Refusal>({ code: "invalid_resource", problems: candidate.error });
    return ok({ ...whole.value, change, candidate: candidate.value });
  }

  /** Runs all checks of a change: its plan and the review. */
  async #validateOne(state: MeshState, given: Computed, by: Author) {
    const revoking = this.#withRevocations(state, given, by);
    const computed = { ...revoking, change: this.#withReadiness(state, revoking.change) };
    const planned = await this.#plan(state, computed);
    if (!planned.ok) return planned;
    const pending = pendingBeside(state, revoking.change);
    const reviewed = await reviewChange(state, computed.review, this.#settings, pending);
    if (!reviewed.ok) return reviewed;
    const warnings = [...planned.value.warnings, ...reviewed.value.warnings];
    const { change, review } = computed;
    const deletes = review?.isDryRun && change.remove.length > 0 && this.#deps.cipher;
    if (deletes && this.sealedEdits(state, change, 0) === undefined) warnings.push(NOT_UNDOABLE);
    return ok({ ...planned.value, change, review: { ...reviewed.value, warnings } });
  }

  #withRevocations(state: MeshState, computed: Computed, { user }: Author): Computed {
    const { clock, renewableMs } = this.#deps;
    const isRoutine = auditClassOf({ user, actions: computed.change.actions }) === "scaling";
    const context = { atMs: clock.wallMs(), renewableMs, isRoutine };
    return { ...computed, change: withRevocations(state, computed.change, context) };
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
      openEgressHosts = [],
    }: Computed,
  ): Promise<Result<{ candidate: Candidate; warnings: Problem[]; adopt(): void }, Refusal>> {
    const isEmpty = change.actions.length === 0;
    const current = this.#candidates.ofStored(state);
    const stored = isEmpty ? state : stateAfter(state, change);
    const made = isEmpty ? current : this.#candidates.make(stored);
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
    const broken = [
      ...selectionProblems(stored, titles, change.put),
      ...change.put
        .filter((document) => document.kind === "EnvoyFilter" && titles.includes(titleOf(document)))
        .flatMap((document) => missingPatchTargets(document, candidate, "error")),
      ...withNameAdvice(verdict.problems, candidate),
    ];
    const { unitCount } = candidate.publication;
    if (unitCount > UNITS_MAX && !isEmpty) {
      const reason = `the mesh would have more than ${UNITS_MAX} resources, services and endpoint lists`;
      broken.push({ path: "", reason, severity: "error" });
    }
    if (broken.some(({ severity }) => severity === "error")) {
      return err({ code: "invalid_resource", problems: [...problems, ...broken] });
    }
    const warnings = [
      ...problems,
      ...withNameAdvice(lint(titles, candidate), candidate),
      ...openEgressWarnings(titles, candidate, openEgressHosts),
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

/** The state as it will be once the change is committed. */
function stateAfter(state: MeshState, change: Change): MeshState {
  const version = state.version + 1;
  // In the store's order, so that a version is the same before and after a restart.
  return applyRows({ ...state, version }, changedRows(commitChanges(change, version)));
}
