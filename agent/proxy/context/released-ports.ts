// The data threads get a snapshot before the firewall does, and perhaps before other hosts do. So
// connections and datagrams to a port still arrive after it has left the mesh. The previous snapshot
// serves them, as the app itself soon will.
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { isViaGateway } from "#agent/policy/networks.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { type Arrival, type Inbound, inboundFor, isReleased } from "./arrival.ts";
import type { MeshView } from "./mesh-view.ts";

/** Outlasts the port's rule by at least this, for the connections in a listener's queue. */
const RETENTION_MS = 5_000;

const appPortsOf = ({ snapshot }: MeshView): number[] =>
  snapshot.workloads.flatMap(({ ports }) => ports.map(({ appPort }) => appPort));

export class ReleasedPorts {
  readonly #context: ThreadContext;
  readonly #expiry: Deadline;
  /** The last snapshot that had a port which its successor lacks. */
  #before: MeshView | undefined;
  #removed: readonly number[] = [];
  #wasRedirected = false;

  /** `redirectedPorts` returns the apps' ports that the kernel redirects now. */
  constructor(context: ThreadContext, redirectedPorts: () => readonly number[]) {
    this.#context = context;
    this.#expiry = context.deadline(() => {
      const isRedirected = redirectedPorts().some((port) => this.#removed.includes(port));
      if (isRedirected || this.#wasRedirected) this.#expiry.set(context.nowMs() + RETENTION_MS);
      else this.#before = undefined;
      this.#wasRedirected = isRedirected;
    });
  }

  onSwap(before: MeshView | undefined, now: MeshView): void {
    const remaining = new Set(appPortsOf(now));
    const removed = before && appPortsOf(before).filter((port) => !remaining.has(port));
    if (removed === undefined || removed.length === 0) return;
    [this.#before, this.#removed, this.#wasRedirected] = [before, removed, true];
    this.#expiry.set(this.#context.nowMs() + RETENTION_MS);
  }

  /** Undefined unless the client could now reach the same app without the agent. */
  inboundFor(now: MeshView, arrival: Arrival, lookUp = inboundFor): Inbound | undefined {
    const isDirect = arrival.is === "plain" || (arrival.is === "mesh" && !isViaGateway(arrival));
    const inbound = this.#before && isDirect && lookUp(this.#before, arrival);
    return inbound && isReleased(now, inbound) ? inbound : undefined;
  }
}
