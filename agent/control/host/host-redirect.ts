// The host's redirect as an agent keeps it: the rules as each version wants them, and the lease by which names stay captured only while
// the agent lives.

import { MESH_PORT } from "../../api/schema/constants.ts";
import type { AgentStatus } from "../../api/session/admin.ts";
import type { Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { hostAddresses } from "../../os/host/host-facts.ts";
import { ConntrackSocket } from "../../os/netlink/conntrack-socket.ts";
import { KernelRules } from "../../os/netlink/kernel-rules.ts";
import { NetfilterStandby } from "../../os/netlink/netfilter-timer.ts";
import { hostRunner, loggedRunner } from "../../os/process/exec.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { DnsLease } from "../../redirect/dns-lease.ts";
import { RedirectReconciler, type RedirectReconcilerDeps } from "../../redirect/reconciler.ts";
import { type RedirectSettings, WITHHELD } from "../../redirect/redirect-input.ts";
import { ResolvedCache } from "../../redirect/resolved-cache.ts";
import {
  type AgentOptions,
  CONTAINER_PORT,
  DNS_PORT,
  guardPipe,
  HOST_LISTENER_PORT,
  INBOUND_PORT,
} from "../state/options.ts";

export interface HostRedirectFacts {
  readonly hasIpv6: boolean;
  /** Whose port 53 is taken; none: names are not captured. */
  readonly resolvers: readonly string[];
}

const REMOVED =
  "removed by `meshctl redirect remove`; it returns with the next version or `meshctl redirect apply`";

export class HostRedirect {
  readonly #options: AgentOptions;
  #resolvers: readonly string[];
  readonly #deps: { readonly timers: Timers; readonly log: Log };
  readonly #reconciler: RedirectReconciler;
  readonly #kernel = new KernelRules();
  readonly #resolved = new ResolvedCache(hostRunner());
  #lease: DnsLease | undefined;
  /** Names too, where they are to be. */
  #isCapturing = false;

  constructor(
    options: AgentOptions,
    facts: HostRedirectFacts,
    deps: Pick<RedirectReconcilerDeps, "timers" | "log" | "redirectedCalls" | "owners">,
  ) {
    const { redirect, mode, excludeUids, excludeCidrs, excludePorts } = options;
    this.#options = options;
    this.#resolvers = facts.resolvers;
    this.#deps = deps;
    this.#reconciler = new RedirectReconciler(
      {
        ...facts,
        backend: redirect === "none" ? "auto" : redirect,
        mode,
        agentUid: process.getuid?.() ?? 0,
        hostListenerPort: HOST_LISTENER_PORT,
        inboundPort: INBOUND_PORT,
        containerPort: CONTAINER_PORT,
        meshPort: MESH_PORT,
        dnsPort: DNS_PORT,
        exclusions: { uids: excludeUids, cidrs: excludeCidrs, ports: excludePorts },
        sshPorts: [22],
        guardPipe: guardPipe(options.stateDir),
      },
      {
        ...deps,
        kernel: this.#kernel,
        conntrack: new ConntrackSocket(),
        hostAddresses,
        runner: loggedRunner(hostRunner(), deps.log),
        onRepaired: () => {
          this.#lease?.renewNow();
          this.#resolved.flush();
        },
      },
    );
  }

  get #isWanted(): boolean {
    return this.#options.redirect !== "none";
  }
  /** Everything that should be redirected is. */
  get isReady(): boolean {
    if (!this.#isWanted || this.#reconciler.isWithheld) return true;
    return this.#reconciler.isApplied && this.#reconciler.isIntact && this.#isCapturing;
  }
  /** The kernel has none of our routing rules yet: the host is new, or has just booted. */
  get isAbsent(): boolean {
    const [routingRules] = this.#isWanted ? this.#kernel.routes() : [];
    return routingRules === 0;
  }
  get settings(): RedirectSettings {
    return this.#reconciler.settings;
  }
  get status(): AgentStatus["redirect"] {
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
  /** For who reads the service's status. */
  get summary(): string {
    return this.#reconciler.problem ?? `redirect by ${this.#reconciler.backend}`;
  }

  /** Resolves when the kernel is as this snapshot wants it, or when that failed and was told. */
  async update(snapshot: Snapshot): Promise<void> {
    if (!this.#isWanted) return;
    if (this.#lease === undefined) await this.#takeOverLease();
    const applied = await this.#reconciler.apply(snapshot);
    if (applied.ok) {
      if (this.#isCapturing) this.#lease?.renewNow();
      this.#startLease();
      if (this.#resolvers.length > 0) this.#resolved.update(snapshot);
    } else this.#deps.log.error("the redirect is not as it should be", { reason: applied.error });
  }

  /** Another program may have changed rules, routes, users or slices. */
  hostChanged(): void {
    this.#reconciler.hostChanged();
  }

  /** The rules ask a set for each family; it must be there before the lease puts a resolver into it. */
  async useResolvers(resolvers: readonly string[]): Promise<void> {
    if (!this.#isWanted || resolvers.join() === this.#resolvers.join()) return;
    const hadFamily = (one: string): boolean =>
      this.#resolvers.some((other) => other.includes(":") === one.includes(":"));
    const hasSets = resolvers.every(hadFamily);
    this.#resolvers = resolvers;
    const applied = await this.#reconciler.useResolvers(resolvers, hasSets);
    if (!applied.ok)
      this.#deps.log.error("failed to redirect names to the agent", { reason: applied.error });
    else if (this.#isCapturing) {
      this.#lease?.use(resolvers);
      this.#resolved.flush();
    }
  }

  async #takeOverLease(): Promise<void> {
    const backend = await this.#reconciler.chooseBackend();
    if (!backend.ok) return; // told when the rules are applied
    this.#lease = new DnsLease(
      { backend: backend.value, resolvers: this.#resolvers },
      { ...this.#deps, kernel: this.#kernel, standby: new NetfilterStandby() },
    );
    this.#lease.takeOver();
  }

  #startLease(): void {
    if (this.#isCapturing) return;
    this.#lease?.start();
    this.#isCapturing = true;
  }

  /** The rules stay: they are what keeps traffic from going in plaintext while the agent is away. Names are ordinary again, unless
   *  somebody keeps our sockets for the next agent: then their capture goes on to this process's end and a second more. */
  stop(areSocketsKept: boolean): void {
    this.#reconciler.stop();
    if (!areSocketsKept) this.#lease?.stop();
  }

  /** A successor may have other rules: nobody restores ours. */
  pause(): void {
    this.#reconciler.stop();
  }

  /** It did not succeed. */
  resume(): void {
    this.#reconciler.resume();
  }

  /** A successor keeps all of it. */
  handOver(): void {
    this.#reconciler.stop();
    this.#lease?.release();
  }
}
