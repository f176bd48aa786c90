// Reads the calling thread's CPU clock. The runtime's threadCpuUsage() advances only with the
// scheduler's tick, which is too coarse for a plug-in's deadline.
import { mapArena } from "./ffi.ts";
import { openLibc } from "./libc.ts";

const CLOCK_THREAD_CPUTIME_ID = 3;
let timespec: ReturnType<typeof mapArena> | undefined;

/** CPU time since the thread's start. Costs one system call. */
export function threadCpuMs(): number {
  timespec ??= mapArena(4_096);
  openLibc().clock_gettime(CLOCK_THREAD_CPUTIME_ID, timespec.base);
  const [seconds = 0n, nanoseconds = 0n] = new BigInt64Array(timespec.buffer, 0, 2);
  return Number(seconds) * 1_000 + Number(nanoseconds) / 1e6;
}
