// Decides when established flows leave an endpoint whose agent does not respond. A move ends a QUIC
// or DTLS connection, so it needs evidence that the fault is that endpoint's, and that it lasts.
//
// Each round probes the endpoint's mesh port and those of other endpoints together. If none of the
// others responds, this host's own link may be down.
import { type ProbeResult, probePeer } from "#agent/contracts/mesh/peer-waits.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { isLeaving } from "#agent/resilience/host-health.ts";

/** Exceeds a probe's timeout plus LAG_MS. */
const ROUND_MS = 1_500;
/** The endpoint may respond this much later than another one. */
const LAG_MS = 250;
/** The same after an outage of all, because routes and ARP entries return one by one. */
const RECOVERY_MS = 2_500;
/** systemd keeps the port open while an agent restarts, after a crash or after its drain. */
const CRASH_MS = 5_000;
const RESTART_MS = 20_000;
const OTHERS_MAX = 3;

export interface CheckedFlow {
  /** False once the flow has left that endpoint, or the endpoint has recovered. */
  suspects(target: Target): boolean;
  /** The endpoint has not responded since that monotonic time. */
  onEndpointLost(sinceMs: number): void;
}

/** The running checks of one thread. */
export class EndpointChecks {
  readonly #context: ThreadContext;
  readonly #flows = new Map<string, Set<CheckedFlow>>();

  constructor(context: ThreadContext) {
    this.#context = context;
  }

  /** Checks the target until no flow suspects it. */
  add(flow: CheckedFlow, cluster: UpstreamCluster, target: Target): void {
    const key = `${cluster.view.name} ${target.key}`;
    if (this.#flows.get(key)?.add(flow) !== undefined) return;
    const flows = new Set([flow]);
    this.#flows.set(key, flows);
    const context = this.#context;
    const startMs = context.nowMs();
    let outageMs = Number.NEGATIVE_INFINITY;
    const decide = (result: ProbeResult): void => {
      const restartMs = isLeaving(context.deps.slots, target.endpoint) ? RESTART_MS : CRASH_MS;
      const dueMs = {
        refused: startMs,
        unreachable: outageMs + RECOVERY_MS,
        listening: Math.max(startMs, outageMs) + restartMs,
      }[result];
      if (context.nowMs() < dueMs) return;
      const sinceMs = Math.max(startMs, context.nowMs() - CRASH_MS);
      for (const one of flows) if (one.suspects(target)) one.onEndpointLost(sinceMs);
    };
    const round = (): void => {
      let result: ProbeResult = "unreachable";
      let hasOther = false;
      this.#probe(target, (own) => {
        result = own;
      });
      for (const other of othersOf(cluster, target))
        this.#probe(other, (found) => {
          if (hasOther || found !== "listening") return;
          hasOther = true;
          context.deps.wheel.after(LAG_MS, () => decide(result));
        });
      context.deps.wheel.after(ROUND_MS, () => {
        if (!hasOther) outageMs = context.nowMs();
        for (const one of flows) if (!one.suspects(target)) flows.delete(one);
        if (flows.size > 0) round();
        else this.#flows.delete(key);
      });
    };
    round();
  }

  /** An endpoint without an agent has no port to probe, and counts as reachable. */
  #probe(
    { dialOpaque: { is, address, port } }: Target,
    report: (result: ProbeResult) => void,
  ): void {
    const { network, wheel } = this.#context.deps;
    if (is === "mesh") probePeer("host", { address, port }, { network, timers: wheel }, report);
    else report("listening");
  }
}

/** The endpoints that the balancer would select instead. */
function othersOf(cluster: UpstreamCluster, { key }: Target): Target[] {
  const tried = [cluster.view.targets.findIndex((one) => one.key === key)];
  while (tried.length <= OTHERS_MAX) {
    const next = cluster.pick(tried);
    if (next < 0 || tried.includes(next)) break;
    tried.push(next);
  }
  return tried.slice(1).flatMap((at) => cluster.target(at) ?? []);
}
