// Starts, advances and ends the waves of `meshctl adopt --apply`. pending-changes.ts enforces their
// deadline.

import { typeOf } from "#agent/api/kinds.ts";
import type { StepReport } from "#agent/api/messages/host-requests.ts";
import { applySetOf, withApplySet } from "#agent/api/operator/apply-set.ts";
import type { ChangeAction } from "#agent/api/operator/change-phases.ts";
import { sourceOf } from "#agent/api/operator/discovered.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import {
  isPendingPhase,
  type StepReportResponse,
  type StepRequest,
  type StepView,
  WAVE_STEPS_MAX,
  type WaveRequest,
} from "#agent/api/session/adoption.ts";
import { type Clock, sleep, type Timers } from "#agent/base/clock.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { Serial } from "#agent/base/serial.ts";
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
import {
  keyOf,
  keyText,
  type MeshState,
  type StepRecord,
  type Store,
} from "#registry/store/store.ts";
import {
  applyStepReports,
  callersOf,
  contentOf,
  type HostStepReport,
  historyOf,
  isParty,
  mayProceed,
  merged,
  PREPARES_MAX_MS,
  pendingWave,
  updateStep,
  waveIn,
} from "./adoption-steps.ts";

const KINDS = ["Workload", "AuthorizationPolicy", "PeerAuthentication"];
/** For each host. An entry can have 5 KB of notes. */
const HISTORY_MAX = 3;
/** The reports of a wave are collected for this long. */
const BATCH_MS = 250;
/** Each report costs a TLS handshake, so the response to a repeated one waits up to this long for news. */
const HOLD_MAX_MS = 2_000;

export interface AdoptControllerDeps {
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly meshSessions: Pick<MeshSessions, "remoteCapabilities" | "olderServers">;
  readonly store: Pick<Store, "state">;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly pending: PendingChanges;
}

const hasError = (problems: readonly Problem[]): boolean =>
  problems.some(({ severity }) => severity === "error");

export class AdoptController {
  readonly #deps: AdoptControllerDeps;
  readonly #serial = new Serial();
  #batch: { readonly reports: HostStepReport[]; readonly stored: Promise<void> } | undefined;

  constructor(deps: AdoptControllerDeps) {
    this.#deps = deps;
  }

  /** Each host's latest steps, newest first. */
  async views(): Promise<readonly StepView[]> {
    const state = await this.#deps.store.state();
    const [running] = waveIn(state.hosts);
    const leftMs = running ? this.#deps.pending.leftMs(state, running.step.id) : 0;
    return state.hosts
      .flatMap((host) => historyOf(host, host.step && isPendingPhase(host.step.phase) ? leftMs : 0))
      .sort((a, b) => b.sinceMs - a.sinceMs)
      .map(({ view }) => ({ ...view, storeFault: this.#deps.pending.storeFaultOf(view.id) }));
  }

  /** A server of the previous release would run one step of a wave without the others' watchdogs. */
  async waveStepsMax(): Promise<number> {
    const { older } = await this.#deps.meshSessions.olderServers();
    return older.length === 0 ? WAVE_STEPS_MAX : 1;
  }

  /**
   * Validates the wave as `apply` would, then requests its hosts to prepare. No resource changes
   * yet. Resolves to the view of its first step.
   */
  async start(
    { others = [], ...first }: WaveRequest,
    author: Pick<StepRecord, "by" | "credential">,
  ): Promise<Result<StepView, PendingRefusal>> {
    const { mesh, store } = this.#deps;
    const requests = [first, ...others];
    if (others.length > 0 && others.length >= (await this.waveStepsMax()))
      return err({ message: "an older config server cannot run waves: run the command again" });
    const state = await store.state();
    const planned = await this.#records(requests, author, state);
    if (!planned.ok) return planned;
    const steps = planned.value;
    const [put, remove] = [steps.flatMap((one) => one.put), steps.flatMap((one) => one.remove)];
    const busy = this.#refuseStart(state, requests);
    if (busy !== undefined) return err({ message: busy });
    const whole = { put, remove, putHosts: [], actions: ["adopt"] };
    const dryRun = await mesh.change({ user: author.by, isDryRun: true }, () => whole);
    if (!dryRun.ok)
      return err({ message: "the step conflicts with the mesh's configuration", ...dryRun.error });
    const keys = [...put.map(keyOf), ...remove];
    const stored = storedAs(state.resources, keys);
    return await this.#commit(author.by, steps[0]?.id ?? "", (now) => {
      const refusal = this.#refuseStart(now, requests);
      if (refusal !== undefined) return refusal;
      const current = storedAs(now.resources, keys);
      if (keys.map(keyText).some((ref) => !isSameJson(current.get(ref), stored.get(ref))))
        return "an operator has just changed the step's resources: run the command again";
      return merged(
        now.hosts.flatMap((host) => {
          const step = steps.find(({ checks }) => checks.host === host.name);
          const history = step && historyOf(host).slice(0, HISTORY_MAX);
          return history ? updateStep({ ...host, step }, { history }, "preparing") : [];
        }),
      );
    });
  }

  async #records(
    requests: readonly StepRequest[],
    author: Pick<StepRecord, "by" | "credential">,
    state: MeshState,
  ): Promise<Result<StepRecord[], PendingRefusal>> {
    const { hub, clock, meshSessions } = this.#deps;
    const fleet = { hub, remote: await meshSessions.remoteCapabilities() };
    const [nowMs, discovered] = [clock.wallMs(), undeclaredServices(state)];
    const ids = requests.map(() => crypto.randomUUID().slice(0, 13));
    const wave = ids.length > 1 ? { id: ids[0] ?? "", size: ids.length } : undefined;
    const steps: StepRecord[] = [];
    const putLater = new Set<string>();
    for (const [at, { put: given, remove: names, ...checks }] of [
      ...requests.entries(),
    ].reverse()) {
      const { documents, problems } = await checkDocuments(given);
      const all = [...problems, ...(await versionSkewProblems(documents, fleet, false))];
      if (hasError(all)) return err({ message: "the step's resources are invalid", problems: all });
      const { namespace } = checks.workload;
      const foreign = documents.find(
        ({ kind, metadata }) => !KINDS.includes(kind) || metadata.namespace !== namespace,
      );
      if (foreign !== undefined) return err({ message: `a step cannot apply ${titleOf(foreign)}` });
      const remove = names.map((name) => ({ ...typeOf("Workload"), namespace, name }));
      const keys = [...documents.map(keyOf), ...remove];
      const stored = storedAs(state.resources, keys);
      const replaced = keys.flatMap((key) => stored.get(keyText(key)) ?? []);
      const content = contentOf(checks, [...documents, ...replaced]);
      const found = discovered.find(
        (one) =>
          (one.namespace ?? DEFAULT_NAMESPACE) === namespace && content.services.includes(one.name),
      );
      if (found !== undefined)
        return err({
          message: `the step would take over all traffic of the service ${found.name} from the source ${sourceOf(found)}: rename the service in the file, or declare it with \`meshctl apply\``,
        });
      const own = documents.filter((one) => !putLater.has(refOf(one)));
      for (const one of own) putLater.add(refOf(one));
      steps.unshift({
        id: ids[at] ?? "",
        ...author,
        checks,
        wave,
        phase: "preparing",
        put: withCreationTimes(own, stored, nowMs).map((one) =>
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
      });
    }
    return ok(steps);
  }

  /**
   * Confirms or undoes a step, with its wave, for an operator. A confirmed wave becomes permanent only
   * once its hosts have reached the server.
   */
  decide(id: string, action: ChangeAction, by: string) {
    return this.#commit(by, id, ({ hosts }) => {
      const view = hosts.flatMap((one) => historyOf(one)).find((one) => one.view.id === id)?.view;
      if (view === undefined) return `there is no step ${id}`;
      const wave = waveIn(hosts);
      const step = wave.find((host) => host.step.id === id)?.step;
      if (step === undefined) return `too late: ${view.title} is already ${view.phase}`;
      if (action === "abort")
        return pendingWave(wave)?.end("rolled_back", [`aborted by ${by}`], 0) ?? NO_CHANGE;
      // Confirming disables the checks, so a confirmation meant for the previous step must not
      // apply to this one.
      if (step.phase === "preparing")
        return `too early: ${view.title} is not applied yet; try it, then promote it`;
      if (step.confirmedBy !== undefined) return NO_CHANGE;
      return merged(
        wave.map((host) => {
          const notes = [...host.step.notes, `promoted by ${by}`];
          return updateStep(host, { confirmedBy: by, notes }, "promoted");
        }),
      );
    });
  }

  /**
   * Handles a host's report. `from` is the host name from its certificate. A step that does not
   * involve the host is reported as undone.
   */
  async onReport(from: string, report: StepReport): Promise<StepReportResponse> {
    const { store, pending, timers } = this.#deps;
    if (report.event === "running") return pending.timeOf(report.id);
    // Hosts repeat a report while they wait, and most of those change nothing.
    const sent = { ...report, from };
    const { putHosts } = applyStepReports(await store.state(), [sent], 0);
    if (putHosts.length > 0) await this.#add(sent, putHosts[0]?.step?.wave ? BATCH_MS : 0);
    const asks = report.event === "passed" || (report.event === "ready" && !report.listenAddresses);
    const isRepeat = asks && putHosts.length === 0;
    for (let heldMs = 0; ; heldMs += BATCH_MS) {
      const { isWaiting, ...response } = await this.#responseTo(sent);
      if (!isRepeat || !isWaiting || heldMs >= HOLD_MAX_MS) return response;
      await sleep(timers, BATCH_MS);
    }
  }

  /** `isWaiting`: the sender waits for other hosts of its wave. */
  async #responseTo({ id, event, from }: HostStepReport) {
    const { store, pending } = this.#deps;
    const state = await store.state();
    const step = state.hosts.find((host) => host.step?.id === id)?.step;
    if (step === undefined || !isParty(step, from))
      return { phase: "rolled_back", mayProceed: false, isWaiting: false } as const;
    const { phase, wave, checks } = step;
    const may = mayProceed(waveIn(state.hosts), id, event, pending.leftMs(state, id));
    const isWaiting = !may && wave !== undefined && from === checks.host && isPendingPhase(phase);
    return { phase, mayProceed: may, isWaiting };
  }

  /** Each version reaches every host, so the reports that arrive during one commit share the next. */
  #add(report: HostStepReport, waitMs: number): Promise<void> {
    this.#batch ??= { reports: [], stored: this.#serial.run(() => this.#commitBatch(waitMs)) };
    this.#batch.reports.push(report);
    return this.#batch.stored;
  }

  async #commitBatch(waitMs: number): Promise<void> {
    const { store, clock, pending, timers } = this.#deps;
    await sleep(timers, waitMs);
    const reports = this.#batch?.reports ?? [];
    this.#batch = undefined;
    const compute = (state: MeshState) => applyStepReports(state, reports, clock.wallMs());
    const [step, sender] = [waveIn((await store.state()).hosts)[0]?.step, reports[0]?.from];
    if (step === undefined) return;
    // The operator who started the step is the author of its resources.
    const isLast = reports.some(({ event }) => event === "confirmed");
    const machine = reports.every(({ from }) => from === sender)
      ? `host/${sender}`
      : "server/adopt";
    await pending.commit({ user: isLast ? step.by : machine }, step.id, compute);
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

  #refuseStart(state: MeshState, steps: readonly StepRequest[]): string | undefined {
    const absent = steps.find(({ host }) => !state.hosts.some(({ name }) => name === host));
    if (absent !== undefined) return `no host ${absent.host} has joined`;
    const [pending] = pendingOf(state);
    return pending && this.#deps.pending.busyMessage(pending);
  }
}
