// Locks the executable and its libraries in memory (mlock(2)). Otherwise the kernel evicts them under
// memory pressure, and a thread that runs an evicted page waits for the disk. Unused pages are locked
// too, because any request may be the first to run some code (docs/design/threads.md).
import { readFileSync } from "node:fs";
import { errnoReader, openLibrary } from "./ffi.ts";

/** A readable, private mapping of a file. Shared mappings hold data, such as the rings of io_uring. */
const FILE_MAPPING = /^([0-9a-f]+)-([0-9a-f]+) r..p \S+ \S+ \S+ +\//gm;
/** A slow disk delays the thread's other work by one such step. */
const STEP_BYTES = 1 << 20;

/** Lines of /proc/self/maps. */
const locked = new Set<string>();

/**
 * Locks the files that were mapped since the last call. Blocks while it reads them. Resolves to the
 * errno of a failure, or to 0.
 */
export async function lockMappedFiles(): Promise<number> {
  const { mlock } = openLibrary("libc.so.6", { mlock: "i32 word word" });
  const errno = errnoReader();
  const mappings = readFileSync("/proc/self/maps", "latin1").matchAll(FILE_MAPPING);
  for (const [line, from = "", to = ""] of mappings) {
    if (locked.has(line)) continue;
    const end = Number.parseInt(to, 16);
    for (let at = Number.parseInt(from, 16); at < end; at += STEP_BYTES) {
      if (mlock(at, Math.min(STEP_BYTES, end - at)) !== 0) return errno();
      await new Promise((resolve) => setImmediate(resolve));
    }
    locked.add(line);
  }
  return 0;
}
