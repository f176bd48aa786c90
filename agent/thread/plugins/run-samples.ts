// Wires the sandbox for `meshctl resource plugin test`: the limits of a data thread, with samples in place of
// a network. All plug-ins of the documents run in chain order, regardless of their selectors.

import type { PluginTestReport, Sample } from "#agent/api/extensions/plugin-samples.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Log, LogFields } from "#agent/base/log.ts";
import { PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import { UNCONNECTED_STREAM } from "#agent/plugin/check.ts";
import type { HttpMessage, PluginHost } from "#agent/plugin/plugin.ts";
import { SandboxRuntime } from "#agent/plugin/runtime.ts";
import type { PreparedModule } from "#agent/plugin/sandbox/module.ts";
import { compileAllPlugins } from "#agent/policy/compile/workloads/plugins.ts";
import { isSandboxed, moduleKey } from "#agent/policy/plugins.ts";
import { responseOf, SampleExchange } from "./sample-exchange.ts";
import { sandboxDeps } from "./sandbox-start.ts";

/** The samples are repeated in batches of doubling size, until one of these bounds is reached. */
const BATCH_REQUESTS_MAX = 2_048;
const MEASURE_MS_MAX = 1_000;

interface AdmittedPlugins {
  readonly documents: readonly ResourceDocument[];
  readonly modules: ReadonlyMap<string, PreparedModule>;
}

/** The report is empty if the documents have no plug-in. */
export async function runSamples(
  { documents, modules }: AdmittedPlugins,
  samples: readonly Sample[],
  threadCpuMs: () => number,
): Promise<PluginTestReport> {
  let current: SampleExchange | undefined;
  const deps = sandboxDeps(
    threadCpuMs,
    systemTimers(),
    logInto(() => current),
    Number.POSITIVE_INFINITY, // no other work shares this thread, so a message waits only if it is paused
  );
  const runtime = new SandboxRuntime(PLUGIN_LIMITS, {
    ...deps,
    moduleOf: (code) => modules.get(moduleKey(code)),
  });
  const host = hostOf(() => current);
  const plugins = compileAllPlugins(documents)
    .filter(isSandboxed)
    .map((config) => ({
      config,
      plugin: runtime.load(config, host),
    }));
  if (plugins.length === 0) return { results: [], costs: [] };
  const runBatch = async (rounds: number): Promise<PluginTestReport> => {
    const before = plugins.map(({ config }) => runtime.usage(config.name).cpuMs);
    const results = [];
    for (const sample of Array.from({ length: rounds }, () => samples).flat()) {
      current = new SampleExchange(sample, plugins);
      results.push(await current.run());
    }
    const requests = results.length;
    const costs = plugins.map(({ config: { name } }, i) => {
      const { cpuMs, ...usage } = runtime.usage(name);
      return {
        plugin: name,
        requestCpuUs: (1_000 * (cpuMs - (before[i] ?? 0))) / requests,
        requests,
        ...usage,
      };
    });
    return { results, costs };
  };
  let { results, costs } = await runBatch(1);
  const untilMs = deps.clock.nowMs() + MEASURE_MS_MAX;
  // The last batch without a failure counts: the first ones are cold, and a suspended plug-in costs nothing.
  for (
    let rounds = 2;
    rounds * samples.length <= BATCH_REQUESTS_MAX &&
    deps.clock.nowMs() < untilMs &&
    isHealthy(results);
    rounds *= 2
  ) {
    const batch = await runBatch(rounds);
    if (!isHealthy(batch.results)) break;
    costs = batch.costs;
  }
  for (const { plugin } of plugins) plugin.release();
  return { results, costs };
}

const isHealthy = (results: PluginTestReport["results"]): boolean =>
  results.every(({ failures }) => failures.length === 0);

function logInto(current: () => SampleExchange | undefined): Log {
  const at =
    (level: string) =>
    (message: string, fields: LogFields = {}) => {
      const { plugin, text, reason, error, name } = fields;
      if (text !== undefined) current()?.events.push(`${level} log of ${plugin}: ${text}`);
      else if (reason === "script_error") current()?.failures.push(`${plugin}: ${error}`);
      else if (name !== undefined) current()?.events.push(`${message}: ${name}`);
    };
  return {
    isDebug: true,
    error: at("error"),
    warn: at("warn"),
    info: at("info"),
    debug: at("debug"),
  };
}

const UNAVAILABLE = 14;

function hostOf(current: () => SampleExchange | undefined): PluginHost {
  const respond = (cluster: string, line: string, done: (response?: HttpMessage) => void) => {
    const response = new Map(Object.entries(current()?.sample.calls ?? {})).get(cluster);
    current()?.events.push(
      `call to ${cluster}: ${line}${response ? "" : " fails, because `calls` has no response for it"}`,
    );
    const task = setImmediate(() => done(response && responseOf(response)));
    return () => clearImmediate(task);
  };
  return {
    property: (name) => new Map(Object.entries(current()?.sample.properties ?? {})).get(name),
    httpCall: ({ cluster, headers }, done) =>
      respond(
        cluster,
        [":method", ":path"].map((name) => new Map(headers).get(name)).join(" "),
        done,
      ),
    grpcCall: ({ cluster, path }, handler) => ({
      ...UNCONNECTED_STREAM,
      cancel: respond(cluster, `gRPC ${path}`, (response) => {
        if (response) handler.onMessage(response.body);
        handler.onClose({ code: response ? 0 : UNAVAILABLE, message: "", trailers: [] });
      }),
    }),
  };
}
