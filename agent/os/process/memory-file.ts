// Passes text to a child process in an anonymous file (memfd_create(2)), which needs no disk.
import { closeSync, readFileSync, writeFileSync } from "node:fs";
import { mapArena, openLibrary } from "../sys/ffi.ts";

const MFD_CLOEXEC = 1;
let emptyName: ReturnType<typeof mapArena> | undefined;

/** Returns the descriptor, which the caller must close. Throws if the kernel has no memory. */
export function createMemoryFile(text: string): number {
  emptyName ??= mapArena(4_096);
  const { memfd_create } = openLibrary("libc.so.6", { memfd_create: "i32 word u32" });
  const fd = memfd_create(emptyName.base, MFD_CLOEXEC);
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
