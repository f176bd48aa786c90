// The only write path to the mesh's state: read, compute, validate, commit, publish. Changes run
// one at a time on each server, and commit by compare-and-set against other servers. So agents
// receive only state that the store has acknowledged.

import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import type { Prediction } from "#agent/api/operator/prediction.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import { readRollout, titleOf } from "#agent/api/resource.ts";
import { rolloutStatusOf } from "#agent/api/schema/document.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { withoutProviderHeaders } from "#agent/api/telemetry/provider-headers.ts";
import { sleep, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { Serial } from "#agent/base/serial.ts";
import { pauseAfter } from "#agent/io/slices.ts";
import { type EditCheck, editsOf, refusedEdits } from "#registry/model/edits.ts";
import type { CgroupRoots } from "#registry/model/task-hosts.ts";
import type { TaskReport } from "#registry/model/task-report.ts";
import { authorCheck } from "#registry/peers/request-context.ts";
import { admitPlugins, type PluginDeps } from "#registry/plugins/admit-plugins.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import { revokeLeftHost } from "#registry/revocation/revocation-changes.ts";
import { isRollout, type RolloutUpdate } from "#registry/rollout/rollout-steps.ts";
import { isBefore, PENDING_RESTORE } from "#registry/store/rollback.ts";
import type {
  Access,
  AccessChange,
  DiscoveredChange,
  JoinVerdict,
  MeshState,
  Store,
  TokenRecord,
  TokenUse,
} from "#registry/store/store.ts";
import { removedForAbsence } from "./absent-removals.ts";
import { Candidates } from "./candidates.ts";
import { checkDocuments } from "./check-documents.ts";
import type { Candidate } from "./compile-hosts.ts";
import { linesOfDiscovered } from "./discovered-change.ts";
import { type ComputeHosts, releaseMachine, removeHost, setHostAddress } from "./host-changes.ts";
import { HostReports } from "./host-reports.ts";
import { planApply } from "./plan/apply-plan.ts";
import type {
  ApplyRequest,
  Author,
  Change,
  Computed,
  PlannedChange,
  Refusal,
} from "./plan/change.ts";
import { ChangeValidator, type ValidatorDeps } from "./plan/change-validator.ts";

const CONFLICT_RETRIES_MAX = 32;
/**
 * With several servers, each commit is followed by a pause of this many times its duration. A
 * server that lost the race needs that time to reread and recompute. Otherwise the winner's next
 * commit would always come first.
 */
const YIELD_PER_WORK = 2;
const YIELD_MAX_MS = 1_000;

export interface MeshDeps extends PluginDeps, ValidatorDeps {
  /** Absent: there is no other server. */
  readonly meshSessions?: Pick<MeshSessions, "remoteCapabilities">;
  /** Absent: hosts' reports are committed without pauses. */
  readonly timers?: Timers;
  /** Absent: dry runs predict nothing. */
  predict?(
    change: PlannedChange & Pick<ApplyRequest, "workLimit"> & { roles: readonly Role[] },
  ): Promise<Prediction>;
  /** Runs after each version is published to agents. */
  onPublished?(state: MeshState): void;
  readonly log: Log;
}

export class Mesh {
  readonly settings: MeshSettings;
  readonly #deps: MeshDeps;
  readonly #candidates: Candidates;
  readonly #validator: ChangeValidator;
  readonly #reports: HostReports<Result<ApplyResponse, Refusal>>;
  readonly #serial = new Serial();
  #yieldUntilMs = Number.NEGATIVE_INFINITY;

  constructor(
    config: { readonly settings: MeshSettings; readonly cgroupRoots?: CgroupRoots },
    deps: MeshDeps,
  ) {
    this.settings = config.settings;
    this.#deps = deps;
    this.#candidates = new Candidates(config.settings, {
      ...deps,
      forms: deps.hub.capabilities,
      cgroupRoots: config.cgroupRoots,
    });
    this.#validator = new ChangeValidator(config, { ...deps, candidates: this.#candidates });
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
    let versions: PlannedChange | undefined;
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
    onPlanned: (versions: PlannedChange) => void,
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
    const { hub, meshSessions, clock } = this.#deps;
    const agents = { hub, remote: await meshSessions?.remoteCapabilities() };
    const { documents, warnings } = admitted.value;
    const input = { documents, problems: [...problems, ...warnings], agents, onPlanned };
    const change = () =>
      this.#change(request, (state) =>
        planApply(state, request, { ...input, nowMs: clock.wallMs() }),
      );
    return this.#serial.run(async () => {
      const first = await change();
      if (!first.ok || request.isDryRun || !isAllUnchanged(first.value)) return first;
      return isBefore(first.value, await this.catchUp()) ? change() : first;
    });
  }

  /**
   * Updates this server's replica. An operator's command needs that if it may find nothing to change,
   * because only a commit notices a stale replica. Rejects if the store is unavailable.
   */
  catchUp(): ReturnType<Store["confirmedPosition"]> {
    return this.#deps.store.confirmedPosition();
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
        const stored = rolloutStatusOf(found);
        if (found === undefined || stored === undefined)
          return err({ code: "not_found", problems: [] });
        const refused = refusedEdits(
          check,
          [{ before: found, after: found, subject: found }],
          state,
        );
        if (refused.length > 0) return err({ code: "forbidden", problems: refused });
        const status = compute(readRollout(found), stored);
        const put = status === undefined ? [] : [{ ...found, status }];
        const actions = status === undefined ? [] : [`${titleOf(found)}: ${status.reason}`];
        const change = { put, remove: [], putHosts: [], actions };
        return ok({ change, problems: [] });
      }),
    );
  }

  /**
   * Changes resources and hosts in one transaction. `compute` is called again if another server
   * commits first.
   */
  change(
    by: Author & Pick<ApplyRequest, "waitsForPending">,
    compute: (state: MeshState) => Change | Promise<Change>,
  ): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() =>
      this.#change(by, async (state) => {
        const change = await compute(state);
        // A controller dry-runs an operator's step before it starts. Later commits and reverts must not fail a test.
        const review = by.isDryRun
          ? { ...by, edits: editsOf(state, change.put, change.remove) }
          : undefined;
        return ok({ change, problems: [], review, waitsForPending: by.waitsForPending });
      }),
    );
  }

  /** Stores a join token. `action` is the audit line. */
  addToken(token: TokenRecord, action?: string): Promise<void> {
    return this.#serial.run(async () => {
      const requireAuthor = authorCheck();
      await this.#deps.store.addToken(token, action, (access) =>
        requireAuthor(token.createdBy, access),
      );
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
      const requireAuthor = authorCheck();
      const changed = await this.#deps.store.changeAccess<E>((access) => {
        const computed = compute(access);
        if (computed.ok) requireAuthor(computed.value.user, access);
        return computed;
      });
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
      return ok({ change, problems: [] });
    });
  }

  /**
   * Removes a host: its grant, endpoints and session end, and its name becomes free. Its
   * certificates are revoked.
   */
  removeHost(name: string, user: string): Promise<Result<ApplyResponse, Refusal>> {
    return this.#serial.run(() =>
      this.#change({ user, isDryRun: false }, (state) => {
        const isLeaving = user === `host/${name}`;
        const changed =
          removeHost(name)(state.hosts) ??
          (isLeaving ? undefined : revokeLeftHost(state, name, this.#deps.clock.wallMs()));
        if (changed === undefined) return err({ code: "not_found", problems: [] });
        const released = isLeaving ? releaseMachine(name, state) : {};
        return ok({ change: { put: [], remove: [], ...changed, ...released }, problems: [] });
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
        return ok({ change, problems: [] });
      }),
    );
  }

  async #change(
    by: Author,
    compute: (state: MeshState) => Result<Computed, Refusal> | Promise<Result<Computed, Refusal>>,
  ): Promise<Result<ApplyResponse, Refusal>> {
    const { clock, timers, hub } = this.#deps;
    const waitMs = this.#yieldUntilMs - clock.nowMs();
    if (waitMs > 0 && hub.hasPeers && timers !== undefined) await sleep(timers, waitMs);
    for (let attempt = 0; attempt < CONFLICT_RETRIES_MAX; attempt++) {
      const startMs = clock.nowMs();
      const state = await this.#deps.store.state();
      // A revocation after this check creates a version, so the commit conflicts with it.
      const requireAuthor = authorCheck();
      requireAuthor(by.user, await this.#deps.store.access());
      const computed = await compute(state);
      if (!computed.ok) return computed;
      await pauseAfter(computed.value.change.actions.length);
      const planned = await this.#validator.validate(state, computed.value, by);
      if (!planned.ok) return planned;
      const { candidate, change, review, adopt } = planned.value;
      const { results = [] } = computed.value;
      const isEmpty = change.actions.length === 0;
      const { epoch, version } = by.isDryRun ? state : candidate.state;
      const done = ok({ epoch, version, results, ...review });
      if (isEmpty || by.isDryRun) return done;
      await pauseAfter(change.actions.length);
      const atMs = clock.wallMs();
      const sealedEdits = this.#validator.sealedEdits(state, change, atMs);
      await pauseAfter(change.actions.length);
      const committed = await this.#deps.store.commit({
        ...storable(change),
        sealedEdits,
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
      await this.#publish(candidate, change.actions.length);
      return done;
    }
    return err({ code: "conflict", problems: [] });
  }

  /** The configuration of the stored state. An error names the conflicting resources. */
  async current(): Promise<Result<Candidate, readonly Problem[]>> {
    return this.#candidates.ofStored(await this.#deps.store.state());
  }

  /** The configuration that agents receive. Undefined before open(). */
  get published(): Candidate | undefined {
    return this.#candidates.published;
  }

  /** The unprotected tasks of the published version, without the agents' findings. */
  get taskReport(): TaskReport {
    return this.#candidates.taskReport;
  }

  async #publishStored(): Promise<void> {
    const candidate = await this.#candidates.makeInSlices(await this.#deps.store.state());
    if (candidate.ok) await this.#publish(candidate.value);
    else {
      const reasons = candidate.error.map(({ reason }) => reason);
      this.#deps.log.error("stored resources conflict with each other", { reasons });
    }
  }

  async #publish(candidate: Candidate, changedRows = 0): Promise<void> {
    const { publication } = candidate;
    this.#candidates.markStored(candidate);
    await pauseAfter(changedRows);
    this.#deps.hub.isRestorePending =
      (await this.#deps.store.secret(PENDING_RESTORE)) !== undefined;
    this.#deps.hub.publish(publication, await removedForAbsence(publication, this.#deps));
    this.#deps.onPublished?.(candidate.state);
  }
}

const storable = ({ isUnaudited, ...change }: Change) => ({
  ...change,
  actions: isUnaudited === true ? [] : change.actions,
});

const isAllUnchanged = ({ results }: ApplyResponse): boolean =>
  results.every(({ change }) => change === "unchanged");
