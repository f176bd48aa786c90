// Starts, advances and ends the steps of `meshctl adopt --apply`. The deadline is stored, so any
// server undoes an overdue step, even after a restart.

import { typeOf } from "../../agent/api/kinds.ts";
import { applySetOf, withApplySet } from "../../agent/api/operator/apply-set.ts";
import { sourceOf } from "../../agent/api/operator/discovered.ts";
import { refOf, titleOf } from "../../agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "../../agent/api/schema/constants.ts";
import {
  isPendingPhase,
  type StepReport,
  type StepReportResponse,
  type StepRequest,
  type StepView,
  stepTitle,
} from "../../agent/api/session/adoption.ts";
import type { Clock, Timer, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import { err, ok, type Problem, type Result } from "../../agent/base/result.ts";
import { checkDocuments } from "../changes/check-documents.ts";
import { withCreationTimes } from "../changes/creation-times.ts";
import type { Mesh } from "../changes/mesh.ts";
import { versionSkewProblems } from "../changes/version-skew.ts";
import {
  applyStepReport,
  callersOf,
  contentOf,
  isParty,
  mayProceed,
  NO_CHANGE,
  overdueNotes,
  PREPARES_MAX_MS,
  pendingIn,
  type StepChange,
  type StepHost,
  undoStep,
  updateStep,
  viewOf,
} from "../model/adoption-steps.ts";
import { undeclaredServices } from "../model/undeclared-services.ts";
import type { Hub } from "../push/hub.ts";
import type { MeshSessions } from "../push/mesh-sessions.ts";
import type { MeshState, StepRecord, Store } from "../store/store.ts";
import { StepClock } from "./adopt-clock.ts";

const CHECK_MS = 500;
const KINDS = ["Workload", "AuthorizationPolicy", "PeerAuthentication"];

export interface AdoptControllerDeps {
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly meshSessions: Pick<MeshSessions, "remoteCapabilities">;
  readonly store: Pick<Store, "state">;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
}

export interface StepRefusal {
  readonly message: string;
  readonly problems?: readonly Problem[];
}

const hasError = (problems: readonly Problem[]): boolean =>
  problems.some(({ severity }) => severity === "error");

export class AdoptController {
  readonly #deps: AdoptControllerDeps;
  #timer: Timer;
  #isUndoing = false;
  readonly #time: StepClock;

  /** Construct it after Mesh.open(). */
  constructor(deps: AdoptControllerDeps) {
    this.#deps = deps;
    this.#time = new StepClock(deps.clock, this.#published);
    this.#timer = this.#wait();
  }

  stop(): void {
    this.#timer.cancel();
  }

  get #published(): StepRecord | undefined {
    return pendingIn(this.#deps.hub.latest?.hosts ?? [])?.step;
  }

  /** Each host's latest step. */
  async views(): Promise<readonly StepView[]> {
    const { hosts } = await this.#deps.store.state();
    return hosts
      .filter((host): host is StepHost => host.step !== undefined)
      .map((host) => viewOf(host, this.#time.leftMs(host.step)));
  }

  /**
   * Validates the step as `apply` would, then requests its host to prepare. No resource changes
   * yet.
   */
  async start(request: StepRequest, by: string): Promise<Result<StepView, StepRefusal>> {
    const { mesh, hub, store, clock } = this.#deps;
    const { put: given, remove: names, ...checks } = request;
    const { documents, problems } = await checkDocuments(given);
    const remote = await this.#deps.meshSessions.remoteCapabilities();
    const all = [...problems, ...versionSkewProblems(documents, { hub, remote }, false)];
    if (hasError(all)) return err({ message: "the step's resources are invalid", problems: all });
    const foreign = documents.find(
      ({ kind, metadata }) =>
        !KINDS.includes(kind) || metadata.namespace !== checks.workload.namespace,
    );
    if (foreign !== undefined) return err({ message: `a step cannot apply ${titleOf(foreign)}` });
    const state = await store.state();
    const stored = new Map(state.resources.map(({ document }) => [refOf(document), document]));
    const nowMs = clock.wallMs();
    const { namespace } = checks.workload;
    const remove = names.map((name) => ({ ...typeOf("Workload"), namespace, name }));
    const refs = [...documents, ...remove.map((key) => ({ ...key, metadata: key }))].map(refOf);
    const content = contentOf(checks, [
      ...documents,
      ...refs.flatMap((one) => stored.get(one) ?? []),
    ]);
    const found = undeclaredServices(state).find(
      (one) =>
        (one.namespace ?? DEFAULT_NAMESPACE) === namespace && content.services.includes(one.name),
    );
    if (found !== undefined)
      return err({
        message: `the step would take over all traffic of the service ${found.name} from the source ${sourceOf(found)}: rename the service in the file, or declare it with \`meshctl apply\``,
      });
    const step: StepRecord = {
      id: crypto.randomUUID().slice(0, 13),
      by,
      checks,
      phase: "preparing",
      put: withCreationTimes(documents, stored, nowMs).map((one) =>
        withApplySet(one, applySetOf(stored.get(refOf(one)))),
      ),
      remove,
      content,
      isLocating: callersOf({ checks }).length > 0,
      replaces: documents.map(refOf).filter((ref) => stored.has(ref)),
      version: state.version,
      sinceMs: nowMs,
      untilMs: nowMs + PREPARES_MAX_MS,
      ready: [],
      passed: [],
      notes: [],
    };
    const whole = { put: step.put, remove: step.remove, putHosts: [], actions: ["adopt"] };
    const busy = this.#refuseStart(state, checks.host);
    if (busy !== undefined) return err({ message: busy });
    const dryRun = await mesh.change({ user: by, isDryRun: true }, () => whole);
    if (!dryRun.ok)
      return err({ message: "the step conflicts with the mesh's configuration", ...dryRun.error });
    return await this.#commit(by, step.id, (now) => {
      const host = now.hosts.find(({ name }) => name === checks.host);
      const refusal = this.#refuseStart(now, checks.host);
      if (host === undefined || refusal !== undefined) return refusal ?? "";
      return updateStep({ ...host, step }, {}, "preparing");
    });
  }

  /**
   * Confirms or undoes a step for an operator. A confirmed step becomes permanent only once its
   * host has reached the server.
   */
  decide(id: string, action: "confirm" | "undo", by: string) {
    return this.#commit(by, id, ({ hosts }) => {
      const host = hosts.find((one): one is StepHost => one.step?.id === id);
      if (host === undefined) return `there is no step ${id}`;
      const { phase, checks, notes } = host.step;
      if (!isPendingPhase(phase)) return `too late: ${stepTitle(checks)} is already ${phase}`;
      if (action === "undo") return undoStep(host, [`undone by ${by}`]);
      // Confirming disables the checks, so a confirmation meant for the previous step must not
      // apply to this one.
      if (phase === "preparing")
        return `too early: ${stepTitle(checks)} is not applied yet; try it, then confirm it`;
      if (host.step.confirmedBy !== undefined) return NO_CHANGE;
      const change = { confirmedBy: by, notes: [...notes, `confirmed by ${by}`] };
      return updateStep(host, change, "confirmed");
    });
  }

  /**
   * Handles a host's report. `from` is the host name from its certificate. A step that does not
   * involve the host is reported as undone.
   */
  async onReport(from: string, report: StepReport): Promise<StepReportResponse> {
    const { store, clock } = this.#deps;
    if (report.event === "running") return this.#timeOf(report.id);
    const ofReport = (step: StepRecord | undefined) =>
      step?.id === report.id && isParty(step, from);
    const before = pendingIn((await store.state()).hosts)?.step;
    // The operator who started the step is the author of its resources.
    const user = report.event === "confirmed" && before !== undefined ? before.by : `host/${from}`;
    if (ofReport(before))
      await this.#commit(user, report.id, (state) => {
        const host = pendingIn(state.hosts);
        if (host === undefined || !ofReport(host.step)) return NO_CHANGE;
        if (this.#isOverdue(host.step)) return undoStep(host, overdueNotes(host));
        return applyStepReport(state, host, from, report, clock.wallMs());
      });
    const step = (await store.state()).hosts.map((host) => host.step).find(ofReport);
    if (step === undefined) return { phase: "undone", mayProceed: false };
    return {
      phase: step.phase,
      mayProceed: mayProceed(step, report.event, this.#time.leftMs(step)),
    };
  }

  /** Every agent sends this query once per step, so it is served from memory. */
  #timeOf(id: string): StepReportResponse {
    const step = this.#published;
    if (step?.id !== id) return { phase: "undone", mayProceed: false };
    const leftMs = step.phase === "preparing" ? undefined : this.#time.leftMs(step);
    return { phase: step.phase, mayProceed: false, leftMs };
  }

  /** `compute` returns the change, or the reason to reject it. */
  async #commit(
    user: string,
    id: string,
    compute: (state: MeshState) => StepChange | string,
  ): Promise<Result<StepView, StepRefusal>> {
    let refusal: string | undefined;
    const done = await this.#deps.mesh.change({ user, isDryRun: false }, (state) => {
      const change = compute(state);
      refusal = typeof change === "string" ? change : undefined;
      return typeof change === "string" ? NO_CHANGE : change;
    });
    if (refusal !== undefined) return err({ message: refusal });
    if (!done.ok) return err({ message: "the mesh rejected this change", ...done.error });
    const view = (await this.views()).find((one) => one.id === id);
    return view === undefined ? err({ message: `there is no step ${id}` }) : ok(view);
  }

  #wait(): Timer {
    return this.#deps.timers.after(CHECK_MS, () => {
      this.#timer = this.#wait();
      void this.#undoOverdue();
    });
  }

  #isOverdue(step: StepRecord): boolean {
    return this.#time.leftMs(step) === 0;
  }

  async #undoOverdue(): Promise<void> {
    const { log } = this.#deps;
    const step = this.#published;
    if (step === undefined || this.#isUndoing || !this.#isOverdue(step)) return;
    this.#isUndoing = true;
    const done = await this.#commit("server", step.id, ({ hosts }) => {
      const host = pendingIn(hosts);
      const isOverdue = host !== undefined && this.#isOverdue(host.step);
      return isOverdue ? undoStep(host, overdueNotes(host)) : NO_CHANGE;
    }).catch((cause: unknown) => err({ message: String(cause) }));
    this.#isUndoing = false;
    if (!done.ok)
      log.error("failed to undo an overdue step; retrying", { reason: done.error.message });
  }

  #refuseStart({ hosts }: MeshState, host: string): string | undefined {
    if (!hosts.some(({ name }) => name === host)) return `no host ${host} has joined`;
    const pending = pendingIn(hosts);
    if (pending === undefined) return undefined;
    const { title, by, leftMs } = viewOf(pending, this.#time.leftMs(pending.step));
    return `${by} is adopting ${title}, with up to ${Math.ceil(leftMs / 1_000)} s left: wait, or run \`meshctl adopt --undo\``;
  }
}
