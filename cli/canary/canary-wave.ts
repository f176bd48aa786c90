// Runs one wave of a canary upgrade: starts the new build, observes it, then promotes it or rolls
// it back. If this process exits or loses the server, each host rolls back at its own deadline.

import type { HostTraffic, HostUpgrade } from "#agent/api/messages/upgrade-report.ts";
import { EXIT_ROLLED_BACK } from "#agent/api/operator/change-phases.ts";
import { TRAFFIC_WINDOW_SECONDS_MAX, type UpgradeOrder } from "#agent/api/session/upgrades.ts";
import { isVerified } from "#agent/contracts/health/health.ts";
import { CommandFailure, EXIT_FAILED } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { Refusal } from "#cli/client/server-client.ts";
import { shortDuration } from "#cli/output/output.ts";
import type { UpgradeClient } from "./upgrade-client.ts";
import { evidenceOfWave, findRegressions } from "./verdict.ts";
import type { Candidate } from "./waves.ts";

export interface CanaryLimits {
  readonly observeMs: number;
  readonly increasePercentMax: number;
  /** With fewer calls the wave is inconclusive, and rolls back. */
  readonly callsMin: number;
}

export interface CanaryDeps {
  readonly client: UpgradeClient;
  readonly terminal: Pick<Terminal, "out" | "nowMs" | "sleep">;
}

/** An agent gives its successor 30 s; then the successor connects to the server. */
const SWITCH_WITHIN_MS = 60_000;
const SWITCH_POLL_MS = 1_000;
const OBSERVE_POLL_MS = 5_000;
/** A traffic window can end up to this long before now. */
const TRAFFIC_LAG_MS = 10_000;
const SILENCE_MAX_MS = 15_000;
/** A canary lasts this much longer than the observation, so that `promote` arrives in time. */
const CANARY_MARGIN_MS = 120_000;
const LINES_MAX = 10;

export class CanaryWave {
  readonly #wave: readonly Candidate[];
  readonly #builds: ReadonlyMap<string, string>;
  readonly #limits: CanaryLimits;
  readonly #deps: CanaryDeps;

  constructor(wave: readonly Candidate[], limits: CanaryLimits, deps: CanaryDeps) {
    this.#wave = wave;
    this.#builds = new Map(wave.map(({ host, build }) => [host, build]));
    this.#limits = limits;
    this.#deps = deps;
  }

  /** Resolves when every host has pinned its new build. Throws a CommandFailure with the reasons otherwise. */
  async run(): Promise<void> {
    const before = await this.#traffic(TRAFFIC_WINDOW_SECONDS_MAX);
    const canarySeconds = Math.ceil((this.#limits.observeMs + CANARY_MARGIN_MS) / 1_000);
    const tried = await this.#order((build) => ({
      action: "try",
      build,
      canarySeconds,
    }));
    let reasons = errorsOf(tried);
    if (reasons.length === 0) reasons = await this.#awaitStart();
    if (reasons.length === 0) reasons = await this.#observe(before);
    if (reasons.length > 0) throw await this.#rollBack(reasons, canarySeconds);
    const unconfirmed = errorsOf(await this.#order((build) => ({ action: "promote", build })));
    if (unconfirmed.length === 0) return;
    throw new CommandFailure(
      listed("some hosts did not promote the new build:", unconfirmed),
      `they roll back within ${shortDuration(CANARY_MARGIN_MS)}; then run the command again`,
    );
  }

  async #awaitStart(): Promise<readonly string[]> {
    const { terminal } = this.#deps;
    const untilMs = terminal.nowMs() + SWITCH_WITHIN_MS;
    for (;;) {
      await terminal.sleep(SWITCH_POLL_MS);
      const hosts = await this.#order(() => ({ action: "report" }));
      const failed = hosts.flatMap(({ host, report }) =>
        report?.failure === undefined ? [] : [`${host}: ${report.failure}`],
      );
      const late = hosts.filter((one) => !this.#runsNew(one) || one.report?.isSwitching === true);
      if (failed.length > 0 || late.length === 0) return failed;
      if (terminal.nowMs() >= untilMs)
        return late.map(({ host, error }) => `${host}: ${error ?? "the new build is not running"}`);
    }
  }

  async #observe(before: HostTraffic): Promise<readonly string[]> {
    const { terminal } = this.#deps;
    const { observeMs, increasePercentMax } = this.#limits;
    const startMs = terminal.nowMs();
    const reportedAtMs = new Map(this.#wave.map(({ host }) => [host, startMs]));
    const windows = [{ succeeded: 0, failed: 0 }];
    for (let evaluatedMs = 0; evaluatedMs < observeMs; ) {
      await terminal.sleep(OBSERVE_POLL_MS);
      const hosts = await this.#order(() => ({ action: "report" }));
      const problems = hosts.flatMap((one) => this.#problemsOf(one, reportedAtMs));
      if (problems.length > 0) return problems;
      // The window holds only traffic of the new build.
      const elapsedMs = terminal.nowMs() - startMs;
      const seconds = 5 * Math.floor((elapsedMs - TRAFFIC_LAG_MS) / 5_000);
      if (seconds < 5 || hosts.some(({ report }) => report === undefined)) continue;
      const during = await this.#traffic(Math.min(seconds, TRAFFIC_WINDOW_SECONDS_MAX)).catch(
        textOf,
      );
      if (typeof during === "string") return [`cannot read the traffic: ${during}`];
      if ((during.otherServers ?? 0) < (before.otherServers ?? 0))
        return ["a config server has stopped, and the traffic of its hosts is lost"];
      const rises = findRegressions({ wave: this.#wave, before, during, increasePercentMax });
      if (rises.length > 0) return rises;
      windows.push(evidenceOfWave(during));
      evaluatedMs = elapsedMs;
    }
    return this.#verify(windows.reduce((a, b) => (a.succeeded > b.succeeded ? a : b)));
  }

  #verify({ succeeded, failed }: ReturnType<typeof evidenceOfWave>): readonly string[] {
    const [{ terminal }, { callsMin }] = [this.#deps, this.#limits];
    const counts = `${succeeded} calls succeeded and ${failed} failed`;
    if (callsMin > 0 && !isVerified(succeeded, failed, callsMin))
      return [`not verified: on the canaries, ${counts}, and --min-calls is ${callsMin}`];
    terminal.out(
      isVerified(succeeded, failed)
        ? `  errors did not rise in ${succeeded + failed} calls`
        : `  not verified: ${counts}`,
    );
    return [];
  }

  /** Returns the host's problems. Also records the time of its report in `reportedAtMs`. */
  #problemsOf(one: HostUpgrade, reportedAtMs: Map<string, number>): readonly string[] {
    const { host, report, error } = one;
    const nowMs = this.#deps.terminal.nowMs();
    if (report !== undefined) reportedAtMs.set(host, nowMs);
    const silentMs = nowMs - (reportedAtMs.get(host) ?? 0);
    if (report === undefined)
      return silentMs < SILENCE_MAX_MS
        ? []
        : [`${host}: no report for ${shortDuration(silentMs)}: ${error}`];
    if (!this.#runsNew(one))
      return [`${host}: the new build crashed or was restarted: see journalctl -u ironmesh-agent`];
    return report.trouble === undefined ? [] : [`${host}: ${report.trouble}`];
  }

  async #rollBack(reasons: readonly string[], canarySeconds: number): Promise<CommandFailure> {
    const { terminal } = this.#deps;
    terminal.out("  rolling back");
    const untilMs = terminal.nowMs() + SWITCH_WITHIN_MS;
    let left = this.#wave.map(({ host }) => host);
    let ordered = new Set<string>();
    const stuck = new Map<string, string>();
    while (left.length > 0 && terminal.nowMs() < untilMs) {
      // `abort` is sent only to a host that responds, because each order adds a line to the audit
      // log.
      const hosts = await this.#order(
        (_, host) => ({ action: ordered.has(host) ? "abort" : "report" }),
        left,
      );
      const inCanary = hosts.filter(({ report }) => report?.canarySecondsLeft !== undefined);
      for (const { host, report } of inCanary)
        if (report?.failure !== undefined) stuck.set(host, report.failure);
      ordered = new Set(inCanary.map(({ host }) => host).filter((host) => !ordered.has(host)));
      left = hosts
        .filter((one) => !this.#hasRolledBack(one) && !stuck.has(one.host))
        .map(({ host }) => host);
      if (left.length > 0) await terminal.sleep(SWITCH_POLL_MS);
    }
    if (stuck.size > 0)
      return new CommandFailure(
        listed("the upgrade stopped:", [
          ...[...stuck].map(([host, failure]) => `${host} cannot roll back: ${failure}`),
          ...left.map((host) => `${host} did not confirm the rollback`),
          ...reasons,
        ]),
        "a host that cannot roll back runs the new build and retries each minute: read `journalctl -u ironmesh-agent` there before you restart it",
      );
    const outcome =
      left.length === 0
        ? "all hosts of this wave run their previous build"
        : `${left.join(", ")} did not confirm the rollback: each rolls back by itself ${shortDuration(canarySeconds * 1_000)} after its start`;
    return new CommandFailure(
      listed("the upgrade stopped:", reasons),
      outcome,
      left.length === 0 ? EXIT_ROLLED_BACK : EXIT_FAILED,
    );
  }

  #runsNew({ host, report }: HostUpgrade): boolean {
    return report !== undefined && report.running === this.#builds.get(host);
  }

  #hasRolledBack(one: HostUpgrade): boolean {
    return one.report !== undefined && one.report.isSwitching !== true && !this.#runsNew(one);
  }

  #traffic(windowSeconds: number): Promise<HostTraffic> {
    return this.#deps.client.hostTraffic({ hosts: [...this.#builds.keys()], windowSeconds });
  }

  /** If the server is unreachable, every host counts as silent. */
  async #order(
    orderOf: (build: string, host: string) => UpgradeOrder,
    hosts: readonly string[] = [...this.#builds.keys()],
  ): Promise<readonly HostUpgrade[]> {
    const orders = hosts.map((host) => ({
      host,
      order: orderOf(this.#builds.get(host) ?? "", host),
    }));
    try {
      return (await this.#deps.client.orderUpgrades({ orders })).hosts;
    } catch (cause) {
      // A rejected start has changed nothing, and the rejection includes the remedy.
      if (cause instanceof Refusal && orders[0]?.order.action === "try") throw cause;
      return hosts.map((host) => ({ host, services: [], error: textOf(cause) }));
    }
  }
}

function textOf(cause: unknown): string {
  if (cause instanceof CommandFailure) return cause.message;
  throw cause;
}

const errorsOf = (hosts: readonly HostUpgrade[]): readonly string[] =>
  hosts.flatMap(({ host, error }) => (error === undefined ? [] : [`${host}: ${error}`]));

function listed(title: string, lines: readonly string[]): string[] {
  const more = lines.length - LINES_MAX;
  const visible = [...lines.slice(0, LINES_MAX), ...(more > 0 ? [`and ${more} more`] : [])];
  return [title, ...visible.map((line) => `  ${line}`)];
}
