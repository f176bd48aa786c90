// Sets the calling thread's scheduling class and reads its run-queue wait time.
import { readFileSync } from "node:fs";
import { type Libc, SCHED_BATCH, SCHED_OTHER } from "#agent/os/sys/libc.ts";
import type { ThreadScheduling, Waits } from "./wakeup-coalescing.ts";

/** Any thread may choose between these two classes for itself. `parameters` is the address of four zero bytes: struct sched_param. */
export const threadScheduling = (libc: Libc, parameters: number): ThreadScheduling => ({
  setBatch: (isWanted) =>
    libc.sched_setscheduler(0, isWanted ? SCHED_BATCH : SCHED_OTHER, parameters) === 0,
  waits: threadWaits,
});

/**
 * Reads schedstat (proc(5)): nanoseconds on a CPU, nanoseconds waiting for one, and the number of
 * runs. Kernels without CONFIG_SCHED_INFO report zeros.
 */
function threadWaits(): Waits | undefined {
  try {
    const [ran = "0", waited, times] = readFileSync("/proc/thread-self/schedstat", "latin1").split(
      " ",
    );
    return Number(ran) > 0 ? { ms: Number(waited) / 1e6, times: Number(times) } : undefined;
  } catch {
    return undefined;
  }
}
