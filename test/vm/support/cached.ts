// A cache of directories that tests build once, in the user's cache directory. Runs in other work
// trees may use and build them concurrently.
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, renameSync, utimesSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";

const CACHE = join(process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache"), "ironmesh", "vm");
/** A directory is removed after this many days without use. */
const UNUSED_DAYS_MAX = 3;
const REMOVE_MAX_MS = 600_000;

/**
 * Returns the cached directory, and builds it with `make` if needed. `recipe` is the cache key, and
 * must cover everything that affects the content.
 */
export async function cached(
  name: string,
  recipe: string,
  make: (draft: string) => Promise<void>,
): Promise<string> {
  const version = createHash("sha256").update(recipe).digest("hex").slice(0, 12);
  const directory = join(CACHE, `${name}-${version}`);
  if (existsSync(directory)) {
    utimesSync(directory, new Date(), new Date());
    return directory;
  }
  mkdirSync(CACHE, { recursive: true });
  await remove(CACHE, "-mindepth", "1", "-maxdepth", "1", "-ctime", `+${UNUSED_DAYS_MAX}`);
  const draft = `${directory}.${process.pid}`;
  await make(draft);
  if (existsSync(directory)) await remove(draft, "-maxdepth", "0");
  else renameSync(draft, directory);
  return directory;
}

/**
 * Never crosses a mount point, because a killed run may have left a draft with this host's /dev
 * mounted in it.
 */
const remove = (...found: readonly string[]): Promise<string> =>
  runOrThrow(["find", ...found, "-exec", "rm", "-rf", "--one-file-system", "{}", "+"], {
    timeoutMs: REMOVE_MAX_MS,
  });
