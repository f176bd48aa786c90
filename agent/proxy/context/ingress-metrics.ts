// Finds the metrics of a gateway port.
import { GatewayMetrics } from "#agent/observe/metrics/gateway-metrics.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { ClientView } from "./mesh-view.ts";
import type { ProxyContext } from "./proxy-context.ts";

const known = new WeakMap<InboundPort, GatewayMetrics>();

export function ingressMetrics(
  proxy: ProxyContext,
  {
    client: { party },
    gateway: { at },
  }: { readonly client: ClientView; readonly gateway: { readonly at: InboundPort } },
): GatewayMetrics {
  const metrics =
    known.get(at) ??
    new GatewayMetrics(proxy.deps.metrics, `${party.namespace}/${party.workload}`, at.appPort);
  known.set(at, metrics);
  return metrics;
}
