// Packs the bundle into one executable script for Deno (docs/design/runtimes.md). The file is both
// a shell script and a JavaScript module:
//
//   #!/bin/bash -p
//   ":" //; exec deno run "$0"     the shell ends here, and Deno sees a string and a comment
//   await (startMain)(...)         the functions of deno-loader.ts, and the index of the modules
//   //H4sI...                      the modules, each compressed, in base64
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { SCRIPT_ROOT } from "#agent/io/own-command.ts";
import { type ModuleIndex, serveModules, startMain, startWorker } from "./deno-loader.ts";

/** Deno must not read a configuration or packages from the working directory. */
export const DENO_FLAGS = ["--allow-all", "--no-check", "--no-config", "--no-remote", "--no-npm"];

const SHELL = [
  // The PATH of sudo and cron may lack /usr/local/bin.
  'deno=$(command -v deno || command -v /usr/local/bin/deno) || { echo "error: this meshctl needs Deno 2.9: install it as /usr/local/bin/deno" >&2; exit 127; }',
  // Without a cache, Deno writes no file, and runs no code that another user wrote.
  "export DENO_DIR=/dev/null DENO_NO_UPDATE_CHECK=1 DENO_NO_PACKAGE_JSON=1",
  `exec "$deno" run ${DENO_FLAGS.join(" ")} --quiet --ext=js "$0" "$@"`,
].join("; ");

/** Returns the script's text. `entry` is relative to the bundle's `directory`. */
export function packScript(directory: string, entry: string): string {
  const names = readdirSync(directory, { recursive: true, encoding: "utf8" });
  const index: ModuleIndex = {};
  const modules: Buffer[] = [];
  let offset = 0;
  for (const name of names.filter((path) => path.endsWith(".js")).sort()) {
    const compressed = gzipSync(readFileSync(join(directory, name)));
    index[SCRIPT_ROOT + name] = [offset, compressed.length];
    modules.push(compressed);
    offset += compressed.length;
  }
  const settings = JSON.stringify({ index, entry: SCRIPT_ROOT + entry });
  return [
    // dash leaks the script's descriptor if systemd passes many sockets. -p ignores BASH_ENV.
    "#!/bin/bash -p",
    `":" //; ${SHELL}`,
    `await (${startMain})(import.meta.filename, ${settings}, ${serveModules}, ${startWorker});`,
    `//${Buffer.concat(modules).toString("base64")}`,
  ].join("\n");
}
