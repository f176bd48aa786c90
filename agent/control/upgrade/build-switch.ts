// Canary upgrades and rollbacks of a packaged agent between the builds on its host
// (docs/design/upgrade.md). Each switch is an upgrade in place.
//
//   pinned --try--> canary --keep--> pinned (the new build)
//                     \--revert, deadline, crash, restart, reboot--> pinned (the old build)
//
// A canary does not move the pin, so any start by systemd ends it. The process that started a
// canary stays as its supervisor. It kills a successor that misses its deadline, so the rollback
// does not depend on the new build.
//
// If the pinned build fails to start, the canary continues to serve, because killing it could leave
// the host without an agent. A build pinned without a canary is unproven at first. An unproven
// build never becomes the previous build, so bad builds cannot evict a good one.

import type { HostBuilds, UpgradeReport } from "#agent/api/messages/upgrade-report.ts";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import { UPGRADE_TEXT_CHARS_MAX, type UpgradeOrder } from "#agent/api/session/upgrades.ts";
import { sleep, type Timer } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { Builds } from "#agent/os/process/builds.ts";
import type { SuccessorTarget } from "#agent/os/process/successor.ts";

export interface BuildSwitchDeps extends RuntimeDeps {
  /** Undefined if this executable was not installed from a package. */
  readonly builds: Builds | undefined;
  /** Resolves to the successor's pid. Without a target, the successor starts from this process's own path. */
  start(target?: SuccessorTarget): Promise<Result<number, string>>;
  /** Returns false if the process has ended. */
  signal(pid: number, signal: "SIGKILL" | 0): boolean;
  /** Returns why this agent is unhealthy, or undefined if it is healthy. */
  healthProblem(): string | undefined;
}

/**
 * Delay before a switch. An upgrade closes the session, so the reply to the order must be sent
 * first.
 */
const REPLY_MS = 200;
const SUPERVISE_EVERY_MS = 250;
/** Time allowed after the deadline for a rollback in place, which may take 30 s. */
export const REVERT_GRACE_MS = 45_000;
/** Time between two attempts to start a pinned build that has failed to start. */
export const REVERT_AGAIN_MS = 60_000;
/** A build is proven if it is healthy after running this long without a restart. */
export const PROVEN_AFTER_MS = 600_000;
const NOT_PACKAGED = "the executable was not installed from a package";
const BUSY = "an upgrade is already running on this host: try again";

export class BuildSwitch {
  readonly #canaryMs: number | undefined;
  readonly #deps: BuildSwitchDeps;
  readonly #abandoned = Promise.withResolvers<void>();
  #canary: { readonly untilMs: number; readonly timer: Timer } | undefined;
  #supervision = Promise.resolve();
  /**
   * Starts true: a successor connects to the server before it serves, and must reject orders until
   * begin().
   */
  #isBusy = true;
  #failure: string | undefined;

  /** `canaryMs` is set if the predecessor started this process as a canary for that long. */
  constructor({ canaryMs }: { readonly canaryMs: number | undefined }, deps: BuildSwitchDeps) {
    this.#canaryMs = canaryMs;
    this.#deps = deps;
  }

  /** Call once, when this process has become the host's agent. */
  begin(): void {
    const { builds, log } = this.#deps;
    this.#isBusy = false;
    if (builds === undefined) return;
    if (this.#canaryMs !== undefined) {
      this.#revertAfter(this.#canaryMs, builds);
      return;
    }
    const { running } = builds;
    const isNew = ![builds.read("pinned"), builds.read("previous")].includes(running);
    const pinned = pin(builds);
    if (!pinned.ok) log.error("cannot pin the running build", { reason: pinned.error });
    else if (isNew) writing(() => builds.write("unproven", running));
    this.#proveLater(builds);
  }

  #proveLater(builds: Builds): void {
    const { timers, healthProblem } = this.#deps;
    if (builds.read("unproven") !== builds.running) return;
    timers.after(PROVEN_AFTER_MS, () => {
      // A process that has handed over stays busy, and proves nothing while it drains.
      if (this.#isBusy || healthProblem() !== undefined) this.#proveLater(builds);
      else writing(() => builds.write("unproven", undefined));
    });
  }

  #revertAfter(ms: number, builds: Builds): void {
    const { clock, timers, log } = this.#deps;
    this.#endCanary();
    const timer = timers.after(ms, () => {
      if (this.#isBusy) return this.#revertAfter(SUPERVISE_EVERY_MS, builds);
      log.warn("canary was not confirmed in time; rolling back", { build: builds.running });
      void this.rollBack();
    });
    this.#canary = { untilMs: clock.nowMs() + ms, timer };
  }

  /**
   * Resolves when this process may exit: it has drained, and any canary that it started is over.
   */
  until(drained: Promise<void>): Promise<void> {
    return Promise.race([drained.then(() => this.#supervision), this.#abandoned.promise]);
  }

  /** Undefined if this executable was not installed from a package. */
  get running(): string | undefined {
    return this.#deps.builds?.running;
  }

  get status(): HostBuilds | undefined {
    return this.#deps.builds && this.#statusOf(this.#deps.builds, this.#deps.builds.cachedLinks);
  }

  /** Starts the installed build, which pins itself. Resolves to its pid. */
  async upgrade(): Promise<Result<number, string>> {
    const { builds, start } = this.#deps;
    if (builds === undefined) return start();
    if (this.#isBusy) return err(BUSY);
    // The successor records the pinned build as its previous one.
    if (this.#canary === undefined) pin(builds);
    return this.#start({ executable: builds.executableOf(builds.installed) });
  }

  /** Starts the running build again, which applies changed options. Resolves to its pid. */
  async reload(): Promise<Result<number, string>> {
    const { builds, start } = this.#deps;
    if (builds === undefined) return start();
    // The successor of a canary would pin the build.
    if (this.#isBusy || this.#canary !== undefined) return err(BUSY);
    return this.#start({ executable: builds.executableOf(builds.running) });
  }

  /** Starts the build that ran before this one. Resolves to its pid. */
  async rollBack(): Promise<Result<number, string>> {
    const { builds } = this.#deps;
    if (builds === undefined) return err(`this host keeps no previous build: ${NOT_PACKAGED}`);
    if (this.#isBusy) return err(BUSY);
    const previous = this.#previous(builds);
    const started =
      previous === undefined
        ? err("this host keeps no previous build: install the older package")
        : await this.#start({ executable: builds.executableOf(previous) });
    if (!started.ok && this.#canary !== undefined) this.#keepServing(started.error, builds);
    return started;
  }

  #keepServing(reason: string, builds: Builds): void {
    this.#failure = reason.slice(0, UPGRADE_TEXT_CHARS_MAX);
    this.#deps.log.error("cannot roll back; the canary build keeps serving and retries", {
      reason,
    });
    // Rewriting the link ends the supervision. So does removing it, which also works on a full
    // disk.
    if (!writing(() => builds.write("canary", builds.running)).ok)
      writing(() => builds.write("canary", undefined));
    this.#revertAfter(REVERT_AGAIN_MS, builds);
  }

  /**
   * Returns at once. `try` and `abort` switch a moment later, and later reports show the outcome.
   */
  order(order: UpgradeOrder): Result<UpgradeReport, string> {
    const { builds } = this.#deps;
    if (builds === undefined) return err(NOT_PACKAGED);
    const done = order.action === "report" ? ok(undefined) : this.#execute(order, builds);
    if (!done.ok) return done;
    const healthProblem = this.#deps.healthProblem()?.slice(0, UPGRADE_TEXT_CHARS_MAX);
    return ok({ ...this.#statusOf(builds), trouble: healthProblem });
  }

  #execute(
    order: Exclude<UpgradeOrder, { action: "report" }>,
    builds: Builds,
  ): Result<void, string> {
    if (this.#isBusy) return err(BUSY);
    if (order.action === "try") return this.#try(order.build, order.canarySeconds * 1_000, builds);
    if (order.action === "promote") return this.#confirm(order.build, builds);
    if (this.#canary !== undefined) this.#afterReply(() => this.rollBack());
    return ok(undefined);
  }

  #try(build: string, canaryMs: number, builds: Builds): Result<void, string> {
    if (this.#canary !== undefined) return err(`${builds.running} is already running as a canary`);
    if (build !== builds.installed) return err(`its package has ${builds.installed}, not ${build}`);
    if (build === builds.running) return err(`it already runs ${build}`);
    if (!builds.has(builds.running))
      return err(`${builds.running} is no longer on its disk, so a canary could not roll back`);
    const pinned = pin(builds);
    const marked = pinned.ok ? writing(() => builds.write("canary", build)) : pinned;
    if (!marked.ok) return marked;
    this.#afterReply(async () => {
      const started = await this.#start({ executable: builds.executableOf(build), canaryMs });
      if (started.ok) this.#supervision = this.#supervise(started.value, canaryMs, builds);
      else writing(() => builds.write("canary", undefined));
    });
    return ok(undefined);
  }

  #confirm(build: string, builds: Builds): Result<void, string> {
    if (build !== builds.running) return err(`it runs ${builds.running}, not ${build}`);
    const pinned = pin(builds);
    if (!pinned.ok) return pinned;
    writing(() => builds.write("unproven", undefined));
    this.#endCanary();
    this.#deps.log.info("the build is pinned", { build });
    return ok(undefined);
  }

  #afterReply(act: () => Promise<unknown>): void {
    this.#isBusy = true;
    this.#failure = undefined;
    this.#deps.timers.after(REPLY_MS, () => {
      this.#isBusy = false;
      void act();
    });
  }

  async #start(target: SuccessorTarget): Promise<Result<number, string>> {
    this.#isBusy = true;
    const started = await this.#deps.start(target);
    this.#isBusy = started.ok;
    this.#failure = started.ok ? undefined : started.error.slice(0, UPGRADE_TEXT_CHARS_MAX);
    if (started.ok) this.#endCanary();
    return started;
  }

  #endCanary(): void {
    this.#canary?.timer.cancel();
    this.#canary = undefined;
  }

  async #supervise(pid: number, canaryMs: number, builds: Builds): Promise<void> {
    const { clock, timers, signal, log } = this.#deps;
    const { canaryId } = builds;
    const untilMs = clock.nowMs() + canaryMs + REVERT_GRACE_MS;
    while (canaryId !== undefined && builds.canaryId === canaryId) {
      const isLate = clock.nowMs() >= untilMs;
      if (isLate) signal(pid, "SIGKILL");
      if (isLate || !signal(pid, 0)) {
        const reason = isLate ? "it did not roll back at its deadline" : "it ended";
        log.error("canary build failed; systemd starts the pinned build", { reason });
        // The successor is our child, so systemd notices its exit only when this process exits too.
        this.#abandoned.resolve();
        return;
      }
      await sleep(timers, SUPERVISE_EVERY_MS);
    }
  }

  #previous(builds: Builds): string | undefined {
    return builds.read(this.#canary === undefined ? "previous" : "pinned");
  }

  #statusOf(builds: Builds, links = builds.links): HostBuilds {
    const leftMs = this.#canary && Math.max(0, this.#canary.untilMs - this.#deps.clock.nowMs());
    return {
      running: builds.running,
      installed: links.installed,
      previous: this.#canary === undefined ? links.previous : links.pinned,
      canarySecondsLeft: leftMs === undefined ? undefined : Math.ceil(leftMs / 1_000),
      isSwitching: this.#isBusy,
      failure: this.#failure,
    };
  }
}

/** Returns the fault that fails a canary or excludes a host from a canary upgrade, or undefined. */
export function healthProblemOf(status: AgentStatus): string | undefined {
  const { version, redirect, problems, threadsReplaced, builds } = status;
  if (version === undefined) return "the agent serves no configuration";
  if (problems.length > 0) return `the agent rejected the configuration: ${problems[0]}`;
  if (redirect.hasFailed === true) return `the redirect failed: ${redirect.problem}`;
  // An old build that once lost a thread may still be upgraded.
  const hasLostThreads = threadsReplaced > 0 && builds?.canarySecondsLeft !== undefined;
  return hasLostThreads ? `${threadsReplaced} data threads crashed or stalled` : undefined;
}

/**
 * Pins the running build and ends any canary. A rollback leaves no previous build, so a second
 * rollback cannot restart the rejected one.
 */
const pin = (builds: Builds): Result<void, string> =>
  writing(() => {
    const { running } = builds;
    const before = builds.read("pinned");
    if (before !== running) {
      const previous = builds.read("previous");
      const isBetter = previous === undefined || before !== builds.read("unproven");
      if (previous === running) builds.write("previous", undefined);
      else if (before !== undefined && isBetter) builds.write("previous", before);
      builds.write("pinned", running);
    }
    if (builds.canaryId !== undefined) builds.write("canary", undefined);
  });

function writing(write: () => void): Result<void, string> {
  try {
    write();
    return ok(undefined);
  } catch (cause) {
    return err(
      `cannot write the state directory: ${String(cause)}`.slice(0, UPGRADE_TEXT_CHARS_MAX),
    );
  }
}
