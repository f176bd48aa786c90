// Installs the plug-in filter and its sandbox in a data thread.
import { PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginUnavailable } from "#agent/control/supervisor/thread-messages.ts";
import { threadCpuMs } from "#agent/os/sys/thread-cpu.ts";
import { SandboxRuntime } from "#agent/plugin/runtime.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { sandboxDeps } from "./sandbox-start.ts";
import type { ThreadModules } from "./thread-modules.ts";

const REPORT_INTERVAL_MS = 5_000;

/** `report` receives the plug-ins that cannot run, for `meshctl status`. */
export function startPlugins(
  plane: ProxyContext,
  loop: { yieldSoon(): void },
  modules: ThreadModules,
  report: (message: PluginUnavailable) => void,
): void {
  const { wheel, log, metrics, clock, scheduler } = plane.deps;
  const runtime = new SandboxRuntime(PLUGIN_LIMITS, {
    ...sandboxDeps(threadCpuMs, wheel, log),
    metrics,
    scheduler,
    defer(task) {
      setImmediate(task);
      loop.yieldSoon();
    },
    moduleOf: (code) => modules.moduleOf(code),
  });
  installPlugins(plane, {
    onProcessorFailed: ({ name, revision }, reason) =>
      report({ type: "plugin_unavailable", name, revision, reason }),
    load(config, host) {
      const { name, revision, code } = config;
      let nextReportMs = 0;
      return runtime.load(config, {
        ...host,
        onUnavailable({ message: reason }) {
          // The main thread reports a missing module itself.
          if (clock.nowMs() < nextReportMs || !modules.moduleOf(code)) return;
          nextReportMs = clock.nowMs() + REPORT_INTERVAL_MS;
          report({ type: "plugin_unavailable", name, revision, reason });
        },
      });
    },
  });
}
