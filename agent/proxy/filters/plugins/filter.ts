// The plug-in filters. The first attaches a PluginExchange to the request, so that scripts also see
// the replies of later filters. Each of the others runs one phase. A request keeps the plug-ins with
// which it began, also if a snapshot changes them during a pause.

import type { PluginRuntime } from "#agent/plugin/plugin.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { matchesListener, type PluginConfig } from "#agent/policy/plugins.ts";
import { isInScope } from "#agent/policy/policy-scope.ts";
import type { HttpFilter } from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { PLUGIN_PHASES, plugins } from "#agent/proxy/filters/chain.ts";
import type { FilterFactory } from "#agent/proxy/filters/factory.ts";
import type { StreamFilter } from "#agent/proxy/http/stream-filter.ts";
import { PluginInstances } from "./instances.ts";
import { authorizerMetadataIn } from "./metadata.ts";
import { openStreamsOf } from "./open-streams.ts";
import { runPhase } from "./phases.ts";
import { PHASES, PluginChain, type PluginRequest, STATS } from "./plugin-chain.ts";
import { PluginExchange } from "./plugin-exchange.ts";

type PluginFilter = HttpFilter<unknown, PluginRequest>;

/** Call it once for each thread, before the first snapshot that has plug-ins. */
export function installPlugins(proxy: ProxyContext, runtime: PluginRuntime): void {
  const instances = new PluginInstances(proxy, runtime);
  plugins.install(proxy, {
    ...factoryOf((workload) => new AttachFilter(workload, instances, proxy)),
    onSnapshot: (snapshot) => instances.update(snapshot),
    onDrainPoll: () => openStreamsOf(proxy).onDrainPoll(),
  });
  for (const [index, phase] of PHASES.entries()) {
    const filter: PluginFilter = {
      onRequest(request) {
        const exchange = request.streamFilters.find(isPluginExchange);
        if (exchange === undefined) return undefined;
        if ("inbound" in request || index < STATS) return runPhase(exchange, request, index);
        // Outbound rate limits follow all plug-ins, because each of them can choose another service.
        if (index > STATS) return undefined;
        return runPhase(exchange, request, STATS) ?? runPhase(exchange, request, STATS + 1);
      },
    };
    // The AUTHZ step also matches the changes of earlier plug-ins against the DENY policies.
    const factory = factoryOf(({ plugins = [] }, isOutbound) => {
      const steps = plugins.map((config) =>
        isOutbound && config.phase === "router" ? "stats" : config.phase,
      );
      const hasEarlier = steps.includes("first") || steps.includes("authn");
      return steps.includes(phase) || (phase === "authz" && hasEarlier) ? filter : undefined;
    });
    PLUGIN_PHASES[phase].install(proxy, { ...factory, withoutPolicy: filter });
  }
}

function factoryOf(
  filterFor: (workload: LocalWorkload, isOutbound: boolean) => PluginFilter | undefined,
): FilterFactory {
  const create = (workload: LocalWorkload, isOutbound: boolean): PluginFilter | undefined => {
    const matches = workload.plugins?.flatMap(({ match }) => match) ?? [];
    const isUsed = matches.some(({ listener }) => (listener === "outbound") === isOutbound);
    return isUsed ? filterFor(workload, isOutbound) : undefined;
  };
  return { create: (one) => create(one, false), createOutbound: (one) => create(one, true) };
}

class AttachFilter implements PluginFilter {
  readonly #workload: LocalWorkload;
  readonly #instances: PluginInstances;
  readonly #proxy: ProxyContext;
  readonly #configs: readonly PluginConfig[];
  /** The key has one digit for each of the workload's plug-ins: 1 if it applies. */
  readonly #chains = new Map<string, PluginChain>();
  /** Set if the same plug-ins apply to all requests of this listener. */
  #onlyChain: PluginChain | undefined;

  constructor(workload: LocalWorkload, instances: PluginInstances, proxy: ProxyContext) {
    this.#workload = workload;
    this.#instances = instances;
    this.#proxy = proxy;
    this.#configs = workload.plugins ?? [];
  }

  onRequest(request: PluginRequest): undefined {
    const resumed = request.streamFilters.find(isPluginExchange);
    if (resumed !== undefined) {
      resumed.authorizerMetadata = authorizerMetadataIn(request.filterState);
      return;
    }
    const chain = this.#onlyChain ?? this.#chainFor(request);
    if (chain.plugins.length > 0)
      request.addStreamFilter(new PluginExchange(chain, request), "last");
  }

  #chainFor(request: PluginRequest): PluginChain {
    let key = "";
    for (const config of this.#configs) key += appliesTo(config, request) ? "1" : "0";
    const known = this.#chains.get(key);
    if (known !== undefined) return known;
    const workload = this.#workload;
    const configs = this.#configs.filter((_, index) => key[index] === "1");
    const loaded = configs.map((config) => ({
      config,
      plugin: this.#instances.of(workload, config),
    }));
    const chain = new PluginChain(loaded, workload, this.#proxy);
    this.#chains.set(key, chain);
    if (this.#configs.every(({ scope, match }) => !scope && match.every(({ ports }) => !ports)))
      this.#onlyChain = chain;
    return chain;
  }
}

function appliesTo(config: PluginConfig, request: PluginRequest): boolean {
  if (!("inbound" in request)) return matchesListener(config, "outbound", request.original.port);
  const { isGatewayPort, reached } = request.inbound;
  if (!matchesListener(config, isGatewayPort ? "gateway" : "inbound", reached.port)) return false;
  return config.scope === undefined || isInScope(config.scope, reached, request.head.authority);
}

const isPluginExchange = (filter: StreamFilter) => filter instanceof PluginExchange;
