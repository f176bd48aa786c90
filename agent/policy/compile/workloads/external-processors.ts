// Completes the plug-ins that are external processors: their services, their ports and their limits.

import { MIB, PLUGIN_LIMITS, type PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import { parseIstioCluster } from "#agent/contracts/mesh/istio-cluster.ts";
import type { PluginConfig } from "#agent/policy/plugins.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import type { ChainPlugin } from "./plugin-chain.ts";

const clusterNames = (plugins: readonly ChainPlugin[]): string[] =>
  plugins.flatMap(({ code }) => {
    if (code?.is !== "ext_proc") return [];
    const { service, routes } = code.settings;
    return [service.cluster, ...routes.flatMap(({ settings }) => settings.service?.cluster ?? [])];
  });

/** The processors' clusters that have Istio's names. Their hosts are not resolved yet. */
export const processorClusters = (plugins: readonly ChainPlugin[]) =>
  clusterNames(plugins).flatMap((name) => {
    const target = parseIstioCluster(name);
    return target === undefined ? [] : { name, ...target };
  });

/** Tells each processor which ports serve one. Processing a call to a processor would cause another. */
export function withoutRecursion(
  plugins: readonly ChainPlugin[],
  clusters: PluginConfig["clusters"],
  { inboundPorts, hosts }: FilterInputs,
): readonly ChainPlugin[] {
  const targets = clusterNames(plugins).flatMap(
    (name) => (Object.hasOwn(clusters, name) && clusters[name]) || [],
  );
  const processorPorts = inboundPorts
    .filter(({ services }) =>
      services.some(({ service, port }) =>
        targets.some((target) => target.port === port && hosts.find(target.host, "") === service),
      ),
    )
    .map(({ appPort }) => appPort);
  if (processorPorts.length === 0) return plugins;
  return plugins.map((plugin) => {
    const { code } = plugin;
    if (code?.is !== "ext_proc") return plugin;
    return { ...plugin, code: { ...code, settings: { ...code.settings, processorPorts } } };
  });
}

/** A processor has larger defaults, because each request is an open call that can carry its body. */
export function withProcessorLimits(
  code: ChainPlugin["code"],
  configured: Partial<PluginLimits> | undefined,
): Partial<PluginLimits> | undefined {
  if (code?.is !== "ext_proc") return configured;
  const { messageTimeoutMs, messageTimeoutMsMax } = code.settings;
  return {
    openCalls: 16_384,
    callMemoryBytes: 64 * MIB,
    callResponseBytes: 4 * (configured?.bufferedBodyBytes ?? PLUGIN_LIMITS.bufferedBodyBytes) + MIB,
    waitTimeoutMs: PLUGIN_LIMITS.waitTimeoutMs + messageTimeoutMs + messageTimeoutMsMax,
    ...configured,
  };
}
