// What always holds for calls. It comes from the users' pages, and uses none of the product's code.
import { type Call, type CallLog, type Flow, MARKER, type Peer, PORTS } from "./calls.ts";
import type { Machine } from "./kernel/machine.ts";
import type { Mesh } from "./mesh.ts";
import type { Disruption, Effect, Model } from "./model.ts";
import { VARIANTS } from "./resources.ts";
import { isLong, isRequest } from "./variant.ts";

export type Invariant =
  | "authorization"
  | "plaintext"
  | "revocation"
  | "identity"
  | "integrity"
  | "at-most-once"
  | "availability"
  | "affinity"
  | "routing"
  | "failover"
  | "durability"
  | "quota"
  | "false-success"
  | "health-check"
  | "healing"
  | "leak"
  | "bug";

export interface InvariantDeps {
  readonly mesh: Mesh;
  readonly model: Model;
  /** The hosts of the app. */
  readonly endpoints: readonly Machine[];
  versionOn(host: Machine): string;
  fail(invariant: Invariant, message: string): void;
}

/** Calls succeed again within this time after a fault, plus TCP's backoff. */
const RECOVERY_MS = 8_000;
const BACKOFF_MS_MAX = 30_000;
const CONNECT_ERROR =
  /UNREACH|EADDRNOTAVAIL|EPERM|ENOBUFS|ETIMEDOUT|does not resolve|no reply|STREAM_CANCEL/;
const DETECTION_MS = 4_000;
/** Without a fault, no call or close takes longer, besides the pause of its behavior. */
const LATENCY_MS_MAX = 6_000;
/** For a quota's server (docs/tasks/rate-limits.md), or for two attempts to fetch an issuer's keys. */
const POLICY_WAIT_MS = 10_000;
/** After a crash or a lost reset, only keepalive or the next retransmission ends a wait. */
const CRASH_LATENCY_MS_MAX = 140_000;

export function describeCall({ id, flow, method, behavior, startMs }: Call): string {
  const { protocol, as } = flow.client;
  const details = [flow.transport, method, behavior, flow.server && `to ${flow.server.name}`];
  return `${protocol} call ${id} (${details.filter(Boolean).join(" ")}) of ${as} on ${flow.machine.name}, sent at ${(startMs / 1_000).toFixed(3)},`;
}

export class Invariants implements CallLog {
  readonly calls: Call[] = [];
  readonly open = new Set<Call>();
  readonly failed: Call[] = [];
  /** By the app's port. */
  readonly ejectedUntilMs = new Map<number, number>();
  readonly #deps: InvariantDeps;
  /** The streams that their client has closed, and the uploads whose response came early. */
  readonly #unfinished = new Map<Call, { readonly sinceMs: number; isWaiting(): unknown }>();
  #admittedByQuota = 0;

  constructor(deps: InvariantDeps) {
    this.#deps = deps;
  }

  get #nowMs(): number {
    return this.#deps.mesh.scheduler.nowMs;
  }

  begin(plan: Parameters<CallLog["begin"]>[0]): Call {
    const call = { ...plan, id: this.calls.length, startMs: this.#nowMs, servedBy: [] };
    this.calls.push(call);
    this.open.add(call);
    return call;
  }

  corrupted(call: Call | undefined, what: string): void {
    this.#deps.fail("integrity", `${call ? describeCall(call) : "an unknown call"} ${what}`);
  }

  closed(flow: Flow): void {
    flow.closedMs = this.#nowMs;
    if (flow.last !== undefined && flow.isOpenAtApp !== undefined)
      this.#unfinished.set(flow.last, { sinceMs: this.#nowMs, isWaiting: flow.isOpenAtApp });
  }

  /** Call it regularly. */
  checkDelays(): void {
    // The app pauses again in each retry.
    for (const call of this.open)
      if (this.#isOverdue(call, call.startMs + call.pauseMs * Math.max(1, call.servedBy.length)))
        this.#violate("availability", call, "hangs");
    for (const [call, { sinceMs, isWaiting }] of this.#unfinished)
      if (
        !isWaiting() ||
        this.#disruptionsOf(call, call.startMs, ["breaks", "restarts"], this.#deps.endpoints)
          .length > 0
      )
        this.#unfinished.delete(call);
      else if (this.#isOverdue(call, sinceMs) && !this.#mayBeDenied(call, call.startMs))
        this.#violate("integrity", call, "succeeded, but the app never got the end of its stream");
  }

  #isOverdue(call: Call, sinceMs: number): boolean {
    const { model, endpoints } = this.#deps;
    if (this.#nowMs < sinceMs + LATENCY_MS_MAX || model.removed.has(call.flow.machine))
      return false;
    const mayWait = model.mayHold(call.startMs, ({ waits }) => waits?.(call));
    if (mayWait && this.#nowMs < sinceMs + POLICY_WAIT_MS + LATENCY_MS_MAX) return false;
    const machines = [this.#ownHostOf(call), ...endpoints];
    return !model.disruptions.some((one) => {
      const { effect, fromMs, untilMs } = one;
      const mayLoseReset = effect === "breaks" || call.flow.client.as === "gateway";
      const waitMs = mayLoseReset ? CRASH_LATENCY_MS_MAX : BACKOFF_MS_MAX + untilMs - fromMs;
      return (
        ["delays", "restarts", "breaks"].includes(effect) &&
        one.machines.some((machine) => machines.includes(machine)) &&
        call.startMs <= recoveredMs(one) &&
        this.#nowMs < untilMs + waitMs + call.pauseMs
      );
    });
  }

  #ownHostOf({ flow }: Call): Machine | undefined {
    return flow.client.as === "gateway" ? this.#deps.mesh.hosts[0] : flow.machine;
  }

  #violate(invariant: Invariant, call: Call, what: string): void {
    this.#deps.fail(invariant, `${describeCall(call)} ${what}`);
  }

  onPayload(from: Machine, to: Machine, bytes: Buffer): void {
    const { mesh, model } = this.#deps;
    if (from === mesh.outside || to === mesh.outside || !bytes.includes(MARKER)) return;
    if (model.mustHold(this.#nowMs, ({ isStrict }) => isStrict))
      this.#deps.fail("plaintext", `${from.name} sent plaintext to ${to.name} under STRICT`);
  }

  served(call: Call, host: Machine, peer: Peer): void {
    const { model } = this.#deps;
    const { startMs, flow, servedBy } = call;
    if (servedBy.push(host) > 1 && call.method === "POST")
      this.#violate(
        "at-most-once",
        call,
        `ran on ${servedBy.map(({ name }) => name).join(" and ")}`,
      );
    if (flow.isExternal) return;
    this.#checkPeer(call, host, peer);
    // A gRPC stream is authorized only at its start.
    const isGrpcStream = flow.transport === "stream" && flow.client.protocol === "grpc";
    const policy = model.mustHold(isGrpcStream ? flow.startMs : startMs, ({ denies }) =>
      denies?.(call),
    );
    if (policy !== undefined)
      this.#violate("authorization", call, `passed ${policy} on ${host.name}`);
    if (model.excluded.has(flow.machine) && call.pauseMs === 0 && flow.server === undefined)
      this.#violate("revocation", call, `reached ${host.name} after its host's removal`);
    if (isRequest(call) && servedBy.length === 1) this.#checkQuota(call);
    if (flow.client.protocol === "udp") this.#checkAffinity(call, host);
    else if (flow.server === undefined) this.#checkRoute(call, host);
  }

  #checkRoute(call: Call, host: Machine): void {
    const { model } = this.#deps;
    const { client, last } = call.flow;
    const route = model.mustHold(call.startMs, ({ needsV1 }) => needsV1?.(call));
    const isPromoted = model.held.some(({ name }) => name === "Rollout/v2");
    if (route && client.as !== "gateway" && !isPromoted && this.#deps.versionOn(host) === "v2")
      this.#violate("routing", call, `reached v2 despite ${route}`);
    if (last?.servedBy.length !== 1 || last.servedBy[0] === host || call.isAppError) return;
    const rule = model.mustHold(0, ({ isSticky }) => isSticky);
    const mayMove =
      model.disruptions.some(({ effect }) => effect !== "none") ||
      model.held.filter(({ name }) => name.startsWith("DestinationRule")).length > 1 ||
      model.mayHold(0, ({ usesSubsets, breaks }) => usesSubsets || breaks) ||
      this.calls.some(({ isAppError }) => isAppError);
    if (rule && !mayMove) this.#violate("affinity", call, `moved to ${host.name} despite ${rule}`);
  }

  /** docs/reference/socket-behavior.md, and docs/tasks/policies.md#pass-the-clients-identity-to-the-app. */
  #checkPeer(call: Call, host: Machine, { address, port, identity }: Peer): void {
    const { client, server = host, last } = call.flow;
    const own = this.#ownHostOf(call);
    const account = client.as === "gateway" ? "edge" : client.as;
    const expected =
      account === "plaintext" ? "" : `URI=spiffe://mesh.local/ns/default/sa/${account}`;
    call.sourcePort = port;
    if (this.#deps.model.removed.has(call.flow.machine)) return;
    if (identity !== undefined && identity !== expected)
      this.#violate("identity", call, `reached the app as "${identity}"`);
    if (own !== host && address !== own?.address)
      this.#violate("identity", call, `reached ${host.name} from ${address}`);
    if (server !== host)
      this.#violate("affinity", call, `went to ${host.name} instead of ${server.name}`);
    if (last?.servedBy[0] !== host || last.sourcePort === port) return;
    if (this.#mayBeDenied(call, last.startMs)) return; // a denial ends the flow
    const effects = ["moves", "breaks"] as const;
    const isNext = !this.failed.some(({ flow, id }) => flow === call.flow && id > last.id);
    if (isNext && this.#disruptionsOf(call, last.startMs, effects, [host]).length === 0)
      this.#violate("affinity", call, "reached the app from a new port");
  }

  /** The bound counts from the limit's start. */
  #checkQuota(call: Call): void {
    const { model } = this.#deps;
    const name = model.mustHold(call.startMs, ({ quota }) => quota);
    const quota = name && VARIANTS.get(name)?.quota;
    if (quota === undefined) return;
    const starts = model.held.filter((one) => one.name === name);
    const seconds = (this.#nowMs - (starts[0]?.fromMs ?? 0)) / 1_000;
    const bound = Math.floor(quota.perSecond * seconds + quota.burst * starts.length);
    if (++this.#admittedByQuota > bound)
      this.#violate("quota", call, `exceeds the bound of ${bound} requests`);
  }

  #checkAffinity(call: Call, host: Machine): void {
    const { last } = call.flow;
    const before = last?.servedBy[0];
    if (last === undefined || before === host || last.id > call.id) return;
    if (this.#deps.model.mayHold(last.startMs, ({ hashes }) => hashes)) return;
    // In its own outage, a host reaches only an endpoint of its own.
    const mayMove = ({ effect, isOutage, machines }: Disruption): boolean =>
      effect !== "delays" ||
      !isOutage ||
      machines.some((one) => this.#deps.endpoints.includes(one));
    const faults = this.#disruptionsOf(
      call,
      last.startMs,
      ["moves", "delays", "breaks"],
      last.servedBy,
    );
    if (this.#mayBeDenied(call, last.startMs) || faults.some(mayMove)) return;
    this.#violate("affinity", call, `went to ${host.name}, although ${before?.name} is healthy`);
  }

  end(call: Call, failure?: string): void {
    if (!this.open.delete(call)) return;
    if (failure === undefined) {
      if (call.behavior === "malformed-response") this.corrupted(call, "has a complete response");
      call.flow.last = call;
      if (call.behavior === "early-response")
        this.#unfinished.set(call, {
          sinceMs: this.#nowMs,
          isWaiting: () => call.servedBy.length === 0 && call.flow.closedMs === undefined,
        });
      return;
    }
    this.failed.push(call);
    this.#deps.mesh.trace("client", `${describeCall(call)} failed: ${failure}`);
    // An agent that reaches no endpoint keeps trying them, unless they deserved an ejection.
    const hasGivenUp =
      failure.endsWith("no healthy upstream") &&
      !(
        this.#isEjected(call, call.startMs) &&
        this.#deps.model.mayHold(0, ({ ejects }) => ejects === "all")
      ) &&
      this.#deps.model.removed.size === 0 &&
      this.#disruptionsOf(call, call.startMs, ["moves", "breaks"], this.#deps.endpoints).length ===
        0;
    if (hasGivenUp || !this.#mayFail(call, failure))
      this.#violate("availability", call, `failed: ${failure}`);
  }

  #mayBeDenied(call: Call, sinceMs: number): boolean {
    return this.#deps.model.mayHold(sinceMs, ({ denies, breaks, blocksEgress }) =>
      call.flow.isExternal ? blocksEgress : denies?.(call) || breaks?.(call),
    );
  }

  /** An ejection excuses failures only if the endpoint was at fault. */
  onEjection(endpoint: Machine, port: number, forMs: number): void {
    const nowMs = this.#nowMs;
    const hasFailed =
      this.calls.some(({ isAppError }) => isAppError) ||
      this.#deps.model.mayHold(nowMs, ({ breaks }) => breaks) ||
      this.#deps.model.disruptions.some(
        (one) =>
          nowMs <= recoveredMs(one) &&
          (one.effect === "breaks" ||
            (["delays", "restarts"].includes(one.effect) && one.machines.includes(endpoint))),
      );
    if (hasFailed)
      this.ejectedUntilMs.set(port, Math.max(this.ejectedUntilMs.get(port) ?? 0, nowMs + forMs));
  }

  #isEjected({ flow }: Call, atMs: number): boolean {
    return atMs <= (this.ejectedUntilMs.get(PORTS[flow.client.protocol]) ?? 0);
  }

  #mayFail(call: Call, failure: string): boolean {
    const { model } = this.#deps;
    const { machine, last, transport } = call.flow;
    const sinceMs = (transport === "stream" && last?.startMs) || call.startMs;
    if (
      call.isAppError ||
      model.removed.has(machine) ||
      this.#mayBeDenied(call, sinceMs) ||
      this.#mayOutlastDrain(call, sinceMs)
    )
      return true;
    // docs/reference/limits.md#outages: a connection waits, and so does a POST that an app has received.
    if (transport === "stream" && last !== undefined)
      return this.#disruptionsOf(call, sinceMs, ["breaks"], last.servedBy).length > 0;
    const timesOut = model.mayHold(sinceMs, (variant) => variant.timesOut);
    if (isRequest(call) && call.method === "POST" && call.servedBy.length > 0 && !timesOut)
      return this.#disruptionsOf(call, sinceMs, ["breaks"], call.servedBy).length > 0;
    if (this.#isEjected(call, sinceMs) && !failure.includes("does not resolve")) return true;
    return this.#mayFailBeforeApp(call, failure, timesOut);
  }

  #mayFailBeforeApp(call: Call, failure: string, timesOut: boolean): boolean {
    const { endpoints } = this.#deps;
    const { client, isExternal } = call.flow;
    const sinceMs = call.startMs;
    const effects: Effect[] =
      client.protocol === "udp" ? ["breaks", "datagrams", "moves"] : ["breaks", "refuses"];
    // On the bare network, an outage gives no 503 and no reset. A gateway has connect timeouts.
    if (CONNECT_ERROR.test(failure) || timesOut || client.as === "gateway")
      effects.push("delays", "restarts");
    // Without an agent at the other end, a dial fails as it does on the bare network.
    if (isExternal)
      return this.#disruptionsOf(call, sinceMs, [...effects, "delays"], []).length > 0;
    const [first, ...more] = this.#disruptionsOf(call, sinceMs, effects, endpoints);
    if (first === undefined) return false;
    return more.length > 0 || !this.#mustFailOver(call, first) || !this.#hasEndpointUp(call);
  }

  #hasEndpointUp({ startMs }: Call): boolean {
    const { model, endpoints } = this.#deps;
    const outages = model.disruptions.filter(
      ({ isOutage, untilMs }) => isOutage && startMs <= untilMs + DETECTION_MS,
    );
    return endpoints.some((one) => !outages.some(({ machines }) => machines.includes(one)));
  }

  /** New work avoids a host that is out, if another endpoint can take it. */
  #mustFailOver(
    { id, bytes, flow, startMs }: Call,
    { isOutage, effect, machines, fromMs, untilMs }: Disruption,
  ): boolean {
    const { model, endpoints } = this.#deps;
    // docs/reference/limits.md#udp: one refused datagram moves a flow, and only a short first one is resent.
    const isRefusable =
      flow.transport === "udp" && effect === "breaks" && machines.every(({ isOn }) => isOn);
    const hasLostOne = this.failed.some(
      (one) => one.flow === flow && one.id < id && one.startMs > fromMs,
    );
    if (isRefusable && !hasLostOne && (flow.last !== undefined || bytes > 1_500)) return false;
    return (
      isOutage &&
      endpoints.length > 1 &&
      flow.server === undefined &&
      !machines.includes(flow.machine) &&
      machines.every((one) => endpoints.includes(one)) &&
      startMs > fromMs + DETECTION_MS &&
      this.#nowMs < untilMs &&
      !model.disruptions.some(({ effect }) => effect === "moves") &&
      !model.mayHold(startMs, ({ usesSubsets, ejects }) => usesSubsets || ejects)
    );
  }

  /** docs/operations/upgrading.md: a restart resets the requests that are long, or that a second fault delays. */
  #mayOutlastDrain(call: Call, sinceMs: number): boolean {
    const of = (effects: readonly Effect[]) =>
      this.#disruptionsOf(call, sinceMs, effects, this.#deps.endpoints).length;
    const isDelayed = isRequest(call) && of(["restarts", "delays", "datagrams"]) > 1;
    return of(["restarts"]) > 0 && (isLong(call) || isDelayed);
  }

  /** Those of the client's or the gateway's host, and of `servers`. */
  #disruptionsOf(
    call: Call,
    sinceMs: number,
    effects: readonly Effect[],
    servers: readonly Machine[],
  ): Disruption[] {
    const { model } = this.#deps;
    const own = this.#ownHostOf(call);
    const hasDeadline =
      call.flow.transport === "udp" || model.mayHold(sinceMs, ({ timesOut }) => timesOut);
    return model.disruptions.filter(
      (one) =>
        effects.includes(one.effect) &&
        one.machines.some((machine) => machine === own || servers.includes(machine)) &&
        sinceMs <= recoveredMs(one, hasDeadline),
    );
  }
}

/** When calls must succeed again. TCP's backoff fails only calls that have a deadline. */
export function recoveredMs({ effect, fromMs, untilMs }: Disruption, hasDeadline = true): number {
  const backsOff = effect === "breaks" || (effect === "delays" && hasDeadline);
  return untilMs + RECOVERY_MS + (backsOff ? Math.min(untilMs - fromMs, BACKOFF_MS_MAX) : 0);
}
