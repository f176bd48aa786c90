// Counts the traffic that this thread still serves for drained workloads. It scans the open
// connections on demand, so the data path needs no counter.

import { inboundFor } from "#agent/proxy/context/arrival.ts";
import { gatewayListenerFor, inboundOf } from "#agent/proxy/context/gateway-listener.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { Facts, TunnelRole } from "./restore-relay.ts";

/** A drained workload counts as called for this long after a request or a new connection. */
const QUIET_MS = 2_000;

export function countRemainingTraffic({ view, context }: ProxyContext) {
  if (view === undefined) return [];
  const drained = view.snapshot.workloads.filter(({ isDrained }) => isDrained);
  const counts = new Map(drained.map((workload) => [workload, { requests: 0, connections: 0 }]));
  for (const connection of drained.length === 0 ? [] : context.open.all()) {
    const relay = connection.relayFacts?.() as Facts | undefined;
    const role = relay ? roleOf(relay) : (connection.requestFacts?.() as TunnelRole | undefined);
    const workload = role && calledWorkload(view, role);
    const count = workload && counts.get(workload);
    if (count !== undefined) count[relay ? "connections" : "requests"]++;
  }
  return [...counts].map(([{ namespace, name, outboundPort }, count]) => {
    const calledMs = context.drainedCallsMs.get(outboundPort) ?? Number.NEGATIVE_INFINITY;
    const hasNewTraffic = context.nowMs() - calledMs < QUIET_MS;
    return { workload: `${namespace}/${name}`, ...count, hasNewTraffic };
  });
}

function roleOf(facts: Facts): TunnelRole | undefined {
  if (facts.is === "tunnel") return facts.role;
  return facts.is === "inbound" ? { inbound: facts } : facts.gateway && { gateway: facts.gateway };
}

function calledWorkload(view: MeshView, { inbound, gateway }: TunnelRole) {
  if (inbound !== undefined) return inboundFor(view, inbound.arrival)?.workload;
  const listener = gateway && gatewayListenerFor(view, gateway.clientInfo);
  return listener && inboundOf(listener)?.workload;
}
