// The only write path to the mesh's state: read, compute, validate, commit, publish. Changes run
// one at a time on each server, and commit by compare-and-set against other servers. So agents
// receive only state that the store has acknowledged.

import { REGISTRY_SOURCE } from "../../agent/api/operator/discovered.ts";
import type { AppliedResource, ApplyResponse } from "../../agent/api/operator/operator-api.ts";
import type { Prediction } from "../../agent/api/operator/prediction.ts";
import type { Role } from "../../agent/api/operator/roles.ts";
import { canonicalJson, readRollout, refOf, titleOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import { UNITS_MAX } from "../../agent/api/session/deltas.ts";
import type { MeshSettings } from "../../agent/api/session/session.ts";
import { withoutProviderHeaders } from "../../agent/api/telemetry/provider-headers.ts";
import type { Clock, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import { err, ok, type Problem, type Result } from "../../agent/base/result.ts";
import { Serial } from "../../agent/base/serial.ts";
import type { Catalog } from "../catalog/catalog.ts";
import { editLines } from "../model/edit-lines.ts";
import { type EditCheck, editsOf, refusedEdits, storedAs } from "../model/edits.ts";
import { conflictWith } from "../model/pending/pending-change.ts";
import { isRollout, type RolloutUpdate, withStatuses } from "../model/rollout-steps.ts";
import { asSentToAgents, selectionProblems } from "../model/selected-hosts.ts";
import type { Hub } from "../push/hub.ts";
import type { MeshSessions } from "../push/mesh-sessions.ts";
import { auditClassOf } from "../store/audit-classes.ts";
import { revocationKey } from "../store/revocation/ended-identities.ts";
import { isBefore, PENDING_RESTORE } from "../store/rollback.ts";
import { withRows } from "../store/sorted-rows.ts";
import type {
  Access,
  AccessChange,
  DiscoveredChange,
  HostRecord,
  JoinVerdict,
  MeshState,
  ResourceKey,
  RevocationChange,
  StagedRows,
  Store,
  StoredResource,
  TokenUse,
} from "../store/store.ts";
import { keyOf, keyText } from "../store/store.ts";
import { removedForAbsence } from "./absent-removals.ts";
import { admitPlugins, type PluginDeps } from "./admit-plugins.ts";
import { Candidates, withAllWorkloads } from "./candidates.ts";
import { checkDocuments } from "./check-documents.ts";
import type { Candidate } from "./compile-hosts.ts";
import { withCreationTimes } from "./creation-times.ts";
import { afterDiscovered, linesOfDiscovered } from "./discovered-change.ts";
import { DryCompiler } from "./dry-compile.ts";
import { type ComputeHosts, removeHost, setHostAddress } from "./host-changes.ts";
import { HostReports } from "./host-reports.ts";
import { lint } from "./lint.ts";
import {
  deletedWithPending,
  needsPending,
  type OtherChange,
  pendingBeside,
  refusedWithPending,
  undoIn,
  withUndo,
} from "./pending/other-changes.ts";
import { type DeletionRequest, planDeletions } from "./review/deletions.ts";
import { withNameAdvice } from "./review/name-advice.ts";
import { type ReviewRequest, reviewChange } from "./review/review.ts";
import { unknownAccounts } from "./review/unknown-accounts.ts";
import { revokeLeftHost, withRevocations } from "./revocation-changes.ts";
import {
  NOT_UNDOABLE,
  type RecordedChange,
  type Sealing,
  sealEdits,
  undoStatus,
} from "./undo-log.ts";
import { versionSkewProblems } from "./version-skew.ts";
import { TOO_MUCH_WORK, type WorkLimit } from "./work-limit.ts";

const CONFLICT_RETRIES_MAX = 32;
/**
 * With several servers, each commit is followed by a pause of this many times its duration. A
 * server that lost the race needs that time to reread and recompute. Otherwise the winner's next
 * commit would always come first.
 */
const YIELD_PER_WORK = 2;
const YIELD_MAX_MS = 1_000;

export interface Refusal {
  readonly code:
    | "invalid_resource"
    | "agents_cannot_run"
    | "not_found"
    | "conflict"
    | "change_pending"
    | "unconfirmed"
    | "tests_failed"
    | "plan_changed"
    | "forbidden"
    | "changed_since";
  readonly problems: readonly Problem[];
}

export interface ApplyRequest extends DeletionRequest {
  readonly documents: readonly unknown[];
  readonly user: string;
  readonly isDryRun: boolean;
  /**
   * Only for admins. Stores the change even if `check` rejects it, or connected agents cannot
   * enforce all of it. Those problems become warnings, and such agents fail closed.
   */
  readonly isForced?: boolean;
  /** Absent: the operator may change everything. A dry run reports the check's problems as warnings. */
  readonly check?: EditCheck | undefined;
  /** See ApplyResponse.planId. */
  readonly planId?: string | undefined;
  readonly isByWriter?: boolean;
  /** The roles of the operator for whom a dry run predicts its effect. Absent: it predicts nothing. */
  readonly predictsFor?: readonly Role[] | undefined;
  /** Only then does the server fetch modules and start plug-ins. */
  readonly isByAdmin?: boolean;
  /** Absent: the request may cause any amount of work. */
  readonly workLimit?: WorkLimit | undefined;
  /**
   * For operators who may not read provider headers. The response then does not depend on the
   * header values in `documents`, so it cannot confirm a guess. Requires a dry run, or a `check`
   * that denies the MeshConfig.
   */
  readonly ignoresProviderHeaders?: boolean;
  /**
   * The change that this one undoes. `documents` then holds the resources from before that change.
   */
  readonly undoes?: RecordedChange | undefined;
  /** Absent: the resources are stored at once. */
  readonly stage?: Stage | undefined;
}

/** Returns the transaction that starts a valid change in stages. */
type Stage = (state: MeshState, change: Change, versions: Versions) => Result<Change, Refusal>;

type Author = Pick<ApplyRequest, "user" | "isDryRun" | "isByWriter">;

type Versions = { readonly before: Candidate; readonly after: Candidate };

interface Change extends Partial<DiscoveredChange>, RevocationChange, StagedRows {
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  readonly putHosts: readonly HostRecord[];
  readonly removeHosts?: readonly string[];
  readonly actions: readonly string[];
  /** Creates a version, but no audit line. */
  readonly isUnaudited?: boolean;
}

export interface MeshDeps extends PluginDeps {
  readonly catalog: Catalog;
  readonly hub: Hub;
  /** Absent: there is no other server. */
  readonly meshSessions?: Pick<MeshSessions, "remoteCapabilities">;
  readonly clock: Clock;
  /** Absent: hosts' reports are committed without pauses. */
  readonly timers?: Timers;
  /** Absent: changes cannot be undone. */
  readonly cipher?: Sealing;
  /** Absent: dry runs predict nothing. */
  predict?(
    change: Versions & Pick<ApplyRequest, "workLimit"> & { roles: readonly Role[] },
  ): Promise<Prediction>;
  /** See RevocationContext. */
  readonly returnGraceMs?: number;
  readonly log: Log;
}

export class Mesh {
  readonly settings: MeshSettings;
  /** Runs after each version is published to agents. */
  onPublished: (() => Promise<void>) | undefined;
  /** Like onPublished, but runs first and receives that state. */
  onState: ((state: MeshState) => void) | undefined;
  readonly #deps: MeshDeps;
  readonly #candidates: Candidates;
  readonly #dryCompiler = new DryCompiler();
  readonly #reports: HostReports<Result<ApplyResponse, Refusal>>;
  readonly #serial = new Serial();
  #yieldUntilMs = Number.NEGATIVE_INFINITY;

  constructor(config: { readonly settings: MeshSettings }, deps: MeshDeps) {
    this.settings = config.settings;
    this.#deps = deps;
    this.#candidates = new Candidates(config.settings, { ...deps, forms: deps.hub.capabilities });
    this.#reports = new HostReports({
      ...deps,
      serialize: (task) => this.#serial.run(task),
      commit: (user, compute) => this.#changeHosts(user, compute),
    });
  }

  /**
   * Publishes the stored state, and from then on the changes of other servers. Call it before
   * accepting agents.
   */
  open(): Promise<void> {
    this.#deps.store.onForeignWrite(() => {
      this.#serial
        .run(() => this.#publishStored())
        .catch((cause: unknown) =>
          this.#deps.log.error("failed to publish another server's change", {
            cause: String(cause),
          }),
        );
    });
    return this.#serial.run(() => this.#publishStored());
  }

  /** Applies all documents or none. A dry run does everything except the commit. */
  async apply(request: ApplyRequest): Promise<Result<ApplyResponse, Refusal>> {
    const { isDryRun, predictsFor: roles, workLimit } = request;
    let versions: Versions | undefined;
    // The first plan is the change itself. A second one checks the undo of a pending step.
    const applied = await this.#apply(request, (planned) => {
      versions ??= planned;
    });
    if (!applied.ok || !isDryRun || roles === undefined || versions === undefined) return applied;
    // Runs outside the queue of changes, because it waits for agents.
    const prediction = await this.#deps.predict?.({ ...versions, roles, workLimit });
    return ok({ ...applied.value, prediction });
  }

  async #apply(
    request: ApplyRequest,
    onPlanned: (versions: Versions) => void,
  ): Promise<Result<ApplyResponse, Refusal>> {
    const checked = await checkDocuments(request.documents, request.workLimit);
    const { problems } = checked;
    const written = request.ignoresProviderHeaders
      ? checked.documents.map(withoutProviderHeaders)
      : checked.documents;
    if (problems.some(({ severity }) => severity === "error")) {
      return err({ code: "invalid_resource", problems });
    }
    const admitted = await admitPlugins(written, request, this.#deps);
    if (!admitted.ok)
      return err({ code: "invalid_resource", problems: [...problems, ...admitted.error] });
    const documents = admitted.value;
    const remote = await this.#deps.meshSessions?.remoteCapabilities();
    return this.#serial.run(() =>
      this.#change(request, (state) => {
        const undo = undoPlan(request.undoes, state);
        if (!undo.ok) return undo;
        const deletions = planDeletions(request, documents, state);
        if (!deletions.ok) return deletions;
        const { earlier, lines } = undo.value;
        const { members, warnings } = deletions.value;
        const deleted = [...undo.value.deleted, ...deletions.value.deleted];
        const before = storedAs(state.resources, documents.map(keyOf));
        const nowMs = this.#deps.clock.wallMs();
        // A restored resource retains its creation time, which decides between conflicting rules.
        const aged = withCreationTimes(members, new Map([...earlier, ...before]), nowMs);
        const dated = withStatuses(aged, before, nowMs);
        const results: AppliedResource[] = dated.map((document) => ({
          ref: refOf(document),
          change: changeOf(before.get(refOf(document)), document),
        }));
        for (const one of deleted) results.push({ ref: refOf(one), change: "deleted" });
        const put = dated.filter((_, i) => results[i]?.change !== "unchanged");
        if (request.workLimit?.admits(put) === false)
          return err({ code: "invalid_resource", problems: [TOO_MUCH_WORK] });
        const remove = deleted.map(keyOf);
        const edits = editsOf(state, put, remove);
        const refused = refusedEdits(request.check, edits, state);
        const skewProblems = versionSkewProblems(
          put.map(asSentToAgents),
          { hub: this.#deps.hub, remote },
          request.isForced === true,
        );
        const refusal = refusalOf(request, refused, skewProblems);
        if (refusal !== undefined) return err(refusal);
        const actions = [...lines, ...editLines(edits)];
        const titles = documents.map(titleOf);
        const change = { put, remove, putHosts: [], actions };
        const warned = refused.map((one): Problem => ({ ...one, severity: "warning" }));
        const all = [...problems, ...warnings, ...warned, ...skewProblems];
        return ok({
          change,
          results,
          titles,
          onPlanned,
          problems: all,
          applied: [...documents, ...deletedWithPending(request, documents, state)],
          check: roleCheckOf(request),
          stage: request.stage,
          review: { ...request, edits },
          isByWriter: request.isByWriter === true,
          workLimit: request.workLimit,
        });
      }),
    );
  }

  /**
   * Returns the errors and warnings that applying the documents to the current mesh would produce.
   */
  async validate(
    documents: readonly unknown[],
    options: Pick<ApplyRequest, "ignoresProviderHeaders" | "workLimit" | "isByAdmin"> = {},
  ): Promise<readonly Problem[]> {
    const checked = await this.apply({ ...options, documents, user: "", isDryRun: true });
    return checked.ok ? checked.value.warnings : checked.error.problems;
  }

  /**
   * Updates a Rollout's status. `compute` receives the currently stored Rollout and returns
   * undefined for no change.
   */
  updateRollout(
    name: string,
    user: string,
    compute: RolloutUpdate,
    check?: EditCheck,
    isByWriter = false,
  ): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() =>
      this.#change({ user, isDryRun: false, isByWriter }, (state) => {
        const found = state.resources.find(({ document }) => isRollout(document, name))?.document;
        if (found?.status === undefined) return err({ code: "not_found", problems: [] });
        const refused = refusedEdits(
          check,
          [{ before: found, after: found, subject: found }],
          state,
        );
        if (refused.length > 0) return err({ code: "forbidden", problems: refused });
        const status = compute(readRollout(found), found.status);
        const put = status === undefined ? [] : [{ ...found, status }];
        const actions = status === undefined ? [] : [`${titleOf(found)}: ${status.reason}`];
        const change = { put, remove: [], putHosts: [], actions };
        return ok({ change, results: [], titles: [], problems: [] });
      }),
    );
  }

  /**
   * Changes resources and hosts in one transaction. `compute` is called again if another server
   * commits first.
   */
  change(
    by: Author,
    compute: (state: MeshState) => Change,
  ): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() =>
      this.#change(by, (state) => {
        const change = compute(state);
        // A controller dry-runs an operator's step before it starts. Later commits and reverts must not fail a test.
        const review = by.isDryRun
          ? { ...by, edits: editsOf(state, change.put, change.remove) }
          : undefined;
        return ok({ change, results: [], titles: [], problems: [], review });
      }),
    );
  }

  /** Stores a join token. `action` is the audit line. */
  addToken(...token: Parameters<Store["addToken"]>): Promise<void> {
    return this.#serial.run(async () => {
      await this.#deps.store.addToken(...token);
      await this.#publishStored();
    });
  }

  /** Redeems join tokens; see Store.useTokens(). */
  join(...uses: readonly TokenUse[]): Promise<readonly JoinVerdict[]> {
    return this.#serial.run(async () => {
      const verdicts = await this.#deps.store.useTokens(uses);
      if (verdicts.some((verdict) => verdict.ok)) await this.#publishStored();
      return verdicts;
    });
  }

  /** Changes operators, tokens or secrets, with an audit record. Agents see only a new version. */
  changeAccess<E extends string>(
    compute: (access: Access) => Result<AccessChange, E>,
  ): Promise<Result<AccessChange, E>> {
    return this.#serial.run(async () => {
      const changed = await this.#deps.store.changeAccess(compute);
      if (changed.ok) await this.#publishStored();
      return changed;
    });
  }

  /** Resolves once the change is published to agents. Rejects if the store is unavailable. */
  changeHosts(user: string, compute: ComputeHosts): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() => this.#changeHosts(user, compute));
  }

  /**
   * Commits a host's report about itself. Several hosts' reports may share one version. Rejects if
   * the store is unavailable.
   */
  report(host: string, compute: ComputeHosts): Promise<Result<ApplyResponse, Refusal>> {
    return this.#reports.add(`host/${host}`, compute);
  }

  #changeHosts(user: string, compute: ComputeHosts): Promise<Result<ApplyResponse, Refusal>> {
    return this.#change({ user, isDryRun: false }, ({ hosts }) => {
      const changed = compute(hosts);
      if (changed === undefined) return err({ code: "not_found", problems: [] });
      const change = { put: [], remove: [], ...changed };
      return ok({ change, results: [], titles: [], problems: [] });
    });
  }

  /**
   * Removes a host: its grant, endpoints and session end, and its name becomes free. Its
   * certificates are revoked.
   */
  removeHost(name: string, user: string): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() =>
      this.#change({ user, isDryRun: false }, (state) => {
        const changed =
          removeHost(name)(state.hosts) ??
          (user === `host/${name}`
            ? undefined
            : revokeLeftHost(state, name, this.#deps.clock.wallMs()));
        if (changed === undefined) return err({ code: "not_found", problems: [] });
        return ok({
          change: { put: [], remove: [], ...changed },
          results: [],
          titles: [],
          problems: [],
        });
      }),
    );
  }

  /** Sets a host's primary address. Rejects if the store is unavailable. */
  moveHost(name: string, address: string): Promise<void> {
    return this.#serial.run(async () => {
      const isThere = (await this.#deps.store.host(name))?.addresses[0] === address;
      if (isThere)
        await this.#publishStored(); // an earlier commit succeeded, but its reply was lost
      else await this.#changeHosts(`host/${name}`, setHostAddress(name, address));
    });
  }

  /**
   * Stores a change to one source's discovered data. `compute` receives the current state and
   * returns undefined for no change.
   */
  discover(
    source: string,
    compute: (state: MeshState) => DiscoveredChange | undefined,
  ): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() =>
      this.#change({ user: source, isDryRun: false }, (state) => {
        const found = compute(state) ?? { putDiscovered: [], removeDiscovered: [] };
        const actions = linesOfDiscovered(found);
        // Tasks change constantly, and would push operators' changes out of the audit log.
        const isUnaudited = source !== REGISTRY_SOURCE;
        const change = { put: [], remove: [], putHosts: [], ...found, actions, isUnaudited };
        return ok({ change, results: [], titles: [], problems: [] });
      }),
    );
  }

  async #change(
    by: Author,
    compute: (state: MeshState) => Result<Computed, Refusal>,
  ): Promise<Result<ApplyResponse, Refusal>> {
    const { clock, timers, hub, store } = this.#deps;
    const waitMs = this.#yieldUntilMs - clock.nowMs();
    if (waitMs > 0 && hub.hasPeers && timers !== undefined)
      await new Promise<void>((resolve) => timers.after(waitMs, resolve));
    const first = await this.#commitChange(by, compute);
    if (!first.ok || by.isDryRun || !isAllUnchanged(first.value)) return first;
    // No commit has checked this result against the store, and the replica may be stale.
    const isStale = isBefore(first.value, await store.confirmedPosition());
    return isStale ? this.#commitChange(by, compute) : first;
  }

  async #commitChange(
    by: Author,
    compute: (state: MeshState) => Result<Computed, Refusal>,
  ): Promise<Result<ApplyResponse, Refusal>> {
    const { clock } = this.#deps;
    for (let attempt = 0; attempt < CONFLICT_RETRIES_MAX; attempt++) {
      const startMs = clock.nowMs();
      const state = await this.#deps.store.state();
      const computed = compute(state);
      if (!computed.ok) return computed;
      const planned = await this.#approveBesidePending(state, computed.value, by);
      if (!planned.ok) return planned;
      const { candidate, change, review, adopt } = planned.value;
      const { results } = computed.value;
      const isEmpty = change.actions.length === 0;
      const { epoch, version } = by.isDryRun ? state : candidate.state;
      const done = ok({ epoch, version, results, ...review });
      if (isEmpty || by.isDryRun) return done;
      const atMs = clock.wallMs();
      const committed = await this.#deps.store.commit({
        ...storable(change),
        sealedEdits: this.#sealedEdits(state, change, atMs),
        expectVersion: state.version,
        putAllocations: candidate.catalog.reservationsChanged,
        user: by.user,
        isByWriter: by.isByWriter,
        atMs,
      });
      if (!committed.ok) {
        // Another server committed first. Publish its change now, then recompute this one.
        await this.#publishStored();
        continue;
      }
      const pauseMs = Math.min(YIELD_MAX_MS, (clock.nowMs() - startMs) * YIELD_PER_WORK);
      this.#yieldUntilMs = clock.nowMs() + pauseMs;
      adopt();
      await this.#publish(candidate);
      return done;
    }
    return err({ code: "conflict", problems: [] });
  }

  /** See pending/other-changes.ts. */
  async #approveBesidePending(state: MeshState, computed: Computed, by: Author) {
    const { change, applied, stage } = computed;
    if (stage !== undefined) return this.#approveStaged(state, computed, by, stage);
    const pending = pendingBeside(state, change);
    if (pending === undefined) return this.#approve(state, computed, by);
    const withoutPending = (what: string) => {
      const note = `${by.user} ${what} meanwhile`;
      return this.#approve(state, withUndo(computed, pending, note, this.#deps.clock.wallMs()), by);
    };
    // A writer may undo another operator's change only by an edit that its role allows.
    const mayUndo = by.isByWriter !== true || pending.record.by === by.user;
    const edited = conflictWith(pending, state, change, mayUndo ? applied : []);
    if (edited !== undefined) return withoutPending(`changed ${edited}`);
    const refused = refusedWithPending(state, pending, computed);
    const beside =
      refused.length > 0
        ? err<Refusal>({ code: "forbidden", problems: refused })
        : await this.#approve(state, computed, by);
    if (beside.ok ? change.put.length + change.remove.length === 0 : !mayUndo) return beside;
    const alone = await withoutPending("made a conflicting change");
    if (!beside.ok) return alone.ok ? alone : beside;
    return alone.ok
      ? beside
      : err({ ...alone.error, problems: [needsPending(pending), ...alone.error.problems] });
  }

  /** Checks the change as if it were stored now, then replaces it by the start of its stages. */
  async #approveStaged(state: MeshState, computed: Computed, by: Author, stage: Stage) {
    const whole = await this.#approve(state, computed, by);
    if (!whole.ok || computed.change.actions.length === 0) return whole;
    const current = this.#candidates.ofStored(state);
    if (!current.ok) return err<Refusal>({ code: "invalid_resource", problems: current.error });
    const versions = {
      before: current.value,
      after: whole.value.candidate,
    };
    const start = stage(state, computed.change, versions);
    if (!start.ok) return start;
    const candidate = this.#candidates.make(stateAfter(state, start.value));
    if (!candidate.ok) return err<Refusal>({ code: "invalid_resource", problems: candidate.error });
    return ok({ ...whole.value, change: start.value, candidate: candidate.value });
  }

  /** Runs all checks of a change: its plan and the review. */
  async #approve(state: MeshState, given: Computed, by: Author) {
    const computed = this.#withRevocations(state, given, by);
    const planned = await this.#plan(state, computed);
    if (!planned.ok) return planned;
    const pending = pendingBeside(state, computed.change);
    const reviewed = await reviewChange(state, computed.review, this.settings, pending);
    if (!reviewed.ok) return reviewed;
    const warnings = [...planned.value.warnings, ...reviewed.value.warnings];
    const { change, review } = computed;
    const deletes = review?.isDryRun && change.remove.length > 0 && this.#deps.cipher;
    if (deletes && this.#sealedEdits(state, change, 0) === undefined) warnings.push(NOT_UNDOABLE);
    return ok({ ...planned.value, change, review: { ...reviewed.value, warnings } });
  }

  #withRevocations(state: MeshState, computed: Computed, { user }: Author): Computed {
    const { clock, returnGraceMs } = this.#deps;
    const isRoutine = auditClassOf({ user, actions: computed.change.actions }) === "scaling";
    const context = { atMs: clock.wallMs(), returnGraceMs, isRoutine };
    return { ...computed, change: withRevocations(state, computed.change, context) };
  }

  #sealedEdits(state: MeshState, { put, remove }: Change, atMs: number): string | undefined {
    const { cipher } = this.#deps;
    if (cipher === undefined || put.length + remove.length === 0) return undefined;
    return sealEdits(editsOf(state, put, remove), { version: state.version + 1, atMs }, cipher);
  }

  /** Builds and validates the candidate for a change, or returns the reason to reject it. */
  async #plan(
    state: MeshState,
    { change, titles, onPlanned, problems, isByWriter = false, workLimit }: Computed,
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
      ...withNameAdvice(verdict.problems, change.put, candidate),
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
      ...lint(titles, candidate),
      ...unknownAccounts(change.put, candidate),
      ...broken,
    ];
    return ok({ candidate, warnings, adopt: verdict.adopt });
  }

  /** The configuration of the stored state. An error names the conflicting resources. */
  async current(): Promise<Result<Candidate, readonly Problem[]>> {
    return this.#candidates.ofStored(await this.#deps.store.state());
  }

  /** Warnings that explain why selected tasks have no identity. */
  taskWarnings(stored: MeshState): readonly Problem[] {
    return withAllWorkloads(stored).warnings;
  }

  async #publishStored(): Promise<void> {
    const candidate = this.#candidates.ofStored(await this.#deps.store.state());
    if (candidate.ok) await this.#publish(candidate.value);
    else {
      const reasons = candidate.error.map(({ reason }) => reason);
      this.#deps.log.error("stored resources conflict with each other", { reasons });
    }
  }

  async #publish(candidate: Candidate): Promise<void> {
    const { publication } = candidate;
    this.#candidates.markStored(candidate);
    this.#deps.hub.isRestorePending =
      (await this.#deps.store.secret(PENDING_RESTORE)) !== undefined;
    this.#deps.hub.publish(publication, await removedForAbsence(publication, this.#deps));
    this.onState?.(candidate.state);
    await this.onPublished?.();
  }
}

interface Computed extends OtherChange {
  readonly stage?: Stage | undefined;
  /** Present for an operator's change of resources. */
  readonly review?: ReviewRequest | undefined;
  readonly onPlanned?: (versions: Versions) => void;
  readonly change: Change;
  readonly results: readonly AppliedResource[];
  /** The resources for which the client wants warnings. */
  readonly titles: readonly string[];
  readonly problems: readonly Problem[];
  readonly isByWriter?: boolean;
  readonly workLimit?: WorkLimit | undefined;
}

/** Undefined: the check would cause only warnings. */
const roleCheckOf = ({ check, isDryRun, isForced }: ApplyRequest) =>
  isDryRun || isForced ? undefined : check;

function refusalOf(
  { isDryRun, undoes, isForced }: ApplyRequest,
  refused: readonly Problem[],
  skewProblems: readonly Problem[],
): Refusal | undefined {
  // Warnings may quote the earlier resources of an undo, so its dry run requires the role too.
  // Forcing overrides both checks, so a refusal lists the findings of both.
  if (refused.length > 0 && !isForced && (!isDryRun || undoes))
    return { code: "forbidden", problems: [...refused, ...skewProblems] };
  const isSkewed = skewProblems.some(({ severity }) => severity === "error");
  return isSkewed ? { code: "agents_cannot_run", problems: skewProblems } : undefined;
}

const storable = ({ isUnaudited, ...change }: Change) => ({
  ...change,
  actions: isUnaudited === true ? [] : change.actions,
  removeHosts: change.removeHosts ?? [],
  putDiscovered: change.putDiscovered ?? [],
  removeDiscovered: change.removeDiscovered ?? [],
});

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

const isAllUnchanged = ({ results }: ApplyResponse): boolean =>
  results.length > 0 && results.every(({ change }) => change === "unchanged");

function changeOf(
  before: ResourceDocument | undefined,
  now: ResourceDocument,
): "created" | "configured" | "unchanged" {
  if (before === undefined) return "created";
  return canonicalJson(before) === canonicalJson(now) ? "unchanged" : "configured";
}

/** The state as it will be once the change is committed. */
function stateAfter(state: MeshState, change: Change): MeshState {
  const version = state.version + 1;
  const put = change.put.map((document) => ({ document, revision: version }));
  const keyOfRow = ({ document }: StoredResource): string => keyText(keyOf(document));
  // In the store's order, so that a version is the same before and after a restart.
  return {
    ...state,
    version,
    resources: withRows(state.resources, keyOfRow, put, change.remove.map(keyText)),
    hosts: withRows(state.hosts, ({ name }) => name, change.putHosts, change.removeHosts),
    revocations: withRows(
      state.revocations ?? [],
      revocationKey,
      change.putRevocations ?? [],
      change.removeRevocations,
    ),
    staged: withRows(
      state.staged ?? [],
      ({ id }) => id,
      change.putStaged ?? [],
      change.removeStaged,
    ),
    ...afterDiscovered(state, change),
  };
}
