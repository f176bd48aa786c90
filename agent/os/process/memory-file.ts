// Passes text to a child process in an anonymous file (memfd_create(2)), which needs no disk.
import { closeSync, readFileSync, writeFileSync } from "node:fs";
import { mapArena } from "../sys/ffi.ts";
import { createMemfd } from "../sys/syscalls.ts";

let emptyName: ReturnType<typeof mapArena> | undefined;

/** Returns the descriptor, which the caller must close. Throws if the kernel has no memory. */
export function createMemoryFile(text: string): number {
  emptyName ??= mapArena(4_096);
  const fd = createMemfd(emptyName.base);
  if (fd < 0) throw new Error("cannot create a file in memory (memfd_create)");
  try {
    // A second open file keeps this descriptor's offset at 0 for the reader.
    writeFileSync(`/proc/self/fd/${fd}`, text);
  } catch (cause) {
    closeSync(fd);
    throw cause;
  }
  return fd;
}

/** Reads the text, and closes the descriptor. */
export function consumeMemoryFile(fd: number): string {
  try {
    return readFileSync(fd, "utf8");
  } finally {
    closeSync(fd);
  }
}
