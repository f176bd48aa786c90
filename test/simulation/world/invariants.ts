// What always holds for calls, unless excuses.ts has a reason. It comes from the users' pages, and uses
// none of the product's code.
import { type Call, type CallLog, type Flow, MARKER, type Peer } from "./calls.ts";
import { type ExcuseDeps, Excuses, LATENCY_MS_MAX } from "./excuses.ts";
import type { Machine } from "./kernel/machine.ts";
import { VARIANTS } from "./resources.ts";
import { isRequest } from "./variant.ts";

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
  | "effect"
  | "false-rollback"
  | "healing"
  | "leak"
  | "bug";

export interface InvariantDeps extends ExcuseDeps {
  versionOn(host: Machine): string;
  fail(invariant: Invariant, message: string): void;
}

export function describeCall({ id, flow, method, behavior, startMs }: Call): string {
  const { protocol, as } = flow.client;
  const details = [flow.transport, method, behavior, flow.server && `to ${flow.server.name}`];
  return `${protocol} call ${id} (${details.filter(Boolean).join(" ")}) of ${as} on ${flow.machine.name}, sent at ${(startMs / 1_000).toFixed(3)},`;
}

export class Invariants implements CallLog {
  readonly calls: Call[] = [];
  readonly open = new Set<Call>();
  readonly failed: Call[] = [];
  readonly excuses: Excuses;
  readonly #deps: InvariantDeps;
  /** The streams that their client has closed, and the uploads whose response came early. */
  readonly #unfinished = new Map<Call, { readonly sinceMs: number; isWaiting(): unknown }>();
  #admittedByQuota = 0;

  constructor(deps: InvariantDeps) {
    this.#deps = deps;
    this.excuses = new Excuses(deps, this.calls);
  }

  get #nowMs(): number {
    return this.#deps.mesh.scheduler.nowMs;
  }

  begin(plan: Parameters<CallLog["begin"]>[0]): Call {
    const call = {
      ...plan,
      id: this.calls.length,
      startMs: this.#nowMs,
      servedBy: [],
      seenBy: new Set<Machine>(),
    };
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
      if (!isWaiting()) this.#unfinished.delete(call);
      else if (this.#isOverdue(call, sinceMs)) {
        this.#unfinished.delete(call);
        if (!this.excuses.use(call, this.excuses.forLostEnd(call)))
          this.#violate(
            "integrity",
            call,
            "succeeded, but the app never got the end of its stream",
          );
      }
  }

  #isOverdue(call: Call, dueMs: number): boolean {
    const { excuses } = this;
    return (
      this.#nowMs >= dueMs + LATENCY_MS_MAX && !excuses.use(call, excuses.forWait(call, dueMs))
    );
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
    const mayBePromoted = model.mayHold(call.startMs, ({ shiftsTraffic }) => shiftsTraffic);
    if (route && client.as !== "gateway" && !mayBePromoted && this.#deps.versionOn(host) === "v2")
      this.#violate("routing", call, `reached v2 despite ${route}`);
    if (last?.servedBy.length !== 1 || last.servedBy[0] === host) return;
    const rule = model.mustHold(last.startMs, ({ isSticky }) => isSticky);
    if (rule && !this.excuses.use(call, this.excuses.forNewHash(call, last)))
      this.#violate("affinity", call, `moved to ${host.name} despite ${rule}`);
  }

  /** docs/reference/socket-behavior.md, and docs/tasks/policies.md#pass-the-clients-identity-to-the-app. */
  #checkPeer(call: Call, host: Machine, { address, port, identity }: Peer): void {
    const { client, server = host, last } = call.flow;
    const own = this.excuses.ownHostOf(call);
    const account = client.as === "gateway" ? "edge" : client.as;
    const expected =
      account === "plaintext" ? "" : `URI=spiffe://mesh.local/ns/default/sa/${account}`;
    call.sourcePort = port;
    if (this.#deps.model.removed.has(call.flow.machine)) return;
    if (identity !== undefined && identity !== expected)
      this.#violate("identity", call, `reached the app as "${identity}"`);
    if (own !== host && address !== own.address)
      this.#violate("identity", call, `reached ${host.name} from ${address}`);
    if (server !== host)
      this.#violate("affinity", call, `went to ${host.name} instead of ${server.name}`);
    if (last?.servedBy[0] !== host || last.sourcePort === port) return;
    const isNext = !this.failed.some(({ flow, id }) => flow === call.flow && id > last.id);
    if (isNext && !this.excuses.use(call, this.excuses.forNewPort(call, last)))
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
    if (this.excuses.use(call, this.excuses.forNewEndpoint(call, last))) return;
    this.#violate("affinity", call, `went to ${host.name}, although ${before?.name} is healthy`);
  }

  end(call: Call, failure?: string): void {
    if (!this.open.delete(call)) return;
    call.endMs = this.#nowMs;
    call.hasFailed = failure !== undefined;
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
    if (!this.excuses.use(call, this.excuses.forFailure(call, failure)))
      this.#violate("availability", call, `failed: ${failure}`);
  }
}
