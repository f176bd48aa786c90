// The data threads get a snapshot before the firewall does, and perhaps before other hosts do. So
// connections and datagrams to a port still arrive after it has left the mesh. The previous snapshot
// serves them, as the app itself soon will.
import type { Deadline } from "#agent/base/timer-wheel.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { isViaGateway } from "#agent/policy/networks.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { type Arrival, type Inbound, inboundFor, isReleased } from "./arrival.ts";
import type { MeshView } from "./mesh-view.ts";

/** Outlasts the port's rule by this, for the connections in a listener's queue. */
const RETENTION_MS = 10_000;
const CHECK_MS = 1_000;
/** Bounds the memory while removals follow each other faster than their rules. */
const SNAPSHOTS_MAX = 16;

/** The apps' ports that the kernel redirects now. */
interface RedirectedPorts {
  readonly ports: readonly number[];
  readonly udpPorts: readonly number[];
}

interface Removal {
  /** The last snapshot that had these ports. */
  readonly before: MeshView;
  readonly ports: Set<string>;
  expiresMs: number;
}

const keyOf = (port: number, isUdp: boolean): string => `${port}/${isUdp ? "udp" : "tcp"}`;
const keyOfPort = ({ appPort, protocol }: InboundPort): string =>
  keyOf(appPort, protocol === "udp");
const portsOf = ({ snapshot }: MeshView): Set<string> =>
  new Set(snapshot.workloads.flatMap(({ ports }) => ports.map(keyOfPort)));

export class ReleasedPorts {
  readonly #context: ThreadContext;
  readonly #expiry: Deadline;
  /** Oldest first. */
  #removals: readonly Removal[] = [];

  constructor(context: ThreadContext, redirected: () => RedirectedPorts) {
    this.#context = context;
    this.#expiry = context.deadline(() => this.#expire(redirected()));
  }

  onSwap(before: MeshView | undefined, now: MeshView): void {
    if (before === undefined) return;
    const declared = portsOf(now);
    // A port's older policy must not apply after a further removal.
    for (const { ports } of this.#removals) for (const port of declared) ports.delete(port);
    const ports = portsOf(before).difference(declared);
    if (ports.size === 0) return;
    const nowMs = this.#context.nowMs();
    const removal = { before, ports, expiresMs: nowMs + RETENTION_MS };
    if (this.#removals.length === 0) this.#expiry.set(nowMs + CHECK_MS);
    this.#removals = [...this.#removals, removal].slice(-SNAPSHOTS_MAX);
  }

  /** Undefined unless the client could now reach the same app without the agent. */
  inboundFor(now: MeshView, arrival: Arrival, lookUp = inboundFor): Inbound | undefined {
    const isDirect = arrival.is === "plain" || (arrival.is === "mesh" && !isViaGateway(arrival));
    for (const { before, ports } of isDirect ? this.#removals : []) {
      const inbound = lookUp(before, arrival);
      if (inbound && ports.has(keyOfPort(inbound.at.port)) && isReleased(now, inbound))
        return inbound;
    }
    return undefined;
  }

  #expire({ ports, udpPorts }: RedirectedPorts): void {
    const redirected = new Set([
      ...ports.map((port) => keyOf(port, false)),
      ...udpPorts.map((port) => keyOf(port, true)),
    ]);
    const nowMs = this.#context.nowMs();
    for (const removal of this.#removals)
      if (!removal.ports.isDisjointFrom(redirected)) removal.expiresMs = nowMs + RETENTION_MS;
    this.#removals = this.#removals.filter(({ expiresMs }) => expiresMs > nowMs);
    if (this.#removals.length > 0) this.#expiry.set(nowMs + CHECK_MS);
  }
}
