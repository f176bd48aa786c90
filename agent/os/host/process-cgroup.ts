// Finds the cgroup of a process in the cgroup file system, because ProtectProc= hides /proc/PID/cgroup.

import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { readText } from "#agent/io/host-files.ts";
import { inodeOf } from "./cgroup.ts";

const DIRECTORIES_MAX = 4_096;

/**
 * Returns the path below `root`, the mount point of a hierarchy. Returns undefined if the process
 * has exited or moved, or its cgroup is unreadable or beyond the bound.
 */
export function findCgroup(root: string, pid: number): string | undefined {
  let visited = 0;
  for (const path of walk(root, "")) {
    if (isInCgroup(join(root, path), pid)) return path;
    if (++visited === DIRECTORIES_MAX) break;
  }
  return undefined;
}

/** The inodes of a cgroup and its descendants. Undefined if it is unreadable or beyond the bound. */
export function cgroupIdsBelow(directory: string): ReadonlySet<number> | undefined {
  const ids = new Set<number>();
  for (const path of walk(directory, "")) {
    const inode = inodeOf(join(directory, path));
    if (inode !== undefined && ids.add(inode).size === DIRECTORIES_MAX) return undefined;
  }
  return ids.size === 0 ? undefined : ids;
}

export function isInCgroup(directory: string, pid: number): boolean {
  // The file is unreadable if the cgroup was removed, or is threaded.
  return `\n${readText(join(directory, "cgroup.procs")) ?? ""}`.includes(`\n${pid}\n`);
}

/** Visits sibling trees in turns, so that a tenant with a large delegated tree hides no other. */
function* walk(root: string, path: string): Generator<string> {
  yield path;
  const trees = childrenOf(join(root, path)).map((name) => walk(root, join(path, name)));
  for (const tree of trees) {
    const next = tree.next();
    if (next.done) continue;
    yield next.value;
    trees.push(tree);
  }
}

/** The names of a cgroup's children. Empty if it is gone or has too many. */
export function childrenOf(directory: string): string[] {
  try {
    const count = statSync(directory).nlink - 2;
    if (count === 0 || count > DIRECTORIES_MAX) return [];
    return readdirSync(directory, { withFileTypes: true }).flatMap((one) =>
      one.isDirectory() ? one.name : [],
    );
  } catch {
    return []; // the cgroup was removed
  }
}
