// An external processor, as a plug-in without a sandbox (docs/design/plugins.md). It has one gRPC
// stream for each request.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/ext_proc_filter
import type { ExtProcSettings, RouteOverride } from "#agent/contracts/filters/ext-proc.ts";
import type { Stage } from "#agent/plugin/http/stage.ts";
import type { Plugin, PluginFailure, PluginHost, PluginStream } from "#agent/plugin/plugin.ts";
import { hostOf } from "#agent/policy/lookup/service-names.ts";
import { PROCESS_PATH } from "#agent/protocol/ext-proc/processing-request.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { HeaderRules } from "./header-rules.ts";
import { ProcessorStream, type StreamDeps } from "./processor-stream.ts";

const WARNING_INTERVAL_MS = 60_000;
/** The compiler finds a processor's own port, but cannot see an alias of it, or a longer cycle. */
const RECURSION: PluginFailure = {
  is: "failure",
  reason: "unavailable",
  message:
    "a call to an external processor would itself be processed: exempt its port from the filter",
  failsClosed: true,
};

export class ExternalProcessor implements Plugin {
  readonly #settings: ExtProcSettings;
  readonly #deps: StreamDeps;

  constructor(
    plugin: string,
    settings: ExtProcSettings,
    host: PluginHost,
    { deps, context }: ProxyContext,
  ) {
    let silentUntilMs = 0;
    const report = (failure: PluginFailure): void => {
      const { reason, message: error } = failure;
      deps.metrics.counter("ironmesh_plugin_failures_total", { plugin, reason }).add();
      if (context.recentMs < silentUntilMs) return;
      silentUntilMs = context.recentMs + WARNING_INTERVAL_MS;
      deps.log.warn("plug-in failed", { plugin, reason, error });
      host.onUnavailable?.(failure);
    };
    this.#settings = settings;
    this.#deps = { host, timers: deps.wheel, rules: new HeaderRules(settings), report };
  }

  open(stage: Stage): PluginStream | PluginFailure {
    let settings = this.#settings;
    const { routes } = settings;
    const name = routes.some(({ route }) => route)
      ? istioName(`${stage.property("ext_proc.route")}`)
      : "";
    for (const override of routes)
      if (matches(override, stage, name)) settings = { ...settings, ...override.settings };
    if (settings.isDisabled || stage.property("request.path") !== PROCESS_PATH)
      return new ProcessorStream(settings, stage, this.#deps);
    if (
      stage.property("ext_proc.listener") === "inbound" &&
      settings.processorPorts?.includes(Number(stage.property("destination.port")))
    )
      return new ProcessorStream({ ...settings, isDisabled: true }, stage, this.#deps);
    this.#deps.report(RECURSION);
    return RECURSION;
  }

  release(): void {}
}

/** Istio uses a rule's own name, and `NAMESPACE.NAME.INDEX` for a rule of an HTTPRoute. */
const istioName = (route: string): string =>
  /^[^:]*:\d+$/.test(route) ? route.replace(/[/:]/g, ".") : route.replace(/^[^:]*:/, "");

const matches = (
  { listener, port, host, route }: RouteOverride,
  stage: Stage,
  routeName: string,
): boolean =>
  (listener === undefined || listener === stage.property("ext_proc.listener")) &&
  (port === undefined || port === stage.property("destination.port")) &&
  (host === undefined || host === hostOf(`${stage.property("request.host")}`)) &&
  (route === undefined || route === routeName);
