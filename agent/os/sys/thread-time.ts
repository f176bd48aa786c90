// How long a thread had something to do: it ran, or waited for a core (/proc/PID/task/TID/schedstat, Documentation/scheduler/sched-stats.rst). Running time
// alone would call a thread idle whose requests wait because others have the core.
import { closeSync, openSync, readFileSync, readlinkSync, readSync } from "node:fs";

/** Of the calling thread, as the kernel numbers it. */
export const ownThreadId = (): number =>
  Number(readlinkSync("/proc/thread-self").split("/").at(-1));

const NS_PER_MS = 1e6;
const TICK_MS = 10;

/** In all, of a thread of this process; 0: it has ended. */
export function threadTimeMs(tid: number): number {
  const busyNs = scheduledNs(tid);
  if (busyNs > 0) return busyNs / NS_PER_MS;
  return threadActivity(tid).ranMs; // a kernel that does not count waits
}

export interface ThreadActivity {
  /** CPU time since its start, in steps of 10 ms. */
  readonly ranMs: number;
  /** It runs, or waits for a core. */
  readonly isRunnable: boolean;
}

/** Of a thread of this process (proc_pid_stat(5)). A thread that has ended has no time and is not runnable. */
export function threadActivity(tid: number): ThreadActivity {
  const fields = fieldsAfterName(`/proc/self/task/${tid}/stat`);
  const [user = 0, system = 0] = fields.slice(11).map(Number);
  return { ranMs: (user + system) * TICK_MS, isRunnable: fields[0] === "R" };
}

/** The file of the thread that was read last stays open: an idle agent reads the same one every second. */
let cached: { readonly tid: number; readonly fd: number } | undefined;
const line = new Uint8Array(64);
const [SPACE, ZERO] = [32, 48];

/** The sum of the first two numbers of schedstat; 0: the file cannot be read. */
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

/** The name may hold any character. */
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
