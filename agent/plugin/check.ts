// Validates a plug-in before it is stored, by starting it in the sandbox.

import { type LogFields, SILENT_LOG } from "#agent/base/log.ts";
import { PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import type { LuaCode, WasmCode } from "#agent/policy/plugins.ts";
import type { PluginDeps } from "./deps.ts";
import type { GrpcStream, PluginFailure, PluginHost } from "./plugin.ts";
import type { PreparedModule } from "./sandbox/module.ts";
import { Supervisor } from "./supervisor.ts";

export interface PluginProblem {
  readonly message: string;
  /** In a Lua script, from 1. */
  readonly line?: number;
}

/** Discards the messages of a gRPC call that has no network. */
export const UNCONNECTED_STREAM: GrpcStream = {
  unsentBytes: 0,
  send() {},
  end() {},
  setPaused() {},
  cancel() {},
};

/** No workload exists yet. Calls are accepted but never sent, and the node's attributes are placeholders. */
const NO_WORKLOAD: PluginHost = {
  httpCall: () => () => {},
  grpcCall: () => UNCONNECTED_STREAM,
  property(name) {
    if (name === "node.metadata" || name === "node.metadata.LABELS") return {};
    return name.startsWith("node.") ? "unknown" : undefined;
  },
};

/** Returns undefined if the plug-in starts. The event loop keeps running meanwhile. */
export async function checkPlugin(
  code: LuaCode | WasmCode,
  module: PreparedModule,
  deps: PluginDeps,
  limits = PLUGIN_LIMITS,
): Promise<PluginProblem | undefined> {
  let lastWarning = "";
  const warn = (_: string, fields?: LogFields): void => {
    if (fields?.["text"] !== undefined) lastWarning = `; it logged: ${fields["text"]}`;
  };
  const { promise: outcome, resolve } = Promise.withResolvers<PluginFailure | undefined>();
  const plugin = new Supervisor(
    { name: "check", code },
    {
      ...deps,
      log: { ...SILENT_LOG, warn },
      metrics: undefined,
      limits,
      host: { ...NO_WORKLOAD, onUnavailable: resolve },
      started: () => resolve(undefined),
      shared: [],
      moduleOf: () => module,
      released() {},
    },
  );
  const failure = plugin.start() ?? (await outcome);
  plugin.release();
  if (failure === undefined) return undefined;
  const message = `${failure.message}${lastWarning}`.replace(/\p{C}+/gu, " ");
  const place = code.is === "lua" ? /^script:(\d+): /.exec(message) : null;
  return place === null
    ? { message }
    : { message: message.slice(place[0].length), line: Number(place[1]) };
}
