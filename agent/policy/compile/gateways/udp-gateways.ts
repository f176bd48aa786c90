// Compiles the UDP gateway ports that this host's agent serves, from Gateway API listeners and
// their UDPRoutes.

import {
  gatewayName,
  type Listener,
  listenersOf,
  serves,
} from "#agent/policy/compile/routes/listeners.ts";
import { type GatewayDatagrams, gatewayPort } from "#agent/policy/gateway-ports.ts";
import type { GatewaySettings, LocalWorkload } from "#agent/policy/local-workload.ts";
import type { GatewaysDeps } from "./gateway-servers.ts";

export function compileUdpGateways(deps: GatewaysDeps): GatewayDatagrams[] {
  const byPort = new Map<number, GatewayDatagrams>();
  deps.workloads.forEach((workload, index) => {
    const { selector } = workload;
    if (selector.is !== "agent") return;
    for (const listener of udpListeners(workload, deps)) {
      const { port } = listener.spec;
      const there = byPort.get(port) ?? portOf(index, port, selector, deps);
      const reason = notServedReason(workload, selector, there, deps);
      if (reason !== undefined) {
        const { owner, at } = listener;
        deps.problems.warn(owner.title, `spec.listeners[${at}].port`, reason);
        continue;
      }
      const own = deps.connectionRoutes.datagramsAt(listener, deps.clients.keyOf(workload));
      const declared = {
        resource: listener.owner.title,
        protocol: "UDP",
        hostnames: ["*"],
        routes: own.map(({ name }) => name),
      };
      byPort.set(port, {
        ...there,
        ...(there.routes.length === 0 && { gateways: [gatewayName(listener)] }),
        routes: [...there.routes, ...own],
        listeners: [...there.listeners, declared],
      });
    }
  });
  return [...byPort.values()];
}

const udpListeners = (workload: LocalWorkload, { sources }: GatewaysDeps): Listener[] =>
  sources.KubernetesGateway.filter((gateway) => serves(workload, gateway))
    .flatMap((gateway) => listenersOf(gateway))
    .filter(({ spec }) => spec.protocol === "UDP");

/** Returns why the workload cannot serve the listener, or undefined if it can. */
function notServedReason(
  { namespace, name }: LocalWorkload,
  { hasProxyHeader }: GatewaySettings,
  { workload }: GatewayDatagrams,
  { workloads, host }: GatewaysDeps,
): string | undefined {
  const other = workloads[workload];
  const self = `${namespace}/${name}`;
  // Policies would see the load balancer's address for every client.
  if (hasProxyHeader === true)
    return `is not served by Workload ${self}: it has proxyProtocol, and datagrams have no such header`;
  if (other === undefined || `${other.namespace}/${other.name}` === self) return undefined;
  return `is already served by Workload ${other.namespace}/${other.name} on ${host.name}, so ${self} does not serve it`;
}

const portOf = (
  workload: number,
  port: number,
  settings: GatewaySettings,
  { host }: GatewaysDeps,
): GatewayDatagrams => ({
  workload,
  at: {
    ...gatewayPort(port, settings),
    appAddress: host.addresses[0] ?? "0.0.0.0",
    protocol: "udp",
  },
  routes: [],
  listeners: [],
});
