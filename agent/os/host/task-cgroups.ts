// Lists the cgroups that Mesos, Nomad and Docker have created for tasks, and tells the host's own services
// from them.
import { statSync } from "node:fs";
import { basename, join } from "node:path";
import { isInRanges, type PortRange } from "#agent/base/net/port-ranges.ts";
import { taskIdOf } from "#agent/contracts/hosts/task-host.ts";
import type { TaskLocations } from "#agent/contracts/hosts/task-mark.ts";
import type { TaskCgroup } from "#agent/contracts/mesh/pending-connect.ts";
import { namesIn, readText } from "#agent/io/host-files.ts";
import { type CgroupMounts, cgroupMounts, classIdOf } from "./cgroup.ts";
import type { ListeningSockets } from "./listening.ts";
import { cgroupIdsBelow, childrenOf } from "./process-cgroup.ts";

/** Nomad 1.7 and later start tasks in these children of their root. */
const PARTITIONS = ["", "share.slice", "reserve.slice"];
/** With cgroups v1, Nomad before 1.7 names a task's cgroup by a random UUID, which no source reports. */
const RANDOM_NAME = /^nomad\/[-0-9a-f]{36}$/;
/** Nomad names an allocation's network namespace there by its id. */
const NAMESPACES = "/run/netns";

/** For a path from TaskCgroups. */
export const networkOwnerOf = (path: string) =>
  path.startsWith("/") ? { cgroups: [], networkNamespace: basename(path) } : { cgroups: [path] };

export class TaskCgroups {
  #mounts: CgroupMounts | undefined;
  /** Monotonic, by directory and inode. The kernel renews a cgroup's times after it evicts the inode. */
  #createdMs = new Map<string, number>();

  /**
   * Returns the children of `roots`, and the cgroups at `paths`, for which `isWanted` is true.
   * It costs one stat(2) for each other cgroup. `inode` is undefined with cgroups v1. There it also
   * returns network namespaces, with absolute paths.
   */
  list(
    { roots, paths }: Record<"roots" | "paths", readonly string[]>,
    isWanted: (path: string, ageMs: number, inode: number | undefined) => boolean,
  ): TaskCgroup[] {
    this.#mounts ??= cgroupMounts();
    const { unified, netCls, freezer } = this.#mounts;
    const before = this.#createdMs;
    this.#createdMs = new Map();
    const parents = roots.flatMap((root) => PARTITIONS.map((part) => join(root, part)));
    const inCgroups = [unified, netCls, freezer].flatMap((mount) => {
      if (mount === undefined) return [];
      const children = parents.flatMap((parent) =>
        childrenOf(join(mount, parent)).map((name) => join(parent, name)),
      );
      return [...new Set([...children, ...paths])].map((path) => ({ mount, path }));
    });
    const namespaces = freezer === undefined ? [] : namesIn(NAMESPACES).filter(taskIdOf);
    const places = namespaces.map((name) => ({ mount: "/", path: join(NAMESPACES, name) }));
    return [...inCgroups, ...places].flatMap(({ mount, path }): TaskCgroup[] => {
      const directory = join(mount, path);
      const { ageMs, ino } = (!RANDOM_NAME.test(path) && this.#stat(directory, before)) || {};
      if (ageMs === undefined || !isWanted(path, ageMs, mount === unified ? ino : undefined))
        return [];
      return mount === unified
        ? [{ path, ageMs, cgroupIds: [...(cgroupIdsBelow(directory) ?? [])] }]
        : [{ path, ageMs, cgroupIds: [], classId: classIdOf(directory) || undefined }];
    });
  }

  /** For a path of list(). With cgroups v2, Nomad can leave the cgroup of an ended task behind. */
  isEmpty(path: string): boolean {
    return /^populated 0/m.test(readText(`${this.#mounts?.unified}/${path}/cgroup.events`) ?? "");
  }

  #stat(directory: string, before: ReadonlyMap<string, number>) {
    try {
      const { ino, mtimeMs } = statSync(directory);
      const [key, nowMs] = [`${directory} ${ino}`, performance.now()];
      const createdMs = before.get(key) ?? nowMs - Math.max(0, Date.now() - mtimeMs);
      this.#createdMs.set(key, createdMs);
      return { ageMs: nowMs - createdMs, ino };
    } catch {
      return undefined; // the cgroup was removed
    }
  }
}

/** Their units may listen for a task, as Docker's userland-proxy does. */
const PLATFORMS = /docker|containerd|podman|libpod|crio|nomad|mesos(?!-master)/;

/** The ports in `ranges` on which only systemd and its services listen. It needs cgroups v2. */
export function servicePorts(
  listening: Pick<ListeningSockets, "cgroupIds">,
  ranges: readonly PortRange[],
  root = cgroupMounts().unified,
): number[] {
  const sockets = listening.cgroupIds().filter(({ port }) => isInRanges(ranges, port));
  if (root === undefined || sockets.length === 0) return [];
  const units = childrenOf(join(root, "system.slice")).filter(
    (unit) => !PLATFORMS.test(unit) && !unit.endsWith(".scope"),
  );
  const paths = ["init.scope", ...units.map((unit) => join("system.slice", unit))];
  const ids = new Set(paths.flatMap((path) => [...(cgroupIdsBelow(join(root, path)) ?? [])]));
  return [...Map.groupBy(sockets, ({ port }) => port)].flatMap(([port, all]) =>
    all.every(({ cgroupId }) => ids.has(cgroupId)) ? port : [],
  );
}

/** True for a Nomad task in the host's network on cgroups v1. Its cgroup may have a random name. */
export const isUntraceable = (
  { task }: { readonly task?: TaskLocations | undefined },
  { unified }: CgroupMounts,
): boolean =>
  unified === undefined &&
  Boolean(task?.cgroups?.length) &&
  !task?.networkNamespace &&
  !task?.containers?.length;
