// Lists the cgroups that Mesos, Nomad and Docker have recently created for tasks.
import { statSync } from "node:fs";
import { join } from "node:path";
import type { TaskCgroup } from "#agent/base/net/pending-connect.ts";
import { type CgroupMounts, cgroupMounts, classIdOf } from "./cgroup.ts";
import { cgroupIdsBelow, childrenOf } from "./process-cgroup.ts";

/** Nomad 1.7 and later start tasks in these children of their root. */
const PARTITIONS = ["", "share.slice", "reserve.slice"];

export class TaskCgroups {
  #mounts: CgroupMounts | undefined;
  /** Monotonic, by directory and inode. The kernel renews a cgroup's times after it evicts the inode. */
  #createdMs = new Map<string, number>();

  /**
   * Returns the children of `roots`, and the cgroups at `paths`, that are younger than `ageMsMax`.
   * It reads cgroups v2 and the net_cls controller, and costs one stat(2) for each older cgroup.
   */
  young(
    { roots, paths }: Record<"roots" | "paths", readonly string[]>,
    ageMsMax: number,
  ): TaskCgroup[] {
    this.#mounts ??= cgroupMounts();
    const { unified, netCls } = this.#mounts;
    const before = this.#createdMs;
    this.#createdMs = new Map();
    const parents = roots.flatMap((root) => PARTITIONS.map((part) => join(root, part)));
    return [unified, netCls].flatMap((mount) => {
      if (mount === undefined) return [];
      const children = parents.flatMap((parent) =>
        childrenOf(join(mount, parent)).map((name) => join(parent, name)),
      );
      return [...new Set([...children, ...paths])].flatMap((path): TaskCgroup[] => {
        const directory = join(mount, path);
        const ageMs = this.#ageMsOf(directory, before);
        if (ageMs >= ageMsMax) return [];
        return mount === unified
          ? [{ path, ageMs, cgroupIds: [...(cgroupIdsBelow(directory) ?? [])] }]
          : [{ path, ageMs, cgroupIds: [], classId: classIdOf(directory) || undefined }];
      });
    });
  }

  #ageMsOf(directory: string, before: ReadonlyMap<string, number>): number {
    try {
      const { ino, mtimeMs } = statSync(directory);
      const [key, nowMs] = [`${directory} ${ino}`, performance.now()];
      const createdMs = before.get(key) ?? nowMs - Math.max(0, Date.now() - mtimeMs);
      this.#createdMs.set(key, createdMs);
      return nowMs - createdMs;
    } catch {
      return Number.POSITIVE_INFINITY; // the cgroup was removed
    }
  }
}
