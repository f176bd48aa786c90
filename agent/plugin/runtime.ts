// The plug-ins of one thread, grouped by the namespace whose budget they share.
import type { LuaCode, PluginConfig, WasmCode } from "../policy/plugins.ts";
import type { PluginDeps } from "./deps.ts";
import type { PluginLimits } from "./limits.ts";
import type { Plugin, PluginHost, PluginRuntime } from "./plugin.ts";
import { Budget } from "./sandbox/budget.ts";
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

export class SandboxRuntime implements PluginRuntime {
  readonly #limits: PluginLimits;
  readonly #deps: RuntimeDeps;
  readonly #namespaces = new Map<string, { budget: Budget; plugins: Set<Supervisor> }>();

  constructor(limits: PluginLimits, deps: RuntimeDeps) {
    this.#limits = limits;
    this.#deps = deps;
  }

  load(config: PluginConfig, host: PluginHost): Plugin {
    const namespace = this.#namespaces.get(config.namespace) ?? {
      budget: new Budget(this.#limits.namespace, this.#deps.clock),
      plugins: new Set(),
    };
    this.#namespaces.set(config.namespace, namespace);
    const plugin = new Supervisor(config, {
      ...this.#deps,
      limits: this.#limits,
      host,
      namespace: namespace.budget,
      released: () => {
        namespace.plugins.delete(plugin);
        if (namespace.plugins.size === 0) this.#namespaces.delete(config.namespace);
      },
    });
    namespace.plugins.add(plugin);
    return plugin;
  }

  /** The sum over all loaded plug-ins with this PluginConfig.name. */
  usage(name: string): PluginUsage {
    const usage = { cpuMs: 0, startCpuMs: 0, memoryBytes: 0 };
    for (const { plugins } of this.#namespaces.values())
      for (const plugin of plugins) {
        if (plugin.name !== name) continue;
        usage.cpuMs += plugin.account.cpuMs;
        usage.startCpuMs += plugin.startCpuMs;
        usage.memoryBytes += plugin.account.memoryBytes;
      }
    return usage;
  }
}
