// Persists the cgroups of named containers without an address of their own, as reported by `meshctl
// containers`. Each path contains its container's id, so it stays valid while the cgroup exists.
// The file lets the next agent and `meshctl host redirect` plan the same rules.
import { existsSync } from "node:fs";
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { type CgroupMounts, cgroupMounts } from "./cgroup.ts";

const FILE = "container-cgroups.json";

export class ContainerCgroups {
  readonly #files: StateFiles;
  #mounts: CgroupMounts | undefined;
  /** By the container's name. */
  #paths: ReadonlyMap<string, string>;

  constructor(files: StateFiles, mounts?: CgroupMounts) {
    this.#files = files;
    this.#mounts = mounts;
    this.#paths = readPaths(files);
  }

  /** Returns undefined if the container has an address or is not running. */
  of(container: string): string | undefined {
    const path = this.#paths.get(container);
    return path !== undefined && this.#exists(path) ? path : undefined;
  }

  /** A container that is missing from `reported` keeps its entry, because a runtime that restarts reports nothing for a while. */
  update(reported: readonly (readonly [name: string, path: string])[]): void {
    const reportedPaths = new Set(reported.map(([, path]) => path));
    const kept = [...this.#paths].filter(
      ([, path]) => !reportedPaths.has(path) && this.#exists(path),
    );
    const before = textOf(this.#paths);
    this.#paths = new Map([...kept, ...reported].filter(([, path]) => isCgroupPath(path)));
    const text = textOf(this.#paths);
    if (text !== before) void this.#files.store(FILE, text);
  }

  #exists(path: string): boolean {
    this.#mounts ??= cgroupMounts();
    const { unified, freezer } = this.#mounts;
    return [unified, freezer].some((root) => root !== undefined && existsSync(`${root}/${path}`));
  }
}

function readPaths(files: StateFiles): ReadonlyMap<string, string> {
  try {
    return new Map(Object.entries(JSON.parse(files.readSync(FILE)) as Record<string, string>));
  } catch {
    return new Map(); // no container was reported yet
  }
}

const textOf = (paths: ReadonlyMap<string, string>): string =>
  JSON.stringify(Object.fromEntries([...paths].sort()));
