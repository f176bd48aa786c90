// Loads a plug-in's module from the state directory, or else from a config server. Bytes from either
// are used only if they have the SHA-256 that the signed configuration pins.
import {
  MODULE_PART_BYTES,
  MODULE_PATH,
  type ModulePart,
  SHA256,
} from "#agent/api/extensions/module-source.ts";
import type { Timers } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import {
  MODULE_BYTES_MAX,
  type PreparedModule,
  prepareModule,
} from "#agent/plugin/sandbox/module.ts";
import { LUA_MODULE } from "#agent/policy/plugins.ts";

/** Each file is named after its module's SHA-256. It holds base64, because state files are text. */
const DIRECTORY = "plugin-modules";

interface LoaderDeps {
  readonly files: StateFiles;
  readonly timers: Timers;
  /** Undefined while the agent starts. */
  client(): ServerClient | undefined;
}

export class ModuleLoader {
  readonly #deps: LoaderDeps;
  /** The parts of interrupted downloads, so that a slow or limited host makes progress. */
  readonly #partial = new Map<string, Buffer[]>();

  constructor(deps: LoaderDeps) {
    this.#deps = deps;
  }

  /** `key` comes from moduleKey(). */
  async load(key: string): Promise<Result<PreparedModule, string>> {
    const { files, timers } = this.#deps;
    if (key === LUA_MODULE)
      return ok(await (await import("#agent/plugin/lua/interpreter.ts")).loadLua(timers));
    if (!SHA256.test(key)) return err("its resource pins no module");
    const path = `${DIRECTORY}/${key}`;
    const text = await files.read(path, 2 * MODULE_BYTES_MAX).catch(() => undefined);
    const stored = Buffer.from(text ?? "", "base64");
    if (sha256Hex(stored) === key) return prepareModule(stored, timers);
    const fetched = await this.#download(key);
    if (!fetched.ok) return fetched;
    void files.store(path, fetched.value.toString("base64"));
    return prepareModule(fetched.value, timers);
  }

  async #download(sha256: string): Promise<Result<Buffer, string>> {
    const client = this.#deps.client();
    if (client === undefined) return err("its module is missing from the state directory");
    const parts = this.#partial.getOrInsert(sha256, []);
    for (let size = MODULE_BYTES_MAX; parts.length * MODULE_PART_BYTES < size; ) {
      const index = parts.length;
      const response = await client.post(MODULE_PATH, {
        sha256,
        offset: index * MODULE_PART_BYTES,
      });
      if (!response.ok)
        return err(
          `the download of its module failed: ${"reason" in response.error ? response.error.reason : response.error.message}`,
        );
      const part = response.value as Partial<ModulePart> | null;
      parts[index] = Buffer.from(String(part?.base64), "base64");
      size = Math.min(size, Number(part?.size));
    }
    this.#partial.delete(sha256);
    const bytes = Buffer.concat(parts);
    return sha256Hex(bytes) === sha256
      ? ok(bytes)
      : err("the config server sent a module with another SHA-256");
  }

  /** Removes all other modules from the disk. */
  async retain(isUsed: (key: string) => boolean): Promise<void> {
    const { files } = this.#deps;
    for (const key of this.#partial.keys()) if (!isUsed(key)) this.#partial.delete(key);
    for (const name of await files.names(DIRECTORY))
      if (!isUsed(name.slice(0, 64))) await files.store(`${DIRECTORY}/${name}`, undefined);
  }
}
