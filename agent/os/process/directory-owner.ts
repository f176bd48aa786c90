// Lets root access a service's state directory as its owner. The service can then read new files,
// and a symlink that it planted gains no privilege.
import { lstatSync, statSync } from "node:fs";
import { openLibrary } from "#agent/os/sys/ffi.ts";

/**
 * Sets the effective ids of the whole process to those of the directory's owner, and returns the
 * function that restores them. It changes nothing for a missing directory, or for a user other than
 * root.
 */
export function switchToOwnerOf(directory: string): () => void {
  const entry = lstatSync(directory, { throwIfNoEntry: false });
  if (entry === undefined || process.geteuid?.() !== 0) return () => undefined;
  const owner = entry.uid === 0 ? statSync(directory) : entry;
  if (owner.uid === 0) return () => undefined;
  const [gid, groups] = [process.getegid?.() ?? 0, process.getgroups?.() ?? []];
  setGroups([]);
  process.setegid?.(owner.gid);
  process.seteuid?.(owner.uid);
  return () => {
    process.seteuid?.(0);
    process.setegid?.(gid);
    setGroups(groups);
  };
}

/** Deno has no process.setgroups(). libc applies the change to all threads. */
function setGroups(groups: readonly number[]): void {
  const { setgroups } = openLibrary("libc.so.6", { setgroups: "i32 word bytes" }) as unknown as {
    setgroups(count: number, list: Uint8Array): number;
  };
  if (setgroups(groups.length, new Uint8Array(Uint32Array.from(groups).buffer)) !== 0)
    throw new Error("cannot change root's groups: run this as the owner of the state directory");
}
