// Locks the code that an agent can run in memory (mlock(2)). Otherwise the kernel evicts it under
// memory pressure, and a thread that runs an evicted page waits for the disk. That includes code that
// has not run yet, because any request may be the first to need it (docs/design/threads.md).
import { readFileSync, readlinkSync } from "node:fs";
import { errnoReader, openLibrary } from "./ffi.ts";
import { type FileRange, readUnusedPages, without } from "./unused-pages.ts";

/** A readable, private mapping of a file. Shared mappings hold data, such as the rings of io_uring. */
const FILE_MAPPING = /^([0-9a-f]+)-([0-9a-f]+) r..p ([0-9a-f]+) \S+ \S+ +(\/.*)/gm;
const EXECUTABLE = "/proc/self/exe";
/** A slow disk delays the thread's other work by one such step. */
const STEP_BYTES = 1 << 20;
const TURN_MS = 5;

export interface Mapping {
  readonly path: string;
  readonly address: number;
  readonly range: FileRange;
}

/** Parses /proc/PID/maps. */
export const fileMappings = (maps: string): Mapping[] =>
  [...maps.matchAll(FILE_MAPPING)].map((match) => {
    const [address = 0, end = 0, offset = 0] = match.slice(1, 4).map((hex) => Number(`0x${hex}`));
    return { path: match[4] ?? "", address, range: [offset, offset + end - address] };
  });

let unused: readonly FileRange[] | undefined;

function* steps(): Generator<[address: number, bytes: number]> {
  unused ??= readUnusedPages(EXECUTABLE);
  const executable = readlinkSync(EXECUTABLE);
  for (const { path, address, range } of fileMappings(readFileSync("/proc/self/maps", "utf8")))
    for (const [from, to] of without(range, path === executable ? unused : []))
      for (let at = from; at < to; at += STEP_BYTES)
        yield [address + at - range[0], Math.min(STEP_BYTES, to - at)];
}

/** Blocks while it reads the files. Resolves to the errno of a failure, or to 0. */
export async function lockMappedFiles(): Promise<number> {
  const { mlock } = openLibrary("libc.so.6", { mlock: "i32 word word" });
  const errno = errnoReader();
  let pausedMs = performance.now();
  for (const [address, bytes] of steps()) {
    if (mlock(address, bytes) !== 0) return errno();
    if (performance.now() - pausedMs < TURN_MS) continue;
    await new Promise((resolve) => setImmediate(resolve));
    pausedMs = performance.now();
  }
  return 0;
}
