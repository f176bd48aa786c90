// Lets root access a service's state directory as its owner. The service can then read new files,
// and a symlink that it planted gains no privilege.
import { lstatSync, statSync } from "node:fs";

/**
 * Sets the effective ids of the whole process to those of the directory's owner, and returns the
 * function that restores them. It changes nothing for a missing directory, or for a user other than
 * root. Throws under Deno, which cannot drop supplementary groups.
 */
export function switchToOwnerOf(directory: string): () => void {
  const entry = lstatSync(directory, { throwIfNoEntry: false });
  if (entry === undefined || process.geteuid?.() !== 0) return () => undefined;
  const owner = entry.uid === 0 ? statSync(directory) : entry;
  if (owner.uid === 0) return () => undefined;
  if (process.setgroups === undefined)
    throw new Error(`Deno cannot drop root's groups: run this as the owner of ${directory}`);
  const [gid, groups] = [process.getegid?.() ?? 0, process.getgroups?.() ?? []];
  process.setgroups([]);
  process.setegid?.(owner.gid);
  process.seteuid?.(owner.uid);
  return () => {
    process.seteuid?.(0);
    process.setegid?.(gid);
    process.setgroups?.(groups);
  };
}
