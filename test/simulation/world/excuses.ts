// Why a call may fail, wait or move. Each excuse has a name, machines and an interval, and comes from
// the steps, the resources or the apps, never from the product's own output. A run counts the calls
// that each name has excused, so that a wide or a useless excuse shows.
import type { Call } from "./calls.ts";
import type { Machine } from "./kernel/machine.ts";
import type { Mesh } from "./mesh.ts";
import type { Disruption, Effect, Excuse, Interval, Model } from "./model.ts";
import { isLong, isRequest, type Variant } from "./variant.ts";
import { EJECTION_MS } from "./variants/balancing.ts";

export interface ExcuseDeps {
  readonly mesh: Mesh;
  readonly model: Model;
  /** The hosts of the app. */
  readonly endpoints: readonly Machine[];
}

/** Calls succeed again within this time after a fault, plus TCP's backoff. */
const RECOVERY_MS = 8_000;
const BACKOFF_MS_MAX = 30_000;
const CONNECT_ERROR =
  /UNREACH|EADDRNOTAVAIL|EPERM|ENOBUFS|ETIMEDOUT|does not resolve|no reply|STREAM_CANCEL/;
const DETECTION_MS = 4_000;
/** Without a fault, no call or close takes longer, besides the pause of its behavior. */
export const LATENCY_MS_MAX = 6_000;
/** For a quota's server (docs/tasks/rate-limits.md), or for two attempts to fetch an issuer's keys. */
const POLICY_WAIT_MS = 10_000;
/** After a crash or a lost reset, only keepalive or the next retransmission ends a wait. */
const CRASH_LATENCY_MS_MAX = 140_000;

/** When calls must succeed again. TCP's backoff fails only calls that have a deadline. */
export function recoveredMs({ effect, fromMs, untilMs }: Disruption, hasDeadline = true): number {
  const backsOff = effect === "breaks" || (effect === "delays" && hasDeadline);
  return untilMs + RECOVERY_MS + (backsOff ? Math.min(untilMs - fromMs, BACKOFF_MS_MAX) : 0);
}

/**
 * The longest ejection of an endpoint that has been failing for `ms`. The nth lasts n times the base,
 * and begins after all earlier ones have ended.
 */
export const ejectionMsMax = (ms: number): number =>
  EJECTION_MS * Math.floor((1 + Math.sqrt(1 + (8 * ms) / EJECTION_MS)) / 2);

export class Excuses {
  readonly #deps: ExcuseDeps;
  readonly #calls: readonly Call[];
  readonly #excused = new Map<string, Set<Call>>();

  constructor(deps: ExcuseDeps, calls: readonly Call[]) {
    this.#deps = deps;
    this.#calls = calls;
  }

  /** The number of calls by excuse, the largest first. */
  get counts(): Readonly<Record<string, number>> {
    const entries = [...this.#excused].map(([name, { size }]) => [name, size] as const);
    return Object.fromEntries(entries.sort(([, a], [, b]) => b - a));
  }

  /** Returns whether there is an excuse, and counts it. */
  use(call: Call, excuse: Excuse | undefined): boolean {
    if (excuse !== undefined) this.#excused.getOrInsert(excuse.name, new Set()).add(call);
    return excuse !== undefined;
  }

  get #nowMs(): number {
    return this.#deps.mesh.scheduler.nowMs;
  }

  ownHostOf({ flow }: Call): Machine {
    return flow.client.as === "gateway" ? (this.#deps.mesh.hosts[0] as Machine) : flow.machine;
  }

  forFailure(call: Call, failure: string): Excuse | undefined {
    const { endpoints } = this.#deps;
    const { last, transport } = call.flow;
    const sinceMs = (transport === "stream" && last?.startMs) || call.startMs;
    const removal = this.#removal(call);
    // An agent that reaches no endpoint keeps trying them, unless they deserved an ejection.
    if (failure.endsWith("no healthy upstream"))
      return (
        removal ??
        this.#ejectionOfAll(call) ??
        this.#faults(call, sinceMs, ["moves", "breaks"], endpoints)[0]
      );
    const general =
      this.#appError(call) ??
      removal ??
      this.#denial(call, sinceMs) ??
      this.#outlastedDrain(call, sinceMs);
    if (general !== undefined) return general;
    // docs/reference/limits.md#outages: a connection waits, and so does a POST that an app has received.
    if (transport === "stream" && last !== undefined)
      return this.#faults(call, sinceMs, ["breaks"], last.servedBy)[0];
    const timesOut = this.#policy(sinceMs, (variant) => variant.timesOut) !== undefined;
    if (isRequest(call) && call.method === "POST" && call.servedBy.length > 0 && !timesOut)
      return this.#faults(call, sinceMs, ["breaks"], call.servedBy)[0];
    const ejection = failure.includes("does not resolve") ? undefined : this.#ejectionOfAll(call);
    return this.#faultBeforeApp(call, failure, timesOut) ?? ejection;
  }

  /** For a call that has been due since `dueMs`, and is still open. */
  forWait(call: Call, dueMs: number): Excuse | undefined {
    const { model, endpoints } = this.#deps;
    const isBrief = this.#nowMs < dueMs + POLICY_WAIT_MS + LATENCY_MS_MAX;
    const policy = isBrief ? this.#policy(call.startMs, ({ waits }) => waits?.(call)) : undefined;
    const machines = [this.ownHostOf(call), ...endpoints];
    const delays = (one: Disruption): boolean => {
      const { effect, fromMs, untilMs } = one;
      const mayLoseReset = effect === "breaks" || call.flow.client.as === "gateway";
      const waitMs = mayLoseReset ? CRASH_LATENCY_MS_MAX : BACKOFF_MS_MAX + untilMs - fromMs;
      return (
        ["delays", "restarts", "breaks"].includes(effect) &&
        one.machines.some((machine) => machines.includes(machine)) &&
        call.startMs <= recoveredMs(one) &&
        this.#nowMs < untilMs + waitMs + call.pauseMs
      );
    };
    return this.#removal(call) ?? policy ?? model.disruptions.find(delays);
  }

  /** For a stream whose end never reaches the app. */
  forLostEnd(call: Call): Excuse | undefined {
    const [fault] = this.#faults(call, call.startMs, ["breaks", "restarts"], this.#deps.endpoints);
    return fault ?? this.#denial(call, call.startMs);
  }

  /** For a request that its hash should have sent to the endpoint of `last`. */
  forNewHash(call: Call, last: Call): Excuse | undefined {
    const { model } = this.#deps;
    const hosts = [...last.servedBy, ...call.servedBy];
    const effects = ["refuses", "delays", "restarts", "breaks"] as const;
    // Another Workload or route changes the endpoints, or their readiness.
    const change = model.held.find(
      ({ name, fromMs }) =>
        /^(Workload|DestinationRule|VirtualService|Rollout)\//.test(name) &&
        fromMs > model.startMs &&
        last.startMs <= model.deliveredMs(fromMs) + RECOVERY_MS,
    );
    return (
      this.#appError(call) ??
      this.#appError(last) ??
      this.#faults(call, last.startMs, effects, hosts)[0] ??
      hosts.map((host) => this.#move(host, last.startMs)).find(Boolean) ??
      this.#policy(last.startMs, ({ usesSubsets, breaks }) => usesSubsets || breaks?.(call)) ??
      (change && { ...change, machines: hosts })
    );
  }

  /** For a datagram that reaches another endpoint than `last` did. */
  forNewEndpoint(call: Call, last: Call): Excuse | undefined {
    // In its own outage, a host reaches only an endpoint of its own.
    const mayMove = ({ effect, isOutage, machines }: Disruption): boolean =>
      effect !== "delays" ||
      !isOutage ||
      machines.some((one) => this.#deps.endpoints.includes(one));
    const faults = this.#faults(call, last.startMs, ["moves", "delays", "breaks"], last.servedBy);
    return (
      this.#policy(last.startMs, ({ hashes }) => hashes) ??
      this.#denial(call, last.startMs) ??
      faults.find(mayMove)
    );
  }

  /** For a datagram that reaches the endpoint of `last` from another port. A denial ends a flow. */
  forNewPort(call: Call, last: Call): Excuse | undefined {
    const [fault] = this.#faults(call, last.startMs, ["moves", "breaks"], last.servedBy);
    return this.#denial(call, last.startMs) ?? fault;
  }

  #appError({ isAppError, seenBy, startMs }: Call): Excuse | undefined {
    const interval = { fromMs: startMs, untilMs: this.#nowMs };
    return isAppError ? { name: "app error", machines: [...seenBy], ...interval } : undefined;
  }

  #removal({ flow: { machine } }: Call): Excuse | undefined {
    const interval = { fromMs: this.#deps.model.removed.get(machine) ?? 0, untilMs: this.#nowMs };
    const isRemoved = this.#deps.model.removed.has(machine);
    return isRemoved ? { name: "remove", machines: [machine], ...interval } : undefined;
  }

  #policy(sinceMs: number, has: (variant: Variant) => unknown): Excuse | undefined {
    const held = this.#deps.model.findHeld(sinceMs, has);
    return held && { ...held, machines: this.#deps.mesh.hosts };
  }

  #denial(call: Call, sinceMs: number): Excuse | undefined {
    return this.#policy(sinceMs, ({ denies, breaks, blocksEgress }) =>
      call.flow.isExternal ? blocksEgress : denies?.(call) || breaks?.(call),
    );
  }

  /** A drain or a scale-up of this endpoint, until every host must know of its end. */
  #move(endpoint: Machine, sinceMs: number): Excuse | undefined {
    const { model } = this.#deps;
    return model.disruptions.find(
      ({ effect, machines, untilMs }) =>
        effect === "moves" && machines.includes(endpoint) && sinceMs <= model.deliveredMs(untilMs),
    );
  }

  /** The call's own agent may have ejected the endpoint, because that has failed calls on this port. */
  #ejection(call: Call, endpoint: Machine): Excuse | undefined {
    const { model } = this.#deps;
    if (!model.mayHold(call.startMs, ({ ejects }) => ejects)) return undefined;
    const own = this.ownHostOf(call);
    const faults = model.disruptions.filter(({ effect, machines }) =>
      effect === "breaks"
        ? machines.includes(endpoint) || machines.includes(own)
        : ["delays", "restarts"].includes(effect) && machines.includes(endpoint),
    );
    const errors = this.#calls.filter(
      (one) =>
        one.flow.client.protocol === call.flow.client.protocol &&
        this.ownHostOf(one) === own &&
        one.seenBy.has(endpoint) &&
        (one.isAppError || model.mayHold(one.startMs, ({ breaks }) => breaks?.(one))),
    );
    const causes: Interval[] = [
      ...faults.map((one) => ({ fromMs: one.fromMs, untilMs: recoveredMs(one) })),
      ...errors.map((one) => ({
        fromMs: one.startMs,
        untilMs: one.endMs ?? one.startMs + one.pauseMs + LATENCY_MS_MAX,
      })),
    ];
    const fromMs = Math.min(...causes.map((one) => one.fromMs));
    const lastMs = Math.min(this.#nowMs, Math.max(...causes.map((one) => one.untilMs)));
    const untilMs = lastMs + ejectionMsMax(lastMs - fromMs);
    const isEjected = causes.length > 0 && call.startMs <= untilMs;
    return isEjected ? { name: "ejection", machines: [endpoint], fromMs, untilMs } : undefined;
  }

  /** No endpoint is left for the call. */
  #ejectionOfAll(call: Call): Excuse | undefined {
    const { model, endpoints } = this.#deps;
    if (!model.mayHold(call.startMs, ({ ejects }) => ejects === "all")) return undefined;
    const { server } = call.flow;
    const ejections = (server ? [server] : endpoints).map(
      (one) => this.#ejection(call, one) ?? this.#move(one, call.startMs),
    );
    const needsOne = model.mayHold(call.startMs, ({ usesSubsets }) => usesSubsets);
    return needsOne || ejections.every(Boolean) ? ejections.find(Boolean) : undefined;
  }

  #faultBeforeApp(call: Call, failure: string, timesOut: boolean): Excuse | undefined {
    const { client, isExternal } = call.flow;
    const sinceMs = call.startMs;
    const effects: Effect[] =
      client.protocol === "udp" ? ["breaks", "datagrams", "moves"] : ["breaks", "refuses"];
    // On the bare network, an outage gives no 503 and no reset. A gateway has connect timeouts.
    if (CONNECT_ERROR.test(failure) || timesOut || client.as === "gateway")
      effects.push("delays", "restarts");
    // Without an agent at the other end, a dial fails as it does on the bare network.
    if (isExternal) return this.#faults(call, sinceMs, [...effects, "delays"], [])[0];
    const faults = this.#faults(call, sinceMs, effects, this.#deps.endpoints);
    const unavoidable = faults.find((one) => !this.#isAvoidable(call, one));
    return unavoidable ?? (this.#hasEndpointUp(call) ? undefined : faults[0]);
  }

  #hasEndpointUp(call: Call): boolean {
    const { model, endpoints } = this.#deps;
    const outages = model.disruptions.filter(
      ({ isOutage, untilMs }) => isOutage && call.startMs <= untilMs + DETECTION_MS,
    );
    return endpoints.some(
      (one) =>
        !outages.some(({ machines }) => machines.includes(one)) &&
        !this.#move(one, call.startMs) &&
        !this.#ejection(call, one),
    );
  }

  /** New work avoids an endpoint that is out, however many are, if another one can take it. */
  #isAvoidable(
    { id, bytes, flow, startMs }: Call,
    { isOutage, effect, machines, fromMs, untilMs }: Disruption,
  ): boolean {
    const { model, endpoints } = this.#deps;
    // docs/reference/limits.md#udp: one refused datagram moves a flow, and only a short first one is resent.
    const isRefusable =
      flow.transport === "udp" && effect === "breaks" && machines.every(({ isOn }) => isOn);
    const hasLostOne = this.#calls.some(
      (one) => one.flow === flow && one.hasFailed && one.id < id && one.startMs > fromMs,
    );
    if (isRefusable && !hasLostOne && (flow.last !== undefined || bytes > 1_500)) return false;
    return (
      isOutage &&
      flow.server === undefined &&
      !machines.includes(flow.machine) &&
      machines.every((one) => endpoints.includes(one)) &&
      startMs > fromMs + DETECTION_MS &&
      this.#nowMs < untilMs &&
      !model.mayHold(startMs, ({ usesSubsets }) => usesSubsets)
    );
  }

  /** docs/operations/upgrading.md: a restart resets the requests that are long, or that a second fault delays. */
  #outlastedDrain(call: Call, sinceMs: number): Excuse | undefined {
    const find = (effects: readonly Effect[]) =>
      this.#faults(call, sinceMs, effects, this.#deps.endpoints);
    const isDelayed = isRequest(call) && find(["restarts", "delays", "datagrams"]).length > 1;
    return isLong(call) || isDelayed ? find(["restarts"])[0] : undefined;
  }

  /** Those of the client's or the gateway's host, and of `servers`. */
  #faults(
    call: Call,
    sinceMs: number,
    effects: readonly Effect[],
    servers: readonly Machine[],
  ): Disruption[] {
    const { model } = this.#deps;
    const own = this.ownHostOf(call);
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
