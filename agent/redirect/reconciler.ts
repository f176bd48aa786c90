// Reconciles the host's redirect rules with the snapshot. It applies everything when rules change,
// and single set elements when only endpoints change.

import { dirname } from "node:path";
import { SLACK_MS, type Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { Serial } from "#agent/base/serial.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { renewCachedReads } from "#agent/os/files/cached-reads.ts";
import { listListening } from "#agent/os/host/listening.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import type { ReportedCalls } from "#agent/os/tcp/original-destinations.ts";
import { isNamed } from "#agent/policy/lookup/process-selectors.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { FIREWALLD } from "#agent/redirect/guard/rules/tproxy.ts";
import { routeDevices } from "./backends/device-routes.ts";
import { dormantTables } from "./backends/iptables-kernel.ts";
import { failIfKilled } from "./backends/killed-programs.ts";
import { DriftDetector, type KernelRules } from "./drift-detector.ts";
import { applyGuarded, type Growth, type GuardConntrack } from "./guard/apply.ts";
import { resetBypasses } from "./guard/bypasses.ts";
import { chooseBackend, type SupportedInput } from "./guard/capabilities.ts";
import { closedAddresses } from "./guard/closed-addresses.ts";
import { restoreConntrackEntries } from "./guard/conntrack-restore.ts";
import { OpenPorts } from "./guard/fail-open-ports.ts";
import {
  closeContainers,
  listAntiSpoofing,
  restartGrace,
  restrictToSupported,
} from "./guard/guard.ts";
import { listLeftoverTables } from "./guard/leftover-tables.ts";
import { MeshNameCapture, removeMeshNames } from "./guard/mesh-names.ts";
import type { GuardOwnerConfig } from "./guard/owner-process.ts";
import { listRefused } from "./guard/refused.ts";
import { isRemoved } from "./guard/removal.ts";
import { withRedirectLock } from "./lock.ts";
import { OldConnections } from "./old-connections.ts";
import type { RedirectInput } from "./plan/input.ts";
import type { RedirectPlan } from "./plan/plan.ts";
import { PlannedRedirect } from "./planned-redirect.ts";
import {
  guardOwnerConfigOf,
  type HostOwners,
  ownersText,
  type RedirectSettings,
  redirectInputOf,
  usersOf,
} from "./redirect-input.ts";
import { isWithheld, optionsInForce, storeOptions } from "./undo-records.ts";
import { VirtualSources, type VirtualSourcesDeps } from "./virtual-sources.ts";

/** Poll interval for users and slices that were added, removed or recreated. */
const POLL_EVERY_MS = 1_000;
/**
 * Poll interval while a workload's cgroup is missing. Until it is found, a task that starts there
 * connects without its identity.
 */
const TASK_POLL_MS = 100;
/** Number of such fast polls after a change. A cgroup that no rule can match stays missing. */
const TASK_POLLS_MAX = 600;
/**
 * Poll interval if no workload has a named owner. Bridges are normally reported by the kernel
 * (agent/os/host/host-changes.ts).
 */
const SLOW_POLL_MS = 10_000;

const NAMES_UNGUARDED = {
  message: "mesh names will reach the host's resolvers while the agent is down",
  hint: "check that the kernel has the module nft_hash",
};

export interface RedirectReconcilerDeps {
  readonly kernel: KernelRules;
  readonly conntrack: GuardConntrack;
  /** Connections of local programs that were redirected to this agent. */
  redirectedCalls(): Promise<ReportedCalls>;
  hostAddresses(): readonly string[];
  readonly meshAddress: VirtualSourcesDeps["meshAddress"];
  readonly files: StateFiles;
  readonly runner: Runner;
  readonly owners: HostOwners;
  readonly timers: Timers;
  readonly log: Log;
  /** Called after a repair. DNS queries may have bypassed the agent until now. */
  onRepaired?(): void;
  /** Called once new connections follow this snapshot's selectors, as resolved in `workloads`. */
  onApplied?(snapshot: Snapshot, workloads: RedirectInput["workloads"]): void;
}

export class RedirectReconciler {
  #settings: RedirectSettings;
  readonly #deps: RedirectReconcilerDeps;
  readonly #runner: Runner;
  readonly #polls: PeriodicTask;
  /** Fingerprint of the owners at the last attempt. */
  #owners = "";
  /** The workloads of that attempt. */
  #workloads: RedirectInput["workloads"] = [];
  /** Remaining fast polls. */
  #taskPollsLeft = 0;
  #backend: RedirectPlan["backend"] | undefined;
  #applied: PlannedRedirect | undefined;
  /** Serializes changes. The firewall programs would wait for each other's locks anyway. */
  readonly #queue = new Serial();
  readonly #driftDetector: DriftDetector;
  readonly #old: OldConnections;
  readonly #open: OpenPorts;
  readonly #names: MeshNameCapture;
  /** Outside the queue, because a large mesh has many names, and only an absent agent needs them. */
  readonly #namesTask: PeriodicTask;
  readonly #sources: VirtualSources;
  /** The closed addresses of containers, and the handles of the tables that got them. */
  #closedContainers = "";
  #snapshot: Snapshot | undefined;
  /** The newest snapshot, which may still wait in the queue. A change of the host must not queue an older one behind it. */
  #newest: Snapshot | undefined;
  /** The host's addresses when the device routes were last updated. */
  #addresses = "";
  #isStopped = false;
  /** `again`: another packet was dropped after the running search had begun. */
  #conntrackRestore: "idle" | "running" | "again" = "idle";
  /** The last config version that it began to apply. */
  #version = "";
  /** See GuardResult. */
  #weakness: string | undefined;
  /** All rules were compared, and some were created or repaired. */
  #hasChanged = false;
  /** Set if the last change concerned only endpoints. */
  #growth: Growth | undefined;
  /** The cached result of the kernel probes, and the input that it is valid for. */
  #probed: { readonly key: string; readonly able: SupportedInput } | undefined;
  problem: string | undefined;
  /**
   * The last change failed. Otherwise `problem` describes only a limitation of this host, such as
   * an old kernel.
   */
  hasFailed = false;
  /** See ResolvedInput. */
  missing: readonly string[] = [];
  conflicts: readonly string[] = [];

  constructor(settings: RedirectSettings, deps: RedirectReconcilerDeps) {
    this.#settings = settings;
    this.#deps = deps;
    this.#runner = deps.runner;
    this.#open = new OpenPorts(deps.runner);
    this.#names = new MeshNameCapture({
      guardOwner: this.#guardOwner,
      runner: deps.runner,
      afterGuardChanges: () => this.#queue.run(async () => undefined),
    });
    this.#namesTask = new PeriodicTask({ warning: NAMES_UNGUARDED }, deps, () =>
      this.#captureNames(),
    );
    this.#sources = new VirtualSources(deps);
    this.#driftDetector = new DriftDetector({
      ...deps,
      listRefused: (seconds) => listRefused(seconds, deps.runner),
      listLeftoverTables: () =>
        this.#applied === undefined ? [] : listLeftoverTables(this.#applied.rules, deps.runner),
      remove: () => this.#open.close(),
      isRemoved: () => isRemoved(this.#guardOwner),
      repair: async () => void (await this.repair()),
      restoreConntrack: () => this.#restoreConntrack(),
    });
    this.#old = new OldConnections({
      log: deps.log,
      uidOf: (user) => deps.owners.uidOf(user),
      listListening: () => listListening(deps.runner),
      cut: (guarded) => resetBypasses(guarded, settings.agentUid, deps.runner),
    });
    this.#polls = new PeriodicTask({}, deps, () => this.#pollOwners());
  }

  get #guardOwner(): GuardOwnerConfig {
    return guardOwnerConfigOf(this.#settings);
  }
  get backend(): RedirectSettings["backend"] {
    return this.#backend ?? this.#settings.backend;
  }
  /** False while another program's change is being repaired. */
  get isIntact(): boolean {
    return this.#driftDetector.isIntact;
  }
  get isApplied(): boolean {
    return this.#applied !== undefined;
  }
  /**
   * `meshctl host redirect remove` was run. There is no redirect or guard until the next config version.
   */
  get isRemoved(): boolean {
    return isRemoved(this.#guardOwner);
  }
  /** A `meshctl host redirect apply` was undone. New config versions do not install rules either. */
  get isWithheld(): boolean {
    return isWithheld(this.#stateDir);
  }
  /** The settings in effect. An undone `meshctl host redirect apply` overrides the agent's options. */
  get settings(): RedirectSettings {
    return optionsInForce(this.#stateDir, this.#settings);
  }
  get #stateDir(): string {
    return dirname(this.#settings.guardPipe);
  }
  /** Connections that the guard has rejected since its rules were created. */
  get refused(): number {
    return this.#driftDetector.refused;
  }
  get guard(): RedirectPlan["guard"] | undefined {
    return this.#applied?.rules.guard;
  }
  /** The rules, unless they are known not to be in effect. */
  get settled(): RedirectPlan | undefined {
    const isOff = this.#isStopped || this.hasFailed || this.isRemoved || this.isWithheld;
    return isOff || !this.isIntact ? undefined : this.#applied?.rules;
  }
  get plan(): RedirectPlan | undefined {
    return this.#applied?.whole();
  }

  /** Resolves when the kernel matches this snapshot. After an error the previous rules remain. */
  apply(snapshot: Snapshot): Promise<Result<void, string>> {
    this.#isStopped = false;
    this.#newest = snapshot;
    return this.#queue.run(() => this.#reconcile(snapshot));
  }

  /**
   * Sets the resolvers whose DNS queries are captured. No rule changes before the first snapshot,
   * or if `hasSets`.
   */
  async useResolvers(
    resolvers: readonly string[],
    hasSets: boolean,
  ): Promise<Result<void, string>> {
    this.#settings = { ...this.#settings, resolvers };
    if (hasSets) void this.#namesTask.request();
    if (hasSets || this.#snapshot === undefined || this.#isStopped) return ok(undefined);
    return await this.apply(this.#newest ?? this.#snapshot);
  }

  useSearchDomains(searchDomains: readonly string[]): void {
    this.#settings = { ...this.#settings, searchDomains };
    void this.#namesTask.request();
  }

  async #captureNames(): Promise<void> {
    const [plan, snapshot] = [this.#applied?.rules, this.#snapshot];
    if (plan === undefined || snapshot === undefined) return;
    if (this.#isStopped || this.isRemoved || this.isWithheld) return;
    if (this.#names.chains.some((chain) => this.#deps.kernel.chainState(chain) === undefined))
      this.#names.forget();
    const done = await this.#names.apply(plan, this.settings, snapshot);
    // This task holds no lock, so a removal may have run meanwhile.
    if (this.isRemoved) await removeMeshNames(this.#runner);
    else if (!done.ok) throw new Error(done.error);
  }

  /**
   * Checks immediately instead of at the next poll, because another program may have changed the
   * host.
   */
  hostChanged(): void {
    void this.updateSources();
    this.#driftDetector.checkNow();
    this.#updateDeviceRoutes();
    if (this.#names.isApplied) void this.#namesTask.request();
    if (!this.#polls.isStopped) this.#pollOwners();
    this.containersChanged();
  }

  containersChanged(): void {
    this.#queue.enqueue(() => this.#closeContainers());
  }

  async #closeContainers(): Promise<void> {
    if (!this.settled?.guard.hasBridges || this.#snapshot === undefined) return;
    const { kernel, owners, log } = this.#deps;
    const addresses = closedAddresses(
      this.#snapshot.workloads,
      owners.containers?.() ?? [],
      owners.bridges(),
    );
    const handles = ["ironmesh_guard", "ironmesh_guard_copy"].map(
      (table) => kernel.tableState({ family: "inet", table })?.handle,
    );
    const key = `${handles} ${JSON.stringify(addresses)}`;
    if (key === this.#closedContainers) return;
    const done = await closeContainers(addresses, this.#guardOwner, this.#runner);
    if (done.ok) this.#closedContainers = key;
    else log.warn("failed to close containers' own addresses", { reason: done.error });
  }

  /** See VirtualSources. */
  async updateSources(mayBeNew = false): Promise<void> {
    if (this.#applied === undefined || this.#isStopped || this.isRemoved || this.isWithheld) return;
    await this.#sources.update(this.#applied.rules.routes, mayBeNew);
  }

  /** Updates the per-device routes after an address change. A full apply does this too. */
  #updateDeviceRoutes(): void {
    const addresses = this.#deps.hostAddresses().join();
    if (addresses === this.#addresses || this.#applied === undefined || this.isRemoved) return;
    this.#addresses = addresses;
    const { families } = this.#applied.rules;
    this.#queue.enqueue(() =>
      withRedirectLock(
        this.#guardOwner,
        async () => {
          if (this.isRemoved) return;
          const routed = await failIfKilled(this.#runner, async (watched) =>
            ok(await routeDevices(families, watched)),
          );
          if (!routed.ok) void this.repair();
        },
        () => {
          this.#addresses = ""; // the next change of the host tries again
        },
      ),
    );
  }

  async #reconcile(snapshot: Snapshot, isRepair = false): Promise<Result<void, string>> {
    this.#cancel();
    this.#snapshot = snapshot;
    // The checks are cancelled, so an exception must also lead to a repair.
    const result = await this.#apply(snapshot, isRepair ? undefined : this.#applied).catch(
      (cause) => err(`internal error: ${messageOf(cause)}`),
    );
    this.hasFailed = !result.ok;
    if (result.ok) this.#deps.onApplied?.(snapshot, this.#workloads);
    this.problem = result.ok ? result.value : result.error;
    if (result.ok && !this.isRemoved && !this.isWithheld)
      await this.#old.update(snapshot, isRepair);
    if (!this.#isStopped) this.#resumeChecks(snapshot, result.ok);
    if (result.ok) void this.#namesTask.request();
    if (result.ok) await this.#closeContainers();
    if (result.ok) await this.updateSources(isRepair || this.#hasChanged);
    return result.ok ? ok(undefined) : result;
  }

  #resumeChecks(snapshot: Snapshot, isApplied: boolean): void {
    const rules = isApplied ? this.#applied?.rules : undefined;
    if (rules === undefined) this.#driftDetector.scheduleRepair();
    else if (this.#growth === undefined)
      this.#driftDetector.start(rules, this.#open.table, this.#hasChanged);
    else this.#driftDetector.onEndpointsChanged(rules, this.#open.table, this.#growth);
    this.#schedulePoll(snapshot);
  }

  /** The reason why the planned rules are not in effect, if there is one. */
  get failure(): string | undefined {
    if (this.hasFailed) return this.problem;
    if (this.problem === undefined || this.#applied === undefined) return undefined;
    return dormantTables(this.#applied.rules, this.#runner)[0];
  }

  /** Stops all checks. The rules stay installed. */
  stop(): void {
    this.#isStopped = true;
    this.#cancel();
  }

  /** Stops for good. Only this process can remove its fail-open ports, and the successor has its own. */
  handOver(): void {
    this.stop();
    this.#queue.enqueue(() => this.#open.close());
  }

  /** Resumes after stop(). */
  resume(): void {
    this.#isStopped = false;
    this.#names.forget(); // a successor may have replaced the table
    void this.repair();
  }

  #cancel(): void {
    this.#polls.stop();
    this.#driftDetector.stop();
  }

  /** See listAntiSpoofing(). Returns false if the rules are not ours to change now. */
  listAntiSpoofing(devices: readonly string[], replaces: boolean): Promise<boolean> {
    const list = async (): Promise<boolean> => {
      if (this.settled === undefined) return false;
      await listAntiSpoofing(devices, replaces, this.#guardOwner, this.#runner);
      return true;
    };
    return this.#queue.run(() => withRedirectLock(this.#guardOwner, list, () => false));
  }

  /**
   * Compares everything with the kernel, rather than only the changes of a config version. Returns
   * true if it had to change something.
   */
  repair(): Promise<boolean> {
    return this.#queue.run(async () => {
      if (this.#snapshot === undefined || this.#isStopped) return false;
      const hadProblem = this.problem;
      const repaired = await this.#reconcile(this.#snapshot, true);
      if (!repaired.ok && repaired.error !== hadProblem)
        this.#deps.log.error("failed to restore the redirect rules; trying again", {
          reason: repaired.error,
        });
      this.#deps.onRepaired?.();
      return this.#hasChanged;
    });
  }

  async #restoreConntrack(): Promise<void> {
    const isIdle = this.#conntrackRestore === "idle";
    this.#conntrackRestore = "again";
    if (!isIdle) return;
    while (this.#conntrackRestore === "again") {
      this.#conntrackRestore = "running";
      if (this.#applied !== undefined) await this.#restoreEntries(this.#applied.whole());
    }
    this.#conntrackRestore = "idle";
  }

  async #restoreEntries(plan: RedirectPlan): Promise<void> {
    const { conntrack, hostAddresses, log } = this.#deps;
    const known = {
      own: hostAddresses(),
      redirected: () => this.#deps.redirectedCalls(),
    };
    const done = await restoreConntrackEntries(conntrack, plan, known, this.#runner);
    if (!done.ok) {
      log.error("cannot restore lost conntrack entries; the guard resets their connections", {
        reason: done.error,
      });
      return;
    }
    const { redirected, cut } = done.value;
    if (redirected > 0) await restartGrace(this.#guardOwner, this.#runner);
    if (redirected > 0)
      log.warn("restored lost conntrack entries (conntrack -F?); their connections continue", {
        connections: redirected,
      });
    if (cut > 0)
      log.warn(
        "cannot restore some lost conntrack entries; reset their connections so that clients reconnect",
        {
          connections: cut,
        },
      );
  }

  #schedulePoll(snapshot: Snapshot): void {
    const mayChange =
      snapshot.taskHost || snapshot.workloads.some(({ selector }) => isNamed(selector));
    const isAwaited = this.#taskPollsLeft-- > 0;
    const afterMs = isAwaited ? TASK_POLL_MS : mayChange ? POLL_EVERY_MS : SLOW_POLL_MS;
    this.#polls.start().schedule(afterMs, isAwaited ? 0 : SLACK_MS);
  }

  #pollOwners(): void {
    const snapshot = this.#snapshot;
    if (snapshot === undefined) return;
    if (this.#hostFingerprint(snapshot) === this.#owners) this.#schedulePoll(snapshot);
    else void this.#applyHostChange(snapshot);
  }

  /** A fingerprint of the host facts that the plan depends on. */
  #hostFingerprint(snapshot: Snapshot): string {
    const hasFirewalld = this.#deps.kernel.chainState(FIREWALLD) !== undefined;
    return `${hasFirewalld} ${ownersText(snapshot, this.#deps.owners)}`;
  }

  async #applyHostChange(snapshot: Snapshot): Promise<void> {
    const { log } = this.#deps;
    const done = await this.apply(this.#newest ?? snapshot);
    if (!done.ok) log.error("failed to apply the redirect rules", { reason: done.error });
    else
      log.info(
        "updated the redirect: a workload's user, slice or cgroup, a bridge or firewalld changed",
        {
          missing: this.missing,
        },
      );
  }

  /** On success, returns the guard's limitations on this host, if any. */
  async #apply(
    snapshot: Snapshot,
    before: PlannedRedirect | undefined,
  ): Promise<Result<string | undefined, string>> {
    const backend = await this.chooseBackend();
    if (!backend.ok) return backend;
    await renewCachedReads(); // users and undo records
    await this.#deps.owners.prefetchUsers?.(usersOf(snapshot));
    this.#owners = this.#hostFingerprint(snapshot);
    const { settings } = this;
    const resolved = redirectInputOf(snapshot, settings, backend.value, this.#deps.owners);
    const isTaskMissing = snapshot.workloads.some(
      ({ selector }, i) =>
        selector.is === "cgroups" && resolved.input.workloads[i]?.owner === undefined,
    );
    if (!isTaskMissing) this.#taskPollsLeft = 0;
    else if (resolved.missing.join() !== this.missing.join()) this.#taskPollsLeft = TASK_POLLS_MAX;
    this.missing = resolved.missing;
    if (resolved.conflicts.join() !== this.conflicts.join() && resolved.conflicts.length > 0)
      this.#deps.log.error("cannot redirect a Workload: its user or port conflicts", {
        conflicts: resolved.conflicts,
      });
    this.conflicts = resolved.conflicts;
    if (before === undefined) this.#probed = undefined;
    const able = await this.#restrictToSupported(resolved.input);
    if (!able.ok) return able;
    this.#workloads = able.value.input.workloads;
    const plan = PlannedRedirect.of(able.value.input, snapshot, resolved.input.workloads);
    if (!plan.ok) return plan;
    const done = await withRedirectLock(
      this.#guardOwner,
      () => this.#change(plan.value, before, `${snapshot.epoch}.${snapshot.version}`),
      err,
    );
    if (!done.ok) return done;
    if (this.#applied === plan.value) storeOptions(this.#deps.files, settings);
    const weaknesses = [able.value.weakness, this.#weakness].filter((one) => one !== undefined);
    return ok(weaknesses.length === 0 ? undefined : weaknesses.join("; "));
  }

  /** The probes start two programs, so a version that changes only endpoints reuses them. */
  async #restrictToSupported({
    endpoints,
    ...rest
  }: RedirectInput): Promise<Result<SupportedInput, string>> {
    const key = `${this.#owners} ${JSON.stringify(rest)}`;
    const known = this.#probed?.key === key ? this.#probed.able : undefined;
    if (known !== undefined) return ok({ input: { ...known.input, endpoints } });
    const probed = await restrictToSupported({ ...rest, endpoints }, this.#runner);
    if (!probed.ok) return probed;
    const able = probed.value;
    // A probe may have failed by chance, so results with limitations are not cached.
    this.#probed = able.weakness === undefined ? { key, able } : undefined;
    return probed;
  }

  async #change(
    planned: PlannedRedirect,
    before: PlannedRedirect | undefined,
    version: string,
  ): Promise<Result<void, string>> {
    const { isRemoved } = this;
    this.#hasChanged = false;
    this.#growth = undefined;
    if (this.#isStopped) return ok(undefined); // a successor is responsible for the rules now
    if (this.isWithheld) return ok(undefined);
    // The operator removed this version's redirect. Neither a repair nor a host change reinstalls
    // it.
    if (isRemoved && version === this.#version) return ok(undefined);
    this.#version = version;
    const change = planned.changeFrom(isRemoved ? undefined : before);
    if (!change.ok) return change;
    const { plan, known } = change.value;
    // A port that moves from one table to the other is in both during the change.
    const { openPorts } = plan.guard;
    const isWider = this.#applied?.rules.guard.openPorts.every((port) => openPorts.includes(port));
    const first = isWider === false ? ok(false) : await this.#open.apply(plan);
    const isRepair = planned.isSameAs(this.#applied);
    const { conntrack } = this.#deps;
    const how = { isRepair, conntrack };
    const done = await applyGuarded(plan, known, this.#guardOwner, this.#runner, how);
    if (!done.ok) return done;
    const { removedTables: tables } = done.value;
    if (tables !== undefined)
      this.#deps.log.warn("removed unplanned nftables tables with the mesh's prefix", { tables });
    const opened = first.ok ? await this.#open.apply(plan) : first;
    if (!opened.ok) return opened;
    this.#applied = planned;
    this.#growth = done.value.growth;
    if ("weakness" in done.value) this.#weakness = done.value.weakness;
    this.#hasChanged = "weakness" in done.value && done.value.hasChanged;
    return ok(undefined);
  }

  /** The choice is cached after the first success. */
  async chooseBackend(): Promise<Result<RedirectPlan["backend"], string>> {
    if (this.#backend === undefined) {
      const wanted = this.#settings.backend;
      const chosen = wanted === "auto" ? await chooseBackend(this.#runner) : ok(wanted);
      if (!chosen.ok) return chosen;
      this.#backend = chosen.value;
    }
    return ok(this.#backend);
  }
}
