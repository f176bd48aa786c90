// Admits plug-ins as `apply` does, but without a server or a store: for `meshctl resource plugin test` and
// `npm run local`.

import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import type { PluginLimits } from "#agent/contracts/filters/plugin-limits.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { PreparedModule } from "#agent/plugin/sandbox/module.ts";
import { LUA_MODULE, type SandboxCode } from "#agent/policy/plugins.ts";
import { PluginAdmission } from "./admission.ts";
import { fetchModule } from "./fetch-module.ts";

type Start = (
  code: SandboxCode,
  bytes?: Uint8Array,
  limits?: PluginLimits,
) => Promise<Result<PreparedModule, string>>;

const NO_LIBRARY = { read: async () => undefined, add: async () => true };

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
      library: NO_LIBRARY,
      fetch: (source) => fetchModule(source, pluginDir),
      async start(code, bytes, limits) {
        const started = await start(code, bytes, limits);
        if (started.ok)
          modules.set(bytes === undefined ? LUA_MODULE : sha256Hex(bytes), started.value);
        return started;
      },
    },
  ).run();
  return admitted.ok ? ok({ ...admitted.value, modules }) : admitted;
}

/** Returns the errors and warnings that `apply` would report for the documents' scripts. */
export async function checkScripts(
  documents: readonly ResourceDocument[],
  start: Start,
): Promise<readonly Problem[]> {
  const admitted = await new PluginAdmission(
    { documents, stored: new Map(), isUndo: false, isDryRun: true, skipsModules: true },
    { library: NO_LIBRARY, fetch: async () => err("is not fetched"), start },
  ).run();
  return admitted.ok ? admitted.value.warnings : admitted.error;
}
