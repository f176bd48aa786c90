// Admits plug-ins as `apply` does, but without a server or a store: for `meshctl resource plugin test` and
// `npm run local`.

import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { PluginLimits } from "#agent/base/plugin-limits.ts";
import { ok, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { PreparedModule } from "#agent/plugin/sandbox/module.ts";
import { LUA_MODULE, type PluginConfig } from "#agent/policy/plugins.ts";
import { PluginAdmission } from "./admission.ts";
import { fetchModule } from "./fetch-module.ts";

type Start = (
  code: PluginConfig["code"],
  bytes?: Uint8Array,
  limits?: PluginLimits,
) => Promise<Result<PreparedModule, string>>;

/** Returns the pinned documents, and their modules by moduleKey(). By default, any file may be read. */
export async function admitLocally(
  documents: readonly ResourceDocument[],
  start: Start,
  pluginDir = "/",
) {
  const modules = new Map<string, PreparedModule>();
  const admitted = await new PluginAdmission(
    { documents, stored: new Map(), isUndo: false, isDryRun: true },
    {
      library: { read: async () => undefined, add: async () => true },
      fetch: (source) => fetchModule(source, pluginDir),
      async start(code, bytes, limits) {
        const started = await start(code, bytes, limits);
        if (started.ok)
          modules.set(bytes === undefined ? LUA_MODULE : sha256Hex(bytes), started.value);
        return started;
      },
    },
  ).run();
  return admitted.ok ? ok({ documents: admitted.value, modules }) : admitted;
}
