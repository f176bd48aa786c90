// Finds the metrics of a gateway port. A member of the mesh has none, because its own agent reports its calls.
import { GatewayMetrics } from "#agent/observe/metrics/gateway-metrics.ts";
import type { ClientInfo } from "./gateway-listener.ts";
import type { ClientView } from "./mesh-view.ts";
import type { ProxyContext } from "./proxy-context.ts";

const known = new WeakMap<ClientView, Map<string, GatewayMetrics>>();

export function ingressMetrics(
  proxy: ProxyContext,
  { client, clientInfo }: { readonly client: ClientView; readonly clientInfo: ClientInfo },
  protocol: "http" | "tcp" | "udp",
): GatewayMetrics | undefined {
  if (clientInfo.member !== undefined) return undefined;
  const { namespace, workload } = client.party;
  const { port } = clientInfo.listenAddress;
  const key = `${port} ${protocol}`;
  const ports = known.get(client) ?? new Map<string, GatewayMetrics>();
  const metrics =
    ports.get(key) ??
    new GatewayMetrics(proxy.deps.metrics, `${namespace}/${workload}`, port, protocol);
  known.set(client, ports.set(key, metrics));
  return metrics;
}
