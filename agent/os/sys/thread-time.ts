// Measures a thread's busy time: running plus waiting for a core (/proc/PID/task/TID/schedstat,
// Documentation/scheduler/sched-stats.rst). CPU time alone would make a thread look idle while its
// requests wait for a contended core.
import { closeSync, openSync, readFileSync, readlinkSync, readSync } from "node:fs";

/** The kernel's id of the calling thread. */
export const ownThreadId = (): number =>
  Number(readlinkSync("/proc/thread-self").split("/").at(-1));

const NS_PER_MS = 1e6;
const TICK_MS = 10;

/** Total busy time of a thread of this process, or 0 if it has ended. */
export function threadTimeMs(tid: number): number {
  const busyNs = scheduledNs(tid);
  if (busyNs > 0) return busyNs / NS_PER_MS;
  return threadActivity(tid).ranMs; // a kernel that does not count waits
}

/**
 * Total time in which the host's cores were idle, or ran programs with a positive nice value
 * (proc_stat(5)). In steps of 10 ms. Undefined if the kernel does not report it.
 */
export function spareCoreTimeMs(): number | undefined {
  try {
    const fields = readFileSync("/proc/stat", "latin1").split(/\s+/, 6);
    const [, , nice = 0, , idle = 0, ioWait = 0] = fields.map(Number);
    return (nice + idle + ioWait) * TICK_MS || undefined;
  } catch {
    return undefined;
  }
}

export interface ThreadActivity {
  /** CPU time since its start, in steps of 10 ms. */
  readonly ranMs: number;
  /** The thread is running or waiting for a core. */
  readonly isRunnable: boolean;
}

/**
 * Reads the state of a thread of this process (proc_pid_stat(5)). A thread that has ended has no
 * time and is not runnable.
 */
export function threadActivity(tid: number): ThreadActivity {
  const fields = fieldsAfterName(`/proc/self/task/${tid}/stat`);
  const [user = 0, system = 0] = fields.slice(11).map(Number);
  return { ranMs: (user + system) * TICK_MS, isRunnable: fields[0] === "R" };
}

/**
 * The most recently read file stays open, because an idle agent reads the same one every second.
 */
let cached: { readonly tid: number; readonly fd: number } | undefined;
const line = new Uint8Array(64);
const [SPACE, ZERO] = [32, 48];

/** The sum of the first two numbers in schedstat, or 0 if the file cannot be read. */
function scheduledNs(tid: number): number {
  let length: number;
  try {
    if (cached?.tid !== tid) {
      closeCached();
      cached = { tid, fd: openSync(`/proc/self/task/${tid}/schedstat`, "r") };
    }
    length = readSync(cached.fd, line, 0, line.length, 0);
  } catch {
    closeCached(); // the thread has ended, and a new one may get its number
    return 0;
  }
  let sum = 0;
  for (let at = 0, fields = 0; fields < 2; fields++, at++) {
    let value = 0;
    for (; at < length && line[at] !== SPACE; at++)
      value = value * 10 + (line[at] as number) - ZERO;
    sum += value;
  }
  return sum;
}

function closeCached(): void {
  if (cached !== undefined) closeSync(cached.fd);
  cached = undefined;
}

/** Splits after the last `)`, because the name may contain any character. */
function fieldsAfterName(path: string): readonly string[] {
  try {
    const text = readFileSync(path, "latin1");
    return text
      .slice(text.lastIndexOf(")") + 1)
      .trim()
      .split(" ");
  } catch {
    return [];
  }
}
