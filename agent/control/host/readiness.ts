// Runs the readiness probes of this host's workloads, and reports changes to the config server.
// Clients then skip endpoints that are not ready. All maps are keyed by probeNameOf().

import {
  blockingProbes,
  type NamedProbe,
  workloadOfProbe,
} from "#agent/api/ironmesh/workload-probes.ts";
import type { ReadinessRequest } from "#agent/api/messages/host-requests.ts";
import type { ProbesReport } from "#agent/api/messages/probes-report.ts";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Result } from "#agent/base/result.ts";
import type { RequestFailure } from "#agent/control/client/server-client.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";
import type { RunProbe } from "./run-probe.ts";

export const RETRY_MS = 5_000;
/** Interval for repeating the report, because a server may have lost it. */
export const REPEAT_MS = 600_000;

export interface ReadinessDeps {
  readonly timers: Timers;
  readonly log: Log;
  readonly runProbe: RunProbe;
  report(request: Omit<ReadinessRequest, "addresses">): Promise<Result<unknown, RequestFailure>>;
  /** A probe has reached a threshold, and clients should query the result. */
  announce(): void;
  /** The last results of the agent process that this one replaces. */
  readonly inherited?: ReadinessByKey | undefined;
  /** Receives each new value of Snapshot.ownReadiness. */
  publish(own: ReadinessByKey): void;
}

export class Readiness implements Subsystem {
  readonly #deps: ReadinessDeps;
  readonly #probers = new Map<string, AppProber>();
  /** The probes of workloads that left this host, which are not yet reported to the server. */
  readonly #gone = new Set<string>();
  readonly #task: PeriodicTask;
  #workloads: Snapshot["workloads"] = [];
  #isReporting = false;
  #hasChanges = false;
  /** The server delays this host's reports, because an app is flapping. */
  #isDamped = false;
  /** The probes that have changed since the last accepted report. Only their announcements are damped. */
  readonly #changed = new Set<string>();
  #published: ReadinessByKey;
  /** See OwnReadiness. A report that the server delays does not count, so that flapping stays damped. */
  isUnreported = false;

  constructor(deps: ReadinessDeps) {
    this.#deps = deps;
    this.#published = deps.inherited ?? {};
    this.#task = new PeriodicTask({}, deps, () => this.#report());
  }

  get warnings(): readonly AgentWarning[] {
    const failureOf = (name: string): string | undefined => {
      const prober = this.#probers.get(name);
      return prober?.isReady === true ? undefined : prober?.reason;
    };
    return this.#workloads
      .flatMap(({ probes = [] }) => blockingProbes(probes, (name) => failureOf(name) !== undefined))
      .map(({ name }) => ({
        code: "app_not_ready",
        message: `the app of ${name} is not ready: ${failureOf(name)}`,
        hint: "find out why its probe fails; clients skip this host until it passes",
      }));
  }

  get failures(): ProbesReport["failures"] {
    return [...this.#probers].flatMap(([name, { reason }]) => (reason ? { name, reason } : []));
  }

  /** True if the probe is ready, and its latest run passed. */
  isPassing(probe: string): boolean {
    const prober = this.#probers.get(probe);
    return prober?.isReady === true && prober.reason === undefined;
  }

  /** See OwnReadiness. A client may have missed a drain, so a drained workload is never ready. */
  resultOf(probe: string): boolean | undefined {
    const isReady = this.#probers.get(probe)?.isReady;
    const own = this.#workloads.find(({ probes }) => probes?.some(({ name }) => name === probe));
    return isReady && own?.isDrained ? undefined : isReady;
  }

  resume(): void {
    this.activated({ workloads: this.#workloads });
  }

  /** A ready app attracts requests, and the agent cannot reach it before the rules are applied. */
  activated({ workloads }: Pick<Snapshot, "workloads">): void {
    this.#workloads = workloads;
    const wanted = new Map(this.#probes.map((probe) => [probe.name, probe]));
    const present = new Set(workloads.map(({ namespace, name }) => `${namespace}/${name}`));
    for (const name of this.#gone) if (present.has(workloadOfProbe(name))) this.#gone.delete(name);
    for (const [name, prober] of this.#probers) {
      const probe = wanted.get(name);
      if (probe !== undefined && prober.isOf(probe.spec)) continue;
      prober.stop();
      this.#probers.delete(name);
      // Without its probe the app still serves, and other hosts may have a version with the probe.
      if (present.has(workloadOfProbe(name))) continue;
      this.#gone.add(name);
      this.#onChange();
    }
    for (const [name, probe] of wanted) {
      if (this.#probers.has(name)) continue;
      this.#probers.set(
        name,
        new AppProber(probe, this.#deps, (isNew) => this.#onResult(name, isNew)),
      );
    }
    this.#publish();
  }

  get #probes(): readonly NamedProbe[] {
    return this.#workloads.flatMap(({ probes = [] }) => probes);
  }

  #onResult(name: string, isChange: boolean): void {
    this.#publish();
    if (!isChange) return;
    this.#onChange();
    if (!(this.#isDamped && this.#changed.has(name))) this.#deps.announce();
    this.#changed.add(name);
  }

  /**
   * After an upgrade or an edit, the last result applies until a threshold is reached. Without one, a
   * first success counts before `successThreshold`, so that a restarted agent soon admits clients.
   */
  #publish(): void {
    const own: Record<string, boolean> = {};
    for (const [name, prober] of this.#probers) {
      const isReady = prober.isReady ?? this.#published[name] ?? (prober.hasPassed || undefined);
      if (isReady !== undefined) own[name] = isReady;
    }
    if (JSON.stringify(own) !== JSON.stringify(this.#published)) this.#deps.publish(own);
    this.#published = own;
  }

  stop(): void {
    this.#task.stop();
    for (const prober of this.#probers.values()) prober.stop();
    this.#probers.clear();
  }
  readonly pause = this.stop;

  #onChange(): void {
    this.#hasChanges = true;
    this.#task.start(); // a report from before a pause may still be in flight
    if (!this.#isReporting) void this.#task.request();
  }

  async #report(): Promise<void> {
    this.#isReporting = true;
    this.isUnreported ||= this.#hasChanges; // an unreachable server fails only after a timeout
    this.#hasChanges = false;
    const gone = [...this.#gone];
    const named = (isReady: boolean): string[] =>
      [...this.#probers].flatMap(([name, prober]) => (prober.isReady === isReady ? name : []));
    const result = await this.#deps.report({
      ready: named(true),
      unready: [...named(false), ...gone],
    });
    this.#isReporting = false;
    this.#isDamped = !result.ok && result.error.is === "too_soon";
    this.isUnreported = !result.ok && !this.#isDamped;
    if (result.ok) this.#changed.clear();
    if (result.ok) for (const name of gone) this.#gone.delete(name);
    else this.#deps.log.debug("cannot report readiness to the config server", { ...result.error });
    if (result.ok && this.#hasChanges) void this.#task.request();
    else this.#task.schedule(waitAfter(result));
  }
}

function waitAfter(result: Result<unknown, RequestFailure>): number {
  if (result.ok) return REPEAT_MS;
  return result.error.is === "too_soon" ? result.error.retryAfterMs : RETRY_MS;
}

const positive = (given: number | undefined, otherwise: number): number => given || otherwise;

/** Runs one probe periodically. */
class AppProber {
  readonly #name: string;
  readonly #isOfService: boolean;
  readonly #probe: ReadinessProbe;
  readonly #text: string;
  readonly #deps: ReadinessDeps;
  readonly #onRun: (isChange: boolean) => void;
  readonly #task: PeriodicTask;
  /** Consecutive results of each kind. */
  #successes = 0;
  #failures = 0;
  /** Undefined until a threshold is reached. Until then, the server's last state applies. */
  isReady: boolean | undefined;
  /** Why the last probe failed. */
  reason: string | undefined;

  constructor(
    { name, service, spec: probe }: NamedProbe,
    deps: ReadinessDeps,
    onRun: (isChange: boolean) => void,
  ) {
    this.#name = name;
    this.#isOfService = service !== undefined;
    this.#probe = probe;
    this.#text = JSON.stringify(probe);
    this.#deps = deps;
    this.#onRun = onRun;
    const delayMs = (probe.initialDelaySeconds ?? 0) * 1_000;
    this.#task = new PeriodicTask(
      { everyMs: positive(probe.periodSeconds, 10) * 1_000 },
      deps,
      () => this.#runProbe(),
    ).start(delayMs);
  }

  /** True if the latest run passed. */
  get hasPassed(): boolean {
    return this.#successes > 0;
  }

  isOf(probe: ReadinessProbe): boolean {
    return JSON.stringify(probe) === this.#text;
  }

  stop(): void {
    this.#task.stop();
  }

  async #runProbe(): Promise<void> {
    const { timeoutSeconds } = this.#probe;
    const reason = await this.#deps.runProbe(this.#probe, positive(timeoutSeconds, 1) * 1_000);
    if (this.#task.isStopped) return;
    this.#onRun(this.#count(reason));
  }

  /** Returns true if the readiness has changed. */
  #count(reason: string | undefined): boolean {
    this.reason = reason;
    const { successThreshold, failureThreshold } = this.#probe;
    this.#successes = reason === undefined ? this.#successes + 1 : 0;
    this.#failures = reason === undefined ? 0 : this.#failures + 1;
    const isReady =
      this.#successes >= positive(successThreshold, 1)
        ? true
        : this.#failures >= positive(failureThreshold, 3)
          ? false
          : this.isReady;
    if (isReady === this.isReady) return false;
    this.isReady = isReady;
    const about = { probe: this.#name, ...(reason === undefined ? {} : { reason }) };
    if (isReady === true) this.#deps.log.info("app is ready", about);
    else if (this.#isOfService) this.#deps.log.info("app is not ready for a service", about);
    else this.#deps.log.warn("app is not ready; clients skip this host", about);
    return true;
  }
}
