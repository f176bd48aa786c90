// Reads the mode of SELinux from selinuxfs.
import { readText } from "#agent/io/host-files.ts";

export type SelinuxMode = "enforcing" | "permissive";

/** Returns undefined if SELinux is disabled. */
export function selinuxMode(): SelinuxMode | undefined {
  const enforce = readText("/sys/fs/selinux/enforce")?.trim();
  if (enforce === undefined) return undefined;
  return enforce === "1" ? "enforcing" : "permissive";
}
