// What always holds for calls. It comes from the users' pages, and uses none of the product's code.
import { type Call, type CallLog, type Flow, MARKER, PORTS } from "./calls.ts";
import type { Machine } from "./kernel/machine.ts";
import type { Mesh } from "./mesh.ts";
import type { Disruption, Effect, Model } from "./model.ts";
import { isRequest, VARIANTS } from "./resources.ts";

export type Invariant =
  | "authorization"
  | "plaintext"
  | "revocation"
  | "integrity"
  | "at-most-once"
  | "availability"
  | "affinity"
  | "durability"
  | "quota"
  | "false-success"
  | "healing"
  | "leak"
  | "bug";

export interface InvariantDeps {
  readonly mesh: Mesh;
  readonly model: Model;
  /** The hosts of the app. */
  readonly endpoints: readonly Machine[];
  fail(invariant: Invariant, message: string): void;
}

/** Calls succeed again within this time after a fault, plus TCP's backoff. */
const RECOVERY_MS = 8_000;
const BACKOFF_MS_MAX = 30_000;
const CONNECT_ERROR = /UNREACH|ETIMEDOUT|does not resolve|no reply|STREAM_CANCEL/;
const DETECTION_MS = 4_000;

export function describeCall({ id, flow, method, startMs }: Call): string {
  const { protocol, as } = flow.client;
  return `${protocol === "http" ? method : protocol} call ${id} of ${as} on ${flow.machine.name}, sent at ${(startMs / 1_000).toFixed(3)},`;
}

export class Invariants implements CallLog {
  readonly calls: Call[] = [];
  readonly open = new Set<Call>();
  readonly failed: Call[] = [];
  /** By the app's port. */
  readonly ejectedUntilMs = new Map<number, number>();
  readonly #deps: InvariantDeps;
  #admittedByQuota = 0;

  constructor(deps: InvariantDeps) {
    this.#deps = deps;
  }

  get #nowMs(): number {
    return this.#deps.mesh.scheduler.nowMs;
  }

  begin(flow: Flow, method: Call["method"], bytes: number): Call {
    const call = { id: this.calls.length, flow, method, bytes, startMs: this.#nowMs, servedBy: [] };
    this.calls.push(call);
    this.open.add(call);
    return call;
  }

  corrupted(what: string): void {
    this.#deps.fail("integrity", what);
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

  served(call: Call, host: Machine): void {
    const { model } = this.#deps;
    const { startMs, flow, servedBy } = call;
    if (servedBy.push(host) > 1 && call.method === "POST")
      this.#violate(
        "at-most-once",
        call,
        `ran on ${servedBy.map(({ name }) => name).join(" and ")}`,
      );
    const policy = model.mustHold(startMs, ({ denies }) => denies?.(call));
    if (policy !== undefined)
      this.#violate("authorization", call, `passed ${policy} on ${host.name}`);
    if (model.excluded.has(flow.machine))
      this.#violate("revocation", call, `reached ${host.name} after its host's removal`);
    if (isRequest(call) && servedBy.length === 1) this.#checkQuota(call);
    if (flow.client.protocol === "udp") this.#checkAffinity(call, host);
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
      call.flow.last = call;
      return;
    }
    this.failed.push(call);
    this.#deps.mesh.trace("client", `${describeCall(call)} failed: ${failure}`);
    // An agent that reaches no endpoint keeps trying them, unless they deserved an ejection.
    const hasGivenUp =
      failure.endsWith("no healthy upstream") &&
      !this.#isEjected(call, call.startMs) &&
      this.#deps.model.removed.size === 0 &&
      this.#disruptionsOf(call, call.startMs, ["moves", "breaks"], this.#deps.endpoints).length ===
        0;
    if (hasGivenUp || !this.#mayFail(call, failure))
      this.#violate("availability", call, `failed: ${failure}`);
  }

  #mayBeDenied(call: Call, sinceMs: number): boolean {
    return this.#deps.model.mayHold(
      sinceMs,
      ({ denies, breaks }) => denies?.(call) || breaks?.(call),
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
    const { model, endpoints } = this.#deps;
    const { client, machine, last } = call.flow;
    const sinceMs = (client.protocol === "tcp" && last?.startMs) || call.startMs;
    if (
      call.isAppError ||
      model.removed.has(machine) ||
      this.#mayBeDenied(call, sinceMs) ||
      this.#mayOutlastDrain(call)
    )
      return true;
    // docs/reference/limits.md#outages: a connection waits, and so does a POST that an app has received.
    if (client.protocol === "tcp" && last !== undefined)
      return this.#disruptionsOf(call, sinceMs, ["breaks"], last.servedBy).length > 0;
    const timesOut = model.mayHold(sinceMs, (variant) => variant.timesOut);
    if (isRequest(call) && call.method === "POST" && call.servedBy.length > 0 && !timesOut)
      return this.#disruptionsOf(call, sinceMs, ["breaks"], call.servedBy).length > 0;
    if (this.#isEjected(call, sinceMs) && !failure.includes("does not resolve")) return true;
    const effects: Effect[] =
      client.protocol === "udp" ? ["breaks", "datagrams", "moves"] : ["breaks"];
    // On the bare network, an outage gives no 503 and no reset. A gateway has connect timeouts.
    if (CONNECT_ERROR.test(failure) || timesOut || client.as === "gateway")
      effects.push("delays", "restarts");
    const [first, ...more] = this.#disruptionsOf(call, sinceMs, effects, endpoints);
    return first !== undefined && (more.length > 0 || !this.#mustFailOver(call, first));
  }

  /** New work avoids a host that is out, if another endpoint can take it. */
  #mustFailOver(
    { flow, startMs }: Call,
    { isOutage, machines, fromMs, untilMs }: Disruption,
  ): boolean {
    const { model, endpoints } = this.#deps;
    return (
      isOutage &&
      endpoints.length > 1 &&
      flow.client.as !== "plaintext" &&
      !machines.includes(flow.machine) &&
      machines.every((one) => endpoints.includes(one)) &&
      startMs > fromMs + DETECTION_MS &&
      this.#nowMs < untilMs &&
      !model.disruptions.some(({ effect }) => effect === "moves") &&
      !model.mayHold(startMs, ({ usesSubsets, ejects }) => usesSubsets || ejects)
    );
  }

  /** docs/operations/upgrading.md: a restart resets the requests that a second fault delays. */
  #mayOutlastDrain(call: Call): boolean {
    const of = (effects: readonly Effect[]) =>
      this.#disruptionsOf(call, call.startMs, effects, this.#deps.endpoints).length;
    return isRequest(call) && of(["restarts"]) > 0 && of(["restarts", "delays", "datagrams"]) > 1;
  }

  /** Those of the client's or the gateway's host, and of `servers`. */
  #disruptionsOf(
    { flow }: Call,
    sinceMs: number,
    effects: readonly Effect[],
    servers: readonly Machine[],
  ): Disruption[] {
    const { mesh, model } = this.#deps;
    const own = flow.client.as === "gateway" ? mesh.hosts[0] : flow.machine;
    const hasDeadline =
      flow.client.protocol === "udp" || model.mayHold(sinceMs, ({ timesOut }) => timesOut);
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
