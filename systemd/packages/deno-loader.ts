// The loader of the script for Deno. deno-script.ts writes the source text of these functions into
// the script, so each may use only its arguments and globals.

/** By a module's URL: its offset and its length in the archive, in bytes. */
export type ModuleIndex = Record<string, readonly [offset: number, length: number]>;

interface Archive {
  readonly index: ModuleIndex;
  /** The URL of the thread's first module. */
  readonly entry: string;
  readonly bytes: SharedArrayBuffer;
}

/**
 * Runs the main thread. All threads share one copy of the archive in memory, so a process keeps
 * loading its own build after the file was replaced.
 */
export function startMain(
  path: string,
  { index, entry }: Omit<Archive, "bytes">,
  serve: typeof serveModules,
  worker: typeof startWorker,
): Promise<unknown> {
  const { openSync, readFileSync } = process.getBuiltinModule("node:fs");
  // The file stays open, so that /proc shows whether it was replaced, as for an executable.
  const file = readFileSync(openSync(path, "r"));
  const decoded = Buffer.from(file.toString("latin1", file.lastIndexOf(10) + 3), "base64");
  const bytes = new SharedArrayBuffer(decoded.length);
  new Uint8Array(bytes).set(decoded);
  const source = `data:text/javascript,${encodeURIComponent(`(${worker})(${serve})`)}`;
  globalThis.Worker = class extends Worker {
    constructor(url: string | URL) {
      super(source, { type: "module" });
      this.postMessage({ index, entry: String(url), bytes } satisfies Archive);
    }
  } as typeof Worker;
  return serve({ index, entry, bytes });
}

/** A worker's first message is the archive. Later ones wait until the entry module has loaded. */
export function startWorker(serve: typeof serveModules): void {
  const scope = globalThis as unknown as EventTarget;
  const messages: unknown[] = [];
  const hold = async (event: Event): Promise<void> => {
    event.stopImmediatePropagation();
    if (messages.push((event as MessageEvent).data) > 1) return;
    await serve(messages[0] as Archive);
    scope.removeEventListener("message", hold);
    for (const data of messages.splice(1))
      scope.dispatchEvent(new MessageEvent("message", { data }));
  };
  scope.addEventListener("message", hold);
}

/** Makes this thread import from the archive, and imports the entry module. */
export function serveModules({ index, entry, bytes }: Archive): Promise<unknown> {
  const { isBuiltin, registerHooks } = process.getBuiltinModule("node:module");
  const { gunzipSync } = process.getBuiltinModule("node:zlib");
  registerHooks({
    resolve(specifier, context, next) {
      if (isBuiltin(specifier)) return next(specifier.replace(/^(node:)?/, "node:"), context);
      const url = URL.parse(specifier, context.parentURL)?.href ?? "";
      if (url in index) return { url, shortCircuit: true };
      throw new Error(`this meshctl has no module ${specifier}`);
    },
    load(url, context, next) {
      const range = index[url];
      if (range === undefined) return next(url, context);
      const source = gunzipSync(new Uint8Array(bytes, ...range).slice()).toString();
      return { format: "module", source, shortCircuit: true };
    },
  });
  return import(entry);
}
