// Maps systemd slices to cgroup paths and checks that they exist. A dash nests (systemd.slice(5)),
// so a-b.slice is at a.slice/a-b.slice.
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { cgroupMounts } from "./cgroup.ts";

export function slicePath(slice: string): string {
  const parts = slice.replace(/\.slice$/, "").split("-");
  return parts.map((_, i) => `${parts.slice(0, i + 1).join("-")}.slice`).join("/");
}

export type SliceState =
  /**
   * `cgroup` is the kernel's id. A recreated slice has a new id, while installed rules keep the old
   * one.
   */
  | { readonly is: "here"; readonly cgroup: number }
  | { readonly is: "absent" }
  /**
   * The cgroup hierarchy is not visible from here. The kernel decides when the rule is installed.
   */
  | { readonly is: "unknown" };

export function readSlice(slice: string, root = cgroupRoot()): SliceState {
  // With only cgroups v1, a slice rule would fail, and with it the redirect of all other workloads.
  if (root === undefined) return { is: hasOnlyCgroupV1() ? "absent" : "unknown" };
  const found = statSync(join(root, slicePath(slice)), { throwIfNoEntry: false });
  return found === undefined ? { is: "absent" } : { is: "here", cgroup: found.ino };
}

/** This is the default on RHEL 8. */
export const hasOnlyCgroupV1 = (mounts = readFileSync("/proc/self/mountinfo", "utf8")): boolean =>
  mounts.includes(" - cgroup ") && !mounts.includes(" - cgroup2 ");

/** Mount point of the cgroups v2 hierarchy, which the rules refer to (proc_pid_mountinfo(5)). */
export const cgroupRoot = (): string | undefined => cgroupMounts().unified;
