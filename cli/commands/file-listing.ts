// Lists the files that `-f` and `-R` name, and reports every entry that it skips. A silently skipped
// policy would leave a workload unprotected.
import { readdirSync, realpathSync, type Stats, statSync } from "node:fs";
import { join } from "node:path";
import { codeOf } from "#agent/base/errors.ts";
import type { Problem } from "#agent/base/result.ts";
import { CommandFailure } from "#cli/base/failure.ts";

const RESOURCE_FILE = /\.(?:ya?ml|json)$/i;
/** Git's own files, and prose. These are skipped without a warning. */
const NEVER_RESOURCES =
  /^(?:\.git(?:ignore|attributes|modules|keep)?|README|LICENSE|CODEOWNERS|.*\.md)$/;

export class FileListing {
  /** In the order of the paths, and by name within a directory. `-` is standard input. */
  readonly files: string[] = [];
  readonly warnings: Problem[] = [];
  /** Subdirectories that need -R, and broken links. Hidden directories do not count. */
  readonly skippedDirectories: string[] = [];
  /** Real paths. Links are followed, and each file or directory is read once. */
  readonly #seen: Set<string>;
  readonly #isRecursive: boolean;

  /** Throws if a directory is unreadable, or a given one has no resource file. */
  constructor(paths: readonly string[], isRecursive: boolean) {
    this.#isRecursive = isRecursive;
    const directories = paths.filter((path) => path !== "-" && statOf(path)?.isDirectory());
    this.#seen = new Set(directories.map((path) => realpathSync(path)));
    for (const path of paths) {
      if (!directories.includes(path)) this.files.push(path);
      else if (!this.#addDirectory(path))
        throw new CommandFailure(
          `${path} holds no .yaml, .yml or .json file`,
          isRecursive ? undefined : "add -R to read its subdirectories",
        );
    }
  }

  /** Returns false if the directory contributes nothing to the input. */
  #addDirectory(directory: string): boolean {
    const names = readdirSync(directory).sort();
    if (names.length === 0)
      this.#warn(directory, "is empty: if it is a git submodule, check it out");
    return names
      .filter(
        (name) =>
          !NEVER_RESOURCES.test(name) ||
          (!name.startsWith(".") && statOf(join(directory, name))?.isDirectory()),
      )
      .map((name) => this.#addEntry(join(directory, name), name))
      .includes(true);
  }

  #addEntry(path: string, name: string): boolean {
    if (name.startsWith(".")) return this.#warn(path, "is hidden, and is skipped");
    const stats = statOf(path);
    if (stats === undefined) {
      if (RESOURCE_FILE.test(name))
        throw new CommandFailure(`cannot read ${path}: the link is broken`);
      this.skippedDirectories.push(path);
      return this.#warn(path, "is a broken link, and is skipped");
    }
    if (!stats.isDirectory() && !(stats.isFile() && RESOURCE_FILE.test(name)))
      return this.#warn(path, "is not a .yaml, .yml or .json file, and is skipped");
    const real = realpathSync(path);
    if (this.#seen.has(real)) return true;
    this.#seen.add(real);
    if (stats.isFile()) return this.files.push(path) > 0;
    if (this.#isRecursive) return this.#addDirectory(path);
    this.skippedDirectories.push(path);
    return this.#warn(path, "is a subdirectory, and is skipped: add -R to read it");
  }

  #warn(path: string, text: string): false {
    this.warnings.push({ path: "", reason: `${path} ${text}`, severity: "warning" });
    return false;
  }
}

/** Follows links. Undefined: the path or the link's target does not exist. */
function statOf(path: string): Stats | undefined {
  try {
    return statSync(path);
  } catch (error) {
    if (["ENOENT", "ENOTDIR", "ELOOP"].includes(codeOf(error) ?? "")) return undefined;
    throw error;
  }
}
