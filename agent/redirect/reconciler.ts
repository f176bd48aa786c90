// Keeps the host's redirect as the snapshot wants it: whole when rules change, one element at a time when only endpoints do.
import { dirname } from "node:path";
import type { Timer, Timers } from "../base/clock.ts";
import type { Log } from "../base/log.ts";
import { ok, type Result } from "../base/result.ts";
import type { ConntrackSocket } from "../os/netlink/conntrack-socket.ts";
import type { Runner } from "../os/process/exec.ts";
import type { ToldCalls } from "../os/tcp/original-destinations.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import { chooseBackend } from "./backends/apply.ts";
import { routeDevices } from "./backends/device-routes.ts";
import { type KernelRules, RedirectWatch } from "./drift-detector.ts";
import { applyGuarded, type Growth } from "./guard/apply.ts";
import { cutBypasses } from "./guard/bypasses.ts";
import type { Able } from "./guard/capabilities.ts";
import { remindConntrack } from "./guard/conntrack-restore.ts";
import { OpenPorts } from "./guard/fail-open-ports.ts";
import { FIREWALLD } from "./guard/firewalld.ts";
import { withinAbilities } from "./guard/guard.ts";
import type { HolderPlace } from "./guard/owner-process.ts";
import { listRefused } from "./guard/refused.ts";
import { isRemoved } from "./guard/removal.ts";
import { changeAlone } from "./lock.ts";
import { OldConnections } from "./old-connections.ts";
import type { RedirectInput } from "./plan/input.ts";
import type { RedirectPlan } from "./plan/plan.ts";
import { PlannedRedirect } from "./planned-redirect.ts";
import {
  type HostOwners,
  holderPlaceOf,
  ownersText,
  type RedirectSettings,
  redirectInputOf,
  usersOf,
} from "./redirect-input.ts";
import { isWithheld, noteOptions, optionsInForce } from "./undo-records.ts";

/** How often it is looked whether a user or a slice came, went or was made anew. */
const LOOK_EVERY_MS = 1_000;
/** The same while a workload's cgroup is missing: a task that starts there calls without its identity until then. */
const LOOK_FOR_TASK_MS = 100;
/** How many such looks follow a change. A cgroup that no rule can match stays missing. */
const LOOKS_FOR_TASK_MAX = 600;
/** The same where none is named: the kernel tells of bridges (agent/os/host/host-changes.ts), if it can. */
const LOOK_SELDOM_MS = 10_000;

export interface RedirectKeeperDeps {
  readonly kernel: KernelRules;
  readonly conntrack: Pick<ConntrackSocket, "remind" | "knows" | "forgetUnanswered">;
  /** Connections of local programs that came to this agent by the redirect. */
  redirectedCalls(): Promise<ToldCalls>;
  hostAddresses(): readonly string[];
  readonly runner: Runner;
  readonly owners: HostOwners;
  readonly timers: Timers;
  readonly log: Log;
  /** Names may have gone past the agent until now. */
  onRepaired?(): void;
}

export class RedirectKeeper {
  #settings: RedirectSettings;
  readonly #deps: RedirectKeeperDeps;
  readonly #runner: Runner;
  #look: Timer | undefined;
  /** What the owners of the last attempt were, as text. */
  #owners = "";
  /** Quick looks that are left. */
  #looksForTask = 0;
  #backend: RedirectPlan["backend"] | undefined;
  #applied: PlannedRedirect | undefined;
  /** One change at a time: the kernel's tools would wait for each other's locks anyway. */
  #queue: Promise<unknown> = Promise.resolve();
  readonly #watch: RedirectWatch;
  readonly #old: OldConnections;
  readonly #open: OpenPorts;
  #snapshot: Snapshot | undefined;
  /** The newest snapshot, which may still wait in the queue. A change of the host must not queue an older one behind it. */
  #newest: Snapshot | undefined;
  /** When devices were looked at last. */
  #addresses = "";
  #isResting = false;
  #isReminding = false;
  /** The last version that it began to apply. */
  #version = "";
  /** See Guarded. */
  #weakness: string | undefined;
  /** All rules were compared, and some were made or mended. */
  #hasChanged = false;
  /** The last change concerned only endpoints. */
  #growth: Growth | undefined;
  /** The last probes of the kernel, and the input that they hold for. */
  #probed: { readonly key: string; readonly able: Able } | undefined;
  problem: string | undefined;
  /** The last change failed. Otherwise `problem` names only a limit of this host, such as an old kernel. */
  hasFailed = false;
  /** See ResolvedInput. */
  missing: readonly string[] = [];
  conflicts: readonly string[] = [];

  constructor(settings: RedirectSettings, deps: RedirectKeeperDeps) {
    this.#settings = settings;
    this.#deps = deps;
    this.#runner = deps.runner;
    this.#open = new OpenPorts(deps.runner);
    this.#watch = new RedirectWatch({
      ...deps,
      listRefused: (seconds) => listRefused(seconds, deps.runner),
      remove: () => this.#open.close(),
      isRemoved: () => isRemoved(this.#place),
      repair: () => this.#repair(),
      remind: () => this.#remind(),
    });
    this.#old = new OldConnections({
      log: deps.log,
      cut: (guarded) => cutBypasses(guarded, settings.agentUid, deps.runner),
    });
  }

  get #place(): HolderPlace {
    return holderPlaceOf(this.#settings);
  }
  get backend(): string {
    return this.#backend ?? this.#settings.backend;
  }
  /** False while another program's change is being repaired. */
  get isIntact(): boolean {
    return this.#watch.isIntact;
  }
  get isApplied(): boolean {
    return this.#applied !== undefined;
  }
  /** By `meshctl redirect remove`: neither redirect nor guard is there until the next version. */
  get isRemoved(): boolean {
    return isRemoved(this.#place);
  }
  /** By an undone `meshctl redirect apply`: no version installs rules either. */
  get isWithheld(): boolean {
    return isWithheld(this.#stateDir);
  }
  /** The settings that decide the rules now: an undone `meshctl redirect apply` overrules the agent's options. */
  get settings(): RedirectSettings {
    return optionsInForce(this.#stateDir, this.#settings);
  }
  get #stateDir(): string {
    return dirname(this.#settings.guardPipe);
  }
  /** Connections that the guard refused since its rules were made. */
  get refused(): number {
    return this.#watch.refused;
  }
  get plan(): RedirectPlan | undefined {
    return this.#applied?.whole();
  }

  /** Resolves when the kernel is as this snapshot wants it; an error leaves what was. */
  follow(snapshot: Snapshot): Promise<Result<void, string>> {
    this.#isResting = false;
    this.#newest = snapshot;
    const done = this.#queue.then(() => this.#follow(snapshot));
    this.#queue = done;
    return done;
  }

  /** In whose place names are answered from now on. Before the first snapshot, and where `hasSets`, no rule changes. */
  async useResolvers(
    resolvers: readonly string[],
    hasSets: boolean,
  ): Promise<Result<void, string>> {
    this.#settings = { ...this.#settings, resolvers };
    if (hasSets || this.#snapshot === undefined || this.#isResting) return ok(undefined);
    return await this.follow(this.#newest ?? this.#snapshot);
  }

  /** Another program may have changed the host: looks now instead of in a second. */
  hostChanged(): void {
    this.#watch.lookNow();
    this.#followDevices();
    if (this.#look !== undefined && this.#snapshot !== undefined)
      this.#lookAtOwners(this.#snapshot);
  }

  /** Applying all rules does it too. */
  #followDevices(): void {
    const addresses = this.#deps.hostAddresses().join();
    if (addresses === this.#addresses || this.#applied === undefined || this.isRemoved) return;
    this.#addresses = addresses;
    const { families } = this.#applied.rules;
    this.#queue = this.#queue.then(() =>
      changeAlone(this.#place, async () => {
        if (!this.isRemoved) await routeDevices(families, this.#runner);
      }),
    );
  }

  async #follow(snapshot: Snapshot, isRepair = false): Promise<Result<void, string>> {
    this.#cancel();
    this.#snapshot = snapshot;
    const result = await this.#apply(snapshot, isRepair ? undefined : this.#applied);
    this.hasFailed = !result.ok;
    this.problem = result.ok ? result.value : result.error;
    if (result.ok && !this.isRemoved && !this.isWithheld)
      await this.#old.follow(snapshot, isRepair);
    if (!this.#isResting) this.#goOn(snapshot, result.ok);
    return result.ok ? ok(undefined) : result;
  }

  #goOn(snapshot: Snapshot, isApplied: boolean): void {
    const rules = isApplied ? this.#applied?.rules : undefined;
    if (rules === undefined) this.#watch.beginAgain();
    else if (this.#growth === undefined)
      this.#watch.begin(rules, this.#open.table, this.#hasChanged);
    else this.#watch.goOn(rules, this.#open.table, this.#growth);
    this.#lookSoon(snapshot);
  }

  /** Rules stay as they are; nobody looks any more. */
  stop(): void {
    this.#isResting = true;
    this.#cancel();
  }

  /** After stop(). */
  resume(): void {
    this.#isResting = false;
    void this.#repair();
  }

  #cancel(): void {
    this.#look?.cancel();
    this.#look = undefined;
    this.#watch.stop();
  }

  /** Compares all of it with the kernel, not only what is new in a version. */
  async #repair(): Promise<void> {
    const done = this.#queue.then(async () => {
      if (this.#snapshot === undefined || this.#isResting) return;
      const hadProblem = this.problem;
      const repaired = await this.#follow(this.#snapshot, true);
      if (!repaired.ok && repaired.error !== hadProblem)
        this.#deps.log.error("failed to restore the redirect rules; trying again every 5 s", {
          reason: repaired.error,
        });
      this.#deps.onRepaired?.();
    });
    this.#queue = done;
    await done;
  }

  async #remind(): Promise<void> {
    if (this.#applied === undefined || this.#isReminding) return;
    this.#isReminding = true;
    const { conntrack, hostAddresses, log } = this.#deps;
    const known = {
      own: ["127.0.0.1", "::1", ...hostAddresses()],
      told: () => this.#deps.redirectedCalls(),
    };
    const done = await remindConntrack(conntrack, this.#applied.whole(), known, this.#runner);
    this.#isReminding = false;
    if (!done.ok) {
      log.error("conntrack forgot connections, which hang now", { reason: done.error });
      return;
    }
    const { told, cut } = done.value;
    if (told > 0)
      log.warn("conntrack forgot connections (conntrack -F?); they go on by the redirect", {
        connections: told,
      });
    if (cut > 0)
      log.warn(
        "conntrack forgot connections that cannot be restored; reset them, so that clients reconnect",
        {
          connections: cut,
        },
      );
  }

  #lookSoon(snapshot: Snapshot): void {
    // Uids and gids as numbers are never missing, nor do they change.
    const isNamed = snapshot.workloads.some(({ selector: { is } }) =>
      ["user", "slice", "cgroups", "container"].includes(is),
    );
    const isAwaited = this.#looksForTask-- > 0;
    const afterMs = isAwaited ? LOOK_FOR_TASK_MS : isNamed ? LOOK_EVERY_MS : LOOK_SELDOM_MS;
    this.#look = this.#deps.timers.after(afterMs, () => this.#lookAtOwners(snapshot));
  }

  #lookAtOwners(snapshot: Snapshot): void {
    this.#look?.cancel();
    if (this.#hostText(snapshot) === this.#owners) this.#lookSoon(snapshot);
    else void this.#followChange(snapshot);
  }

  /** Changes when what the plan asks of this host does. */
  #hostText(snapshot: Snapshot): string {
    const hasFirewalld = this.#deps.kernel.chainState(FIREWALLD) !== undefined;
    return `${hasFirewalld} ${ownersText(snapshot, this.#deps.owners)}`;
  }

  async #followChange(snapshot: Snapshot): Promise<void> {
    const { log } = this.#deps;
    const done = await this.follow(this.#newest ?? snapshot);
    if (!done.ok) log.error("the redirect is not as it should be", { reason: done.error });
    else
      log.info("a workload's user, slice or cgroup, a container bridge or firewalld came or went", {
        missing: this.missing,
      });
  }

  /** Gives what the guard does not withstand here, if anything. */
  async #apply(
    snapshot: Snapshot,
    before: PlannedRedirect | undefined,
  ): Promise<Result<string | undefined, string>> {
    const backend = await this.chooseBackend();
    if (!backend.ok) return backend;
    await this.#deps.owners.learn?.(usersOf(snapshot));
    this.#owners = this.#hostText(snapshot);
    const { settings } = this;
    const resolved = redirectInputOf(snapshot, settings, backend.value, this.#deps.owners);
    const isTaskMissing = snapshot.workloads.some(
      ({ selector }, i) =>
        selector.is === "cgroups" && resolved.input.workloads[i]?.owner === undefined,
    );
    if (!isTaskMissing) this.#looksForTask = 0;
    else if (resolved.missing.join() !== this.missing.join())
      this.#looksForTask = LOOKS_FOR_TASK_MAX;
    this.missing = resolved.missing;
    if (resolved.conflicts.join() !== this.conflicts.join() && resolved.conflicts.length > 0)
      this.#deps.log.error("a Workload cannot be as it says", { conflicts: resolved.conflicts });
    this.conflicts = resolved.conflicts;
    if (before === undefined) this.#probed = undefined;
    const able = await this.#withinAbilities(resolved.input);
    const plan = PlannedRedirect.of(able.input, snapshot, resolved.input.workloads);
    if (!plan.ok) return plan;
    const done = await changeAlone(this.#place, () =>
      this.#change(plan.value, before, `${snapshot.epoch}.${snapshot.version}`),
    );
    if (!done.ok) return done;
    if (this.#applied === plan.value)
      noteOptions({ stateDir: this.#stateDir, uid: settings.agentUid }, settings);
    const weaknesses = [able.weakness, this.#weakness].filter((one) => one !== undefined);
    return ok(weaknesses.length === 0 ? undefined : weaknesses.join("; "));
  }

  /** The probes start two programs, so a version that changes only endpoints reuses them. */
  async #withinAbilities({ endpoints, ...rest }: RedirectInput): Promise<Able> {
    const key = `${this.#owners} ${JSON.stringify(rest)}`;
    const known = this.#probed?.key === key ? this.#probed.able : undefined;
    if (known !== undefined) return { input: { ...known.input, endpoints } };
    const able = await withinAbilities({ ...rest, endpoints }, this.#runner);
    // A probe may have failed by chance, so limits are not cached.
    const isFull = able.weakness === undefined && able.input.guardsByIptables === undefined;
    this.#probed = isFull ? { key, able } : undefined;
    return able;
  }

  async #change(
    planned: PlannedRedirect,
    before: PlannedRedirect | undefined,
    version: string,
  ): Promise<Result<void, string>> {
    const { isRemoved } = this;
    this.#hasChanged = false;
    this.#growth = undefined;
    if (this.#isResting) return ok(undefined); // a successor changes the rules now
    if (this.isWithheld) return ok(undefined);
    // The operator removed this version's redirect: neither a repair nor a change of the host brings it back.
    if (isRemoved && version === this.#version) return ok(undefined);
    this.#version = version;
    const change = planned.changeFrom(isRemoved ? undefined : before);
    if (!change.ok) return change;
    const { plan, known } = change.value;
    // A port that goes from one table to the other is in both meanwhile.
    const { openPorts } = plan.guard;
    const isWider = this.#applied?.rules.guard.openPorts.every((port) => openPorts.includes(port));
    const first = isWider === false ? ok(false) : await this.#open.follow(plan);
    const isRepair = planned.isSameAs(this.#applied);
    const { conntrack } = this.#deps;
    const how = { isRepair, conntrack };
    const done = await applyGuarded(plan, known, this.#place, this.#runner, how);
    if (!done.ok) return done;
    const opened = first.ok ? await this.#open.follow(plan) : first;
    if (!opened.ok) return opened;
    this.#applied = planned;
    this.#growth = done.value.growth;
    if ("weakness" in done.value) this.#weakness = done.value.weakness;
    this.#hasChanged = "weakness" in done.value && done.value.hasChanged;
    return ok(undefined);
  }

  /** Always the same once it was known. */
  async chooseBackend(): Promise<Result<RedirectPlan["backend"], string>> {
    if (this.#backend === undefined) {
      const wanted = this.#settings.backend;
      const chosen =
        wanted === "auto"
          ? await chooseBackend(this.#runner)
          : { ok: true as const, value: wanted };
      if (!chosen.ok) return chosen;
      this.#backend = chosen.value;
    }
    return { ok: true, value: this.#backend };
  }
}
