// Advances and ends staged changes. Every server evaluates the reports of all hosts, and the first
// transaction wins. So the change needs neither the CLI nor the server that started it.
import type { ChangeAction } from "#agent/api/operator/change-phases.ts";
import { isPendingPhase } from "#agent/api/session/adoption.ts";
import type { StagedView } from "#agent/api/staging/staged-change.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type { Result } from "#agent/base/result.ts";
import {
  commitPending,
  NO_CHANGE,
  type PendingTransition,
} from "#registry/pending/pending-change.ts";
import type { PendingChanges, PendingRefusal } from "#registry/pending/pending-changes.ts";
import type { MeshState, StagedRecord, Store } from "#registry/store/store.ts";
import { chooseHosts } from "./canaries.ts";
import { type HostReport, type ReportsDeps, StageReports } from "./reports.ts";
import {
  deadlineMsOf,
  newestFirst,
  stagedChange,
  stagedIn,
  stagedViewOf,
  updateStaged,
} from "./staged-changes.ts";
import { isBaselineOver, probeVerdict, verdictOf } from "./verdict.ts";

export interface StageControllerDeps extends ReportsDeps {
  readonly mesh: { readonly settings: { readonly trustDomain: string } };
  readonly pending: PendingChanges;
  readonly store: Pick<Store, "state">;
  readonly clock: Clock;
  readonly log: Log;
}

type Transition = (state: MeshState) => PendingTransition;

export class StageController {
  readonly reports: StageReports;
  readonly #deps: StageControllerDeps;
  /** When this server first saw each current stage, on the monotonic clock, by its `phaseVersion`. */
  #seenAtMs: ReadonlyMap<number, number> = new Map();
  #isChecking = false;

  constructor(deps: StageControllerDeps) {
    this.#deps = deps;
    this.reports = new StageReports(deps);
    deps.pending.onCheck = () => void this.#check();
  }

  async views(): Promise<readonly StagedView[]> {
    const state = await this.#deps.store.state();
    const { pending } = this.#deps;
    return newestFirst(state).map((one) => ({
      ...stagedViewOf(one, pending.leftMs(state, one.id)),
      storeFault: pending.storeFaultOf(one.id),
    }));
  }

  /** Commits or rolls back the change at once. The caller has checked the operator's role. */
  decide(
    id: string,
    action: ChangeAction,
    author: { readonly user: string; readonly isByWriter: boolean },
  ): Promise<Result<undefined, PendingRefusal>> {
    const { pending, clock } = this.#deps;
    return pending.commit(author, id, (state) => {
      const record = state.staged?.find((one) => one.id === id);
      if (record === undefined) return `there is no staged change ${id}`;
      if (!isPendingPhase(record.phase))
        return `too late: the change ${id} is already ${record.phase}`;
      const change = stagedChange(state, record);
      return action === "abort"
        ? change.end("rolled_back", [`aborted by ${author.user}`], clock.wallMs())
        : commitPending(state, change, [`promoted by ${author.user}`], clock.wallMs());
    });
  }

  async #check(): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    const failures = await this.#advanceAll().catch((cause: unknown) => [String(cause)]);
    this.#isChecking = false;
    for (const reason of failures)
      if (reason !== undefined)
        this.#deps.log.error("failed to advance a staged change; retrying", { reason });
  }

  async #advanceAll(): Promise<(string | undefined)[]> {
    const { store, clock } = this.#deps;
    const state = await store.state();
    const records = stagedIn(state);
    this.#seenAtMs = new Map(
      records.map(({ phaseVersion }) => [
        phaseVersion,
        this.#seenAtMs.get(phaseVersion) ?? clock.nowMs(),
      ]),
    );
    return Promise.all(records.map((record) => this.#advance(record, state).catch(String)));
  }

  /** Resolves to the reason for a failure. */
  async #advance(record: StagedRecord, state: MeshState): Promise<string | undefined> {
    const { clock, pending } = this.#deps;
    const { id, phaseVersion, by: user, isByWriter } = record;
    const reports = await this.reports.all(id);
    const elapsedMs = clock.nowMs() - (this.#seenAtMs.get(phaseVersion) ?? clock.nowMs());
    const transition =
      record.phase === "preparing"
        ? this.#afterBaseline(record, reports, elapsedMs, state)
        : this.#afterStage(record, reports, elapsedMs);
    if (transition === undefined) return undefined;
    const done = await pending.commit({ user, isByWriter }, id, (now) =>
      stagedIn(now).some((one) => one.phaseVersion === phaseVersion) ? transition(now) : NO_CHANGE,
    );
    return done.ok ? undefined : (done.error.problems?.[0]?.reason ?? done.error.message);
  }

  #afterBaseline(
    record: StagedRecord,
    reports: readonly HostReport[],
    elapsedMs: number,
    { hosts }: MeshState,
  ): Transition | undefined {
    if (!isBaselineOver(reports, hosts.length, elapsedMs - record.stageMs)) return undefined;
    const nowMs = this.#deps.clock.wallMs();
    const probes = probeVerdict(record.checks, reports);
    if (probes.is === "roll_back") return rollBack(record, probes.notes, nowMs);
    const members = hosts.map(({ name }) => name);
    const chosen = chooseHosts(record.checks, reports, members);
    const next = {
      ...record,
      ...chosen,
      notes: probes.notes,
      untilMs: nowMs + deadlineMsOf(record),
    };
    const { canaries } = chosen;
    if (canaries.length > 0)
      return (state) =>
        updateStaged(state, { ...next, phase: "applying" }, `sent to ${canaries.join(", ")}`);
    const why = record.checks.withoutCanaries ?? "no affected host reported traffic";
    return toAllHosts({ ...next, notes: [...next.notes, `no canary stage: ${why}`] });
  }

  #afterStage(
    record: StagedRecord,
    reports: readonly HostReport[],
    elapsedMs: number,
  ): Transition | undefined {
    const verdict = verdictOf(record, reports, elapsedMs, this.#deps.mesh.settings.trustDomain);
    const nowMs = this.#deps.clock.wallMs();
    if (verdict.is === "wait") return undefined;
    if (verdict.is === "roll_back") return rollBack(record, verdict.notes, nowMs);
    if (record.phase === "applying") return toAllHosts(record);
    for (const rise of verdict.ignored ?? [])
      this.#deps.log.debug("ignored a rise during a staged change", { id: record.id, rise });
    return (state) => commitPending(state, stagedChange(state, record), verdict.notes, nowMs);
  }
}

const rollBack =
  (record: StagedRecord, notes: readonly string[], nowMs: number): Transition =>
  (state) =>
    stagedChange(state, record).end("rolled_back", notes, nowMs);

const toAllHosts =
  (record: StagedRecord): Transition =>
  (state) =>
    updateStaged(state, { ...record, phase: "watching" }, "sent to all hosts");
