// Dials the endpoints of one opaque connection. nextAttempt() decides what follows a failure.
//
// Outlier detection counts whether the app was reached. Behind another agent, only the app's first
// byte or its FIN proves that (ADR 99).

import type { Timer } from "#agent/base/clock.ts";
import { type DialTarget, isPrivilegedPort, type Stream } from "#agent/base/net/net.ts";
import { SYN_RETRIES_MS } from "#agent/proxy/connection/config.ts";
import { programSource } from "#agent/proxy/connection/program-source.ts";
import type { Relay } from "#agent/proxy/connection/relay.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { dialFault, LOST_RACE } from "#agent/proxy/upstream/attempt-faults.ts";
import { Failover } from "#agent/proxy/upstream/failover.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { silentTunnelMs, slowDialMs } from "#agent/proxy/upstream/istio-faults.ts";
import { vouchFor } from "#agent/resilience/host-health.ts";
import { type AttemptFault, type Next, nextAttempt } from "#agent/resilience/next-attempt.ts";
import type { Verdict } from "#agent/resilience/outlier.ts";
import type { RetryRules } from "#agent/resilience/retry.ts";
import { EndpointWatch } from "./endpoint-watch.ts";
import type { TcpPlan } from "./tcp-plan.ts";

/** A TCP route has no retry policy, so failed dials get that of an HTTP route's default. */
const RETRY: RetryRules = { attempts: 2, on: ["connect-failure"], statusCodes: [] };
/** Shortened connect timeout for a host that gossip reports as down. */
const LOST_TIMEOUT_MS = 200;

export interface DialledConnection {
  readonly relay: Relay | undefined;
  readonly isOfGateway: boolean;
  readonly dialledAddress: string;
  /** Called before another attempt. `flags` say how the previous one has ended. */
  onEndpointLeft(flags: "UF" | "-"): void;
}

export class TcpDialler {
  /** The endpoint of the current or last dial. */
  target: Target | undefined;
  readonly #connection: DialledConnection;
  readonly #context: ThreadContext;
  readonly #plan: TcpPlan;
  readonly #client: Stream;
  readonly #failover = new Failover();
  #retries = 0;
  #reconnects = 0;
  /** When the client began to wait for its current upstream. */
  #firstDialMs: number;
  #dialledMs = 0;
  /** True while the endpoint's agent is connected, and may still report an unreachable app. */
  #awaitsApp = false;
  /** Ends a slow dial to a pod, the pause before the next dial, or a silent tunnel. */
  #timer: Timer | undefined;
  /** Cancels the wait for DNS resolution. */
  #stopWaiting: (() => void) | undefined;
  /** Set while the connection is open, if it ends with its endpoint's readiness. */
  #watch: EndpointWatch | undefined;

  constructor(
    connection: DialledConnection,
    context: ThreadContext,
    plan: TcpPlan,
    client: Stream,
  ) {
    this.#connection = connection;
    this.#context = context;
    this.#plan = plan;
    this.#client = client;
    this.target = plan.pinned;
    this.#firstDialMs = context.nowMs();
  }

  /** True if the endpoint's host is down, and its cluster then closes connections. */
  get isLost(): boolean {
    if (this.#watch?.poll() === "down") return true;
    return this.target !== undefined && this.#plan.cluster.hasLost(this.target);
  }

  /** The endpoint with whose readiness the connection ends. */
  get watchedId(): string | undefined {
    return this.#watch?.id;
  }

  watch(id: string): void {
    const onTimeout = () => this.#connection.relay?.hostsChanged();
    this.#watch = new EndpointWatch(id, this.#plan.cluster, this.#context, onTimeout);
    this.#watch.poll();
  }

  #unwatch(): void {
    this.#watch?.stop();
    this.#watch = undefined;
  }

  #requiresReady({ endpoint }: Target): boolean {
    return endpoint.closeAfterDownMs !== undefined && this.#plan.pinned === undefined;
  }

  #endsWhenUnready(target: Target): boolean {
    const isChecked = target.endpoint.healthCheck?.closesConnections === true;
    return (isChecked && this.#plan.pinned === undefined) || this.#requiresReady(target);
  }

  /** Selects among all endpoints. Returns undefined if none is healthy. */
  select(): DialTarget | undefined {
    const { cluster, pinned } = this.#plan;
    this.#failover.hash = cluster.view.hashKey?.ofSource(this.#client.peerAddress);
    const target = this.#failover.select(cluster, pinned);
    return target && this.#prepareDial(target);
  }

  /** Dials `first`, or else waits for DNS while the client's bytes are buffered. */
  begin(relay: Relay, first: DialTarget | undefined): void {
    const { cluster } = this.#plan;
    if (first === undefined) {
      this.#stopWaiting = cluster.awaitNames(() => this.#dial());
      if (this.#stopWaiting === undefined) this.#fail("UO");
      return;
    }
    if (first.is === "mesh" && (first.isOnlyEndpoint !== true || first.requiresReady))
      relay.retainForFailover();
    const { connectTimeoutMs } = cluster.view.limits;
    // The host may be up after all, but its clients have other endpoints to try.
    relay.dial(first, this.isLost ? Math.min(LOST_TIMEOUT_MS, connectTimeoutMs) : connectTimeoutMs);
  }

  onConnected(): void {
    this.#failover.endRace();
    this.#timer?.cancel();
    const { target } = this;
    if (target !== undefined && this.#endsWhenUnready(target)) this.watch(target.endpoint.id);
    if (target?.dialOpaque.is !== "mesh") {
      this.#report("success");
      return;
    }
    this.#awaitsApp = true;
    vouchFor(this.#context.deps.slots, target.endpoint);
    this.#watchTunnel(target);
  }

  onAppResponded(): void {
    if (this.#awaitsApp) this.#report("success");
  }

  /** See RelayHooks.connectFailed(). */
  onDialFailed(code: string): DialTarget | "later" | undefined {
    const { target } = this;
    if (target === undefined) return undefined;
    const { cluster } = this.#plan;
    const { log } = this.#context.deps;
    if (log.isDebug)
      log.debug("cannot connect to an endpoint", {
        cluster: cluster.view.name,
        endpoint: target.endpoint.id,
        attempt: this.#failover.count + 1,
      });
    this.#timer?.cancel();
    this.#unwatch();
    this.#failover.endRace();
    const fault = dialFault(target, code, this.#context.nowMs() - this.#dialledMs);
    for (const next of this.#nextSteps(fault)) {
      const other = this.#targetOf(next, target);
      if (other === undefined && next.is !== "start_over") continue;
      if (next.is === "retry") this.#retries++;
      else if (next.is === "reconnect") this.#reconnects++;
      this.#report(next.isExcused ? undefined : fault.verdict);
      this.#connection.onEndpointLeft("UF");
      if (other !== undefined) return this.#prepareDial(other);
      this.#timer = this.#context.deps.wheel.after(next.afterMs, () => this.#startOver());
      return "later";
    }
    this.#report(fault.verdict);
    return undefined;
  }

  /** Without a backoff, a retry is useful only at another endpoint. */
  #targetOf({ is }: Next, failed: Target): Target | undefined {
    if (is === "reconnect") return failed;
    return is === "start_over" ? undefined : this.#failover.next(this.#plan.cluster);
  }

  #nextSteps(fault: AttemptFault): readonly Next[] {
    const elapsedMs = this.#context.nowMs() - this.#firstDialMs;
    return nextAttempt(
      fault,
      { elapsedMs, retries: this.#retries, reconnects: this.#reconnects },
      {
        cluster: this.#plan.cluster.view.limits,
        retry: RETRY,
        repeats: "unreceived",
        outageMs: this.#connection.isOfGateway ? 0 : SYN_RETRIES_MS,
      },
    );
  }

  onSnapshotChanged(): void {
    const { target } = this;
    if (this.#watch?.poll() !== undefined) this.#connection.relay?.cut();
    else if (this.#awaitsApp && target !== undefined && target.current === undefined)
      this.#watchTunnel(target);
    else if (target !== undefined && this.#watch === undefined && this.#endsWhenUnready(target))
      this.#followFailover(target);
  }

  /** A client that waits for an unready endpoint or a dead host takes a replacement at once. */
  #followFailover({ current }: Target): void {
    const { cluster } = this.#plan;
    const isReplaced = current ? cluster.shouldFailOver(current) : cluster.view.targets.length > 0;
    if (!isReplaced) return;
    this.#timer?.cancel();
    this.#connection.relay?.cancelDial();
    this.#startOver();
  }

  end(relay: Relay): void {
    this.#unwatch();
    this.#stopWaiting?.();
    this.#failover.endRace();
    this.#timer?.cancel();
    if (this.#awaitsApp && relay.flags === "UF") this.#report("no_response");
    else if (relay.hasUpstreamEnded) this.onAppResponded();
  }

  #watchTunnel(target: Target): void {
    const waitMs = silentTunnelMs(this.#plan.cluster, target, this.#context.nowMs());
    if (waitMs === undefined) return;
    this.#timer?.cancel();
    this.#timer = this.#context.deps.wheel.after(waitMs, () => this.#replaceTunnel());
  }

  #replaceTunnel(): void {
    const hasTarget = this.#plan.cluster.view.targets.length > 0;
    if (!hasTarget || this.#connection.relay?.resetUnusedUpstream() !== true) return;
    this.#connection.onEndpointLeft("-");
    this.#awaitsApp = false;
    this.#firstDialMs = this.#context.nowMs();
    this.#startOver();
  }

  #startOver(): void {
    this.#retries = 0;
    this.#failover.reset();
    this.#dial();
  }

  #dial(): void {
    const target = this.select();
    if (target === undefined) this.#fail("UH");
    else this.#connection.relay?.dial(target, this.#plan.cluster.view.limits.connectTimeoutMs);
  }

  #prepareDial(target: Target): DialTarget {
    const { cluster, pinned } = this.#plan;
    const { peerAddress, peerPort } = this.#client;
    this.#dialledMs = this.#context.nowMs();
    this.target = target;
    const slowMs = slowDialMs(cluster, target, this.#failover.count);
    if (slowMs !== undefined)
      this.#timer = this.#context.deps.wheel.after(slowMs, () => {
        if (this.#failover.abandonSlowDial(cluster)) this.#connection.relay?.failDial("ETIMEDOUT");
      });
    const source = programSource(peerAddress, this.#connection.dialledAddress, this.#context.deps);
    // A gateway's client must not appear as root on the gateway's host.
    const isPrivileged = !this.#connection.isOfGateway && isPrivilegedPort(peerPort);
    const isOnlyEndpoint = pinned !== undefined || cluster.view.targets.length <= 1;
    this.#failover.startRace(cluster, target, { context: this.#context, source }, () =>
      this.#connection.relay?.failDial(LOST_RACE),
    );
    const requiresReady = this.#requiresReady(target);
    const dial = { ...target.dialOpaque, source, isPrivileged, isOnlyEndpoint, requiresReady };
    return dial;
  }

  #fail(flags: "UH" | "UO"): void {
    const { relay } = this.#connection;
    if (relay === undefined) return;
    relay.flags = flags;
    relay.cut();
  }

  #report(verdict: Verdict | undefined): void {
    this.#awaitsApp = false;
    if (this.target !== undefined && verdict !== undefined)
      this.#plan.cluster.report(this.target, verdict);
  }
}
