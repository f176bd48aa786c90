// Manages the host's redirect in the agent: applies the rules of each version, and renews the lease
// that captures DNS only while the agent is alive.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import type { AgentStatus, AgentWarning } from "#agent/api/session/admin.ts";
import type { Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { redirectSettingsOf } from "#agent/control/state/options.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import { hostAddresses } from "#agent/os/host/host-facts.ts";
import { ConntrackSocket } from "#agent/os/netlink/conntrack-socket.ts";
import { KernelRules } from "#agent/os/netlink/kernel-rules.ts";
import { NetfilterStandby } from "#agent/os/netlink/netfilter-timer.ts";
import { hostRunner, loggedRunner } from "#agent/os/process/exec.ts";
import { DNS_MARK } from "#agent/os/sys/marks.ts";
import { sendMarkedDatagram } from "#agent/os/udp/marked-datagram.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { ConntrackRefresh } from "#agent/redirect/conntrack-refresh.ts";
import { type DeferredPorts, withoutPorts } from "#agent/redirect/deferred-ports.ts";
import { DnsLease } from "#agent/redirect/dns-lease.ts";
import { DNS_CAPTURE_CHAIN } from "#agent/redirect/guard/rules/dns.ts";
import { RedirectReconciler, type RedirectReconcilerDeps } from "#agent/redirect/reconciler.ts";
import { type RedirectSettings, WITHHELD } from "#agent/redirect/redirect-input.ts";
import { ResolvedCache } from "#agent/redirect/resolved-cache.ts";
import { SelfTest } from "#agent/redirect/self-test.ts";

export interface HostRedirectFacts {
  readonly hasIpv6: boolean;
  /** Resolvers whose port 53 is redirected. If empty, DNS is not captured. */
  readonly resolvers: readonly string[];
  readonly searchDomains: readonly string[];
  /** True if a service manager holds the agent's sockets and restarts it. */
  readonly isSupervised: boolean;
}

const REMOVED =
  "removed by `meshctl host redirect remove`; it returns with the next version or `meshctl host redirect apply`";

const SNAPSHOT_LOST: AgentWarning = {
  code: "snapshot_lost",
  unavailable: "all Workloads",
  message: "the stored configuration is lost, so this host's guarded ports are closed",
  hint: "restore the connection to a config server; the agent then recovers by itself",
};
/** While the snapshot is lost, the interval at which to check that the earlier rules still exist. */
const RULES_CHECK_MS = 1_000;
const GUARD_INPUT_CHAIN = { family: "inet", table: "ironmesh_guard", name: "hook_in" } as const;
const GUARD_DNS_CHAIN = { ...GUARD_INPUT_CHAIN, name: DNS_CAPTURE_CHAIN };

export class HostRedirect implements Subsystem {
  readonly #options: AgentOptions;
  readonly #isSupervised: boolean;
  #resolvers: readonly string[];
  readonly #deps: {
    readonly timers: Timers;
    readonly log: Log;
    isServingAgent(): boolean;
    isRestarting(): boolean;
  };
  readonly #reconciler: RedirectReconciler;
  readonly #kernel = new KernelRules();
  readonly #resolved = new ResolvedCache(hostRunner());
  readonly #conntrackRefresh: ConntrackRefresh;
  readonly #selfTest: SelfTest;
  #lease: DnsLease | undefined;
  /** True once the DNS lease has started, or none is needed. */
  #isCapturing = false;
  /** Set from closePorts() until the first version. */
  #closed: Snapshot | undefined;
  readonly #rulesCheck: PeriodicTask;
  #deferred: DeferredPorts | undefined;
  /** The newest snapshot, if its rules lack deferred ports. */
  #incomplete: Snapshot | undefined;

  constructor(
    options: AgentOptions,
    { isSupervised, ...facts }: HostRedirectFacts,
    deps: Pick<
      RedirectReconcilerDeps,
      "timers" | "log" | "files" | "redirectedCalls" | "owners" | "onApplied" | "meshAddress"
    > & { isServingAgent(): boolean; isRestarting(): boolean },
  ) {
    this.#options = options;
    this.#isSupervised = isSupervised;
    this.#resolvers = facts.resolvers;
    this.#deps = deps;
    this.#conntrackRefresh = new ConntrackRefresh({
      ...deps,
      guard: () => this.#reconciler.guard,
    });
    this.#reconciler = new RedirectReconciler(
      { ...facts, ...redirectSettingsOf(options), agentUid: process.getuid?.() ?? 0 },
      {
        ...deps,
        kernel: this.#kernel,
        conntrack: new ConntrackSocket(),
        hostAddresses,
        runner: loggedRunner(hostRunner(), deps.log),
        onRepaired: () => {
          this.#lease?.renewNow();
          // The first update() may have failed, and no further version need come.
          if (this.#closed === undefined && !this.#reconciler.hasFailed) this.#startLease();
          this.#resolved.flush();
          void this.#selfTest.task.request();
        },
      },
    );
    this.#selfTest = new SelfTest({
      ...deps,
      reconciler: this.#reconciler,
      runner: hostRunner(),
      resolvers: () => (this.#isCapturing ? this.#resolvers : []),
      onChange: () => this.#updateLease(),
    });
    this.#rulesCheck = new PeriodicTask({}, deps, () => this.#keepClosed());
  }

  get #isWanted(): boolean {
    return this.#options.redirect !== "none";
  }
  /** True if all configured traffic is redirected. */
  get isReady(): boolean {
    if (!this.#isWanted || this.#reconciler.isWithheld) return true;
    return this.#reconciler.isApplied && this.#reconciler.isIntact && this.#isCapturing;
  }
  /**
   * True if the kernel has none of our routing rules yet, because the host is new or has just
   * booted.
   */
  get isAbsent(): boolean {
    const [routingRules] = this.#isWanted ? this.#kernel.routes() : [];
    return routingRules === 0;
  }
  get settings(): RedirectSettings {
    return this.#reconciler.settings;
  }
  get status(): Omit<AgentStatus["redirect"], "bridged"> {
    const { backend, isApplied, problem, missing, conflicts, refused } = this.#reconciler;
    const { mode } = this.settings;
    const isWithheld = this.#isWanted && this.#reconciler.isWithheld;
    const isRemoved = isWithheld || (this.#isWanted && this.#reconciler.isRemoved);
    return {
      backend: this.#isWanted ? backend : "none",
      mode,
      isApplied: isApplied && !isRemoved,
      ...(this.#reconciler.hasFailed ? { hasFailed: true } : {}),
      problem: isWithheld ? WITHHELD : isRemoved ? REMOVED : problem,
      missing,
      conflicts,
      refused,
    };
  }
  /** One line for `systemctl status`. */
  get summary(): string {
    return this.#reconciler.problem ?? `redirect by ${this.#reconciler.backend}`;
  }

  /** For the servers. The agent's own status has it in `redirect`. */
  get failure(): AgentWarning[] {
    const { failure } = this.#reconciler;
    if (failure === undefined) return [];
    const message = `the redirect rules are not in effect: ${failure}`;
    return [
      {
        code: "redirect_failed",
        unavailable: "the redirect",
        message,
        hint: "run `meshctl check` on the host",
      },
    ];
  }

  get warning(): AgentWarning | undefined {
    if (this.#closed !== undefined) return SNAPSHOT_LOST;
    return this.#selfTest.warning ?? this.#selfTest.containerWarning;
  }

  /** Says which of the mesh's paths another program's rule blocks, if any. */
  get blocked(): string | undefined {
    return this.#selfTest.warning?.message;
  }

  /**
   * Closes the guarded ports until update(), because the snapshot is lost (ADR 95). DNS is not
   * captured, because no thread would respond.
   */
  closePorts(closed: Snapshot): void {
    if (!this.#isWanted) return;
    this.#deps.log.error(SNAPSHOT_LOST.message, { hint: SNAPSHOT_LOST.hint });
    this.#closed = closed;
    this.#keepClosed();
  }

  /** Existing rules stay, because `#closed` would reset open connections to PERMISSIVE ports. */
  #keepClosed(): void {
    const { log } = this.#deps;
    if (this.#closed === undefined) return;
    if (!this.isAbsent && this.#kernel.hasChain(GUARD_INPUT_CHAIN)) {
      this.#rulesCheck.start(RULES_CHECK_MS);
      return;
    }
    void this.#reconciler.apply(this.#closed).then((applied) => {
      if (!applied.ok) log.error("failed to apply the redirect rules", { reason: applied.error });
    });
  }

  /** Resolves when the kernel's rules match this snapshot, or after the failure was logged. */
  async update(snapshot: Snapshot): Promise<void> {
    if (!this.#isWanted) return;
    this.#closed = undefined;
    this.#incomplete = this.#deferred && snapshot;
    const redirected = withoutPorts(snapshot, this.#deferred);
    if (this.#lease === undefined) await this.#reconciler.chooseBackend(); // apply() logs a failure
    this.#takeOverLease();
    const applied = await this.#reconciler.apply(redirected);
    this.#conntrackRefresh.start();
    if (applied.ok) {
      if (this.#isCapturing) this.#lease?.renewNow();
      if (!this.#isCapturing) void this.#selfTest.task.request();
      this.#startLease();
      if (this.#resolvers.length > 0) this.#resolved.update(snapshot);
    } else this.#deps.log.error("failed to apply the redirect rules", { reason: applied.error });
  }

  /** Leaves these ports out of the rules of later snapshots, until endDeferral(). */
  defer(ports: DeferredPorts): void {
    this.#deferred = ports;
  }

  /** Resolves when the rules have all ports of the newest snapshot. */
  async endDeferral(): Promise<void> {
    this.#deferred = undefined;
    if (this.#incomplete !== undefined) await this.update(this.#incomplete);
  }

  /** Call when another program may have changed rules, routes, users or slices. */
  hostChanged(): void {
    this.#reconciler.hostChanged();
    void this.#selfTest.task.request();
  }

  containersChanged(): void {
    this.#reconciler.containersChanged();
  }

  /** The member list has this host's mesh address. */
  onMembersChanged(): void {
    void this.#reconciler.updateSources();
  }

  /**
   * The rules use one set per address family. The set must exist before the lease adds a resolver
   * to it.
   */
  async useResolvers(
    resolvers: readonly string[],
    searchDomains: readonly string[],
  ): Promise<void> {
    if (!this.#isWanted) return;
    this.#reconciler.useSearchDomains(searchDomains);
    if (resolvers.join() === this.#resolvers.join()) return;
    const hadFamily = (resolver: string): boolean =>
      this.#resolvers.some((other) => other.includes(":") === resolver.includes(":"));
    const hasSets = resolvers.every(hadFamily);
    this.#resolvers = resolvers;
    const applied = await this.#reconciler.useResolvers(resolvers, hasSets);
    if (!applied.ok)
      this.#deps.log.error("failed to redirect DNS to the agent", { reason: applied.error });
    else this.#updateLease();
    void this.#selfTest.task.request();
  }

  #updateLease(): void {
    if (!this.#isCapturing) return;
    this.#lease?.use(this.#resolvers.filter((one) => this.#selfTest.canCapture(one)));
    this.#resolved.flush();
  }

  #takeOverLease(): void {
    const { backend } = this.#reconciler;
    if (this.#lease !== undefined || backend === "auto") return;
    this.#lease = new DnsLease(
      { backend, resolvers: this.#resolvers, isSupervised: this.#isSupervised },
      {
        ...this.#deps,
        kernel: this.#kernel,
        standby: new NetfilterStandby(),
        sendToGuard: (resolvers, port) => {
          if (!this.#kernel.hasChain(GUARD_DNS_CHAIN)) return;
          for (const resolver of resolvers) sendMarkedDatagram(resolver, port, DNS_MARK);
        },
      },
    );
    this.#lease.takeOver();
  }

  #startLease(): void {
    if (this.#isCapturing) return;
    this.#takeOverLease(); // the first choice of a backend may have failed
    this.#lease?.start();
    this.#isCapturing = true;
  }

  /**
   * Leaves the rules in place, because they prevent plaintext traffic while the agent is down. DNS
   * capture ends, unless our sockets are retained for the next agent. In that case it expires, and
   * sooner after a stop than during a restart.
   */
  stop(): void {
    this.pause();
    this.#conntrackRefresh.stop();
    if (!this.#deps.isServingAgent())
      this.#lease?.release(); // another process renews it
    else if (!this.#isSupervised) this.#lease?.stop();
    else if (this.#deps.isRestarting()) this.#lease?.renewNow();
    else this.#lease?.shorten();
  }

  /** Stops reconciling during an upgrade, because the successor may have different rules. */
  pause(): void {
    this.#incomplete = undefined;
    this.#rulesCheck.stop();
    this.#selfTest.task.stop();
    this.#reconciler.stop();
  }

  /** Resumes reconciling after a failed upgrade. */
  resume(): void {
    this.#reconciler.resume();
    this.#selfTest.task.start();
    this.#keepClosed();
  }

  /** Leaves the rules and the DNS lease to the successor. */
  handOver(): void {
    this.#reconciler.handOver();
    this.#conntrackRefresh.stop();
    this.#lease?.release();
  }
}
