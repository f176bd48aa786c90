// Starts, advances and ends the steps of `meshctl adopt --apply`. pending-changes.ts enforces their
// deadline.

import { typeOf } from "#agent/api/kinds.ts";
import type { StepReport } from "#agent/api/messages/host-requests.ts";
import { applySetOf, withApplySet } from "#agent/api/operator/apply-set.ts";
import type { ChangeAction } from "#agent/api/operator/change-phases.ts";
import { sourceOf } from "#agent/api/operator/discovered.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import {
  type StepReportResponse,
  type StepRequest,
  type StepView,
  stepTitle,
} from "#agent/api/session/adoption.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { checkDocuments } from "#registry/changes/check-documents.ts";
import { withCreationTimes } from "#registry/changes/creation-times.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { versionSkewProblems } from "#registry/changes/version-skew.ts";
import { storedAs } from "#registry/model/edits.ts";
import { undeclaredServices } from "#registry/model/undeclared-services.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { NO_CHANGE, type PendingTransition } from "#registry/pending/pending-change.ts";
import type { PendingChanges, PendingRefusal } from "#registry/pending/pending-changes.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import { keyOf, type MeshState, type StepRecord, type Store } from "#registry/store/store.ts";
import {
  applyStepReport,
  callersOf,
  contentOf,
  historyOf,
  isParty,
  mayProceed,
  PREPARES_MAX_MS,
  pendingIn,
  undoStep,
  updateStep,
} from "./adoption-steps.ts";

const KINDS = ["Workload", "AuthorizationPolicy", "PeerAuthentication"];
/** For each host. An entry can have 5 KB of notes. */
const HISTORY_MAX = 3;

export interface AdoptControllerDeps {
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly meshSessions: Pick<MeshSessions, "remoteCapabilities">;
  readonly store: Pick<Store, "state">;
  readonly clock: Clock;
  readonly pending: PendingChanges;
}

const hasError = (problems: readonly Problem[]): boolean =>
  problems.some(({ severity }) => severity === "error");

export class AdoptController {
  readonly #deps: AdoptControllerDeps;

  constructor(deps: AdoptControllerDeps) {
    this.#deps = deps;
  }

  /** Each host's latest steps, newest first. */
  async views(): Promise<readonly StepView[]> {
    const state = await this.#deps.store.state();
    return state.hosts
      .flatMap((host) =>
        historyOf(host, host.step && this.#deps.pending.leftMs(state, host.step.id)),
      )
      .sort((a, b) => b.sinceMs - a.sinceMs)
      .map(({ view }) => ({ ...view, storeFault: this.#deps.pending.storeFaultOf(view.id) }));
  }

  /**
   * Validates the step as `apply` would, then requests its host to prepare. No resource changes
   * yet.
   */
  async start(
    request: StepRequest,
    { by, credential }: Pick<StepRecord, "by" | "credential">,
  ): Promise<Result<StepView, PendingRefusal>> {
    const { mesh, hub, store, clock } = this.#deps;
    const { put: given, remove: names, ...checks } = request;
    const { documents, problems } = await checkDocuments(given);
    const remote = await this.#deps.meshSessions.remoteCapabilities();
    const all = [...problems, ...(await versionSkewProblems(documents, { hub, remote }, false))];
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
      credential,
      checks,
      phase: "preparing",
      put: withCreationTimes(documents, stored, nowMs).map((one) =>
        withApplySet(one, applySetOf(stored.get(refOf(one)))),
      ),
      remove,
      content,
      isLocating: callersOf({ checks }).length > 0,
      version: state.version,
      sinceMs: nowMs,
      untilMs: nowMs + PREPARES_MAX_MS,
      ready: [],
      passed: [],
      notes: [],
      history: [],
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
      const current = storedAs(now.resources, [...documents.map(keyOf), ...remove]);
      if (refs.some((ref) => !isSameJson(current.get(ref), stored.get(ref))))
        return "an operator has just changed the step's resources: run the command again";
      const history = historyOf(host).slice(0, HISTORY_MAX);
      return updateStep({ ...host, step }, { history }, "preparing");
    });
  }

  /**
   * Confirms or undoes a step for an operator. A confirmed step becomes permanent only once its
   * host has reached the server.
   */
  decide(id: string, action: ChangeAction, by: string) {
    return this.#commit(by, id, ({ hosts }) => {
      const view = hosts.flatMap((one) => historyOf(one)).find((one) => one.view.id === id)?.view;
      if (view === undefined) return `there is no step ${id}`;
      const host = pendingIn(hosts);
      if (host?.step.id !== id) return `too late: ${view.title} is already ${view.phase}`;
      const { phase, checks, notes } = host.step;
      if (action === "abort") return undoStep(host, [`aborted by ${by}`]);
      // Confirming disables the checks, so a confirmation meant for the previous step must not
      // apply to this one.
      if (phase === "preparing")
        return `too early: ${stepTitle(checks)} is not applied yet; try it, then promote it`;
      if (host.step.confirmedBy !== undefined) return NO_CHANGE;
      const change = { confirmedBy: by, notes: [...notes, `promoted by ${by}`] };
      return updateStep(host, change, "promoted");
    });
  }

  /**
   * Handles a host's report. `from` is the host name from its certificate. A step that does not
   * involve the host is reported as undone.
   */
  async onReport(from: string, report: StepReport): Promise<StepReportResponse> {
    const { store, clock, pending } = this.#deps;
    if (report.event === "running") return pending.timeOf(report.id);
    const ofReport = (step: StepRecord | undefined) =>
      step?.id === report.id && isParty(step, from);
    const before = pendingIn((await store.state()).hosts)?.step;
    // The operator who started the step is the author of its resources.
    const user = report.event === "confirmed" && before !== undefined ? before.by : `host/${from}`;
    if (ofReport(before))
      await this.#commit(user, report.id, (state) => {
        const host = pendingIn(state.hosts);
        if (host === undefined || !ofReport(host.step)) return NO_CHANGE;
        return applyStepReport(state, host, from, report, clock.wallMs());
      });
    const after = await store.state();
    const step = after.hosts.map((host) => host.step).find(ofReport);
    if (step === undefined) return { phase: "rolled_back", mayProceed: false };
    return {
      phase: step.phase,
      mayProceed: mayProceed(step, report.event, pending.leftMs(after, step.id)),
    };
  }

  /** `compute` returns the change, or the reason to reject it. */
  async #commit(
    user: string,
    id: string,
    compute: (state: MeshState) => PendingTransition | string,
  ): Promise<Result<StepView, PendingRefusal>> {
    const done = await this.#deps.pending.commit({ user }, id, compute);
    if (!done.ok) return done;
    const view = (await this.views()).find((one) => one.id === id);
    return view === undefined ? err({ message: `there is no step ${id}` }) : ok(view);
  }

  #refuseStart(state: MeshState, host: string): string | undefined {
    if (!state.hosts.some(({ name }) => name === host)) return `no host ${host} has joined`;
    const [pending] = pendingOf(state);
    return pending && this.#deps.pending.busyMessage(pending);
  }
}
