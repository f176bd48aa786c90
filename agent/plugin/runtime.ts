// The plug-ins of one thread, and the memory budgets that they share.

import type { PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import type { LuaCode, SandboxConfig, WasmCode } from "#agent/policy/plugins.ts";
import type { PluginDeps } from "./deps.ts";
import type { Plugin, PluginHost, PluginRuntime } from "./plugin.ts";
import type { Budget } from "./sandbox/budget.ts";
import type { PreparedModule } from "./sandbox/module.ts";
import { Supervisor } from "./supervisor.ts";

export interface RuntimeDeps extends PluginDeps {
  /** For Lua, the interpreter. While it is undefined, the plug-in is `unavailable`. */
  moduleOf(code: LuaCode | WasmCode): PreparedModule | undefined;
}

export interface PluginUsage {
  /** The sum of all callbacks. */
  readonly cpuMs: number;
  readonly startCpuMs: number;
  readonly memoryBytes: number;
}

interface SharedBudget {
  readonly key: string;
  readonly budget: Budget;
  users: number;
}

export class SandboxRuntime implements PluginRuntime {
  readonly #limits: PluginLimits;
  readonly #deps: RuntimeDeps;
  readonly #plugins = new Set<Supervisor>();
  readonly #budgets = new Map<string, SharedBudget>();

  /** `limits` apply where a plug-in's configuration sets none. */
  constructor(limits: PluginLimits, deps: RuntimeDeps) {
    this.#limits = limits;
    this.#deps = deps;
  }

  load(config: SandboxConfig, host: PluginHost): Plugin {
    const { workload } = host;
    // Mesh-wide plug-ins have a budget in each namespace, so that no tenant can exhaust another's.
    const key = `${config.namespace}/${workload?.namespace ?? config.namespace}`;
    const shared = [this.#retain(key, "namespaceMemoryBytes")];
    if (workload) shared.push(this.#retain(`${key}/${workload.name}`, "workloadMemoryBytes"));
    const plugin = new Supervisor(config, {
      ...this.#deps,
      limits: { ...this.#limits, ...config.limits },
      host,
      shared: shared.map(({ budget }) => budget),
      released: () => {
        if (!this.#plugins.delete(plugin)) return;
        for (const one of shared) if (--one.users === 0) this.#budgets.delete(one.key);
      },
    });
    this.#plugins.add(plugin);
    return plugin;
  }

  #retain(key: string, limit: Budget["limit"]): SharedBudget {
    const shared = this.#budgets.get(key) ?? { key, budget: { limit, usedBytes: 0 }, users: 0 };
    shared.users++;
    this.#budgets.set(key, shared);
    return shared;
  }

  /** The sum over all loaded plug-ins with this PluginConfig.name. */
  usage(name: string): PluginUsage {
    const usage = { cpuMs: 0, startCpuMs: 0, memoryBytes: 0 };
    for (const plugin of this.#plugins) {
      if (plugin.name !== name) continue;
      usage.cpuMs += plugin.account.cpuMs - plugin.startCpuMs;
      usage.startCpuMs += plugin.startCpuMs;
      usage.memoryBytes += plugin.account.memoryBytes;
    }
    return usage;
  }
}
