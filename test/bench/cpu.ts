// Reads the CPU time of processes from the scheduler's own accounting.
import { dlopen, FFIType, ptr } from "bun:ffi";
import { readFileSync } from "node:fs";
import { processesOf } from "./hosts.ts";

const { symbols: libc } = dlopen("libc.so.6", {
  clock_gettime: { args: [FFIType.i32, FFIType.ptr], returns: FFIType.i32 },
});
/**
 * The clock id that clock_getcpuclockid(3) returns for a process: CPUCLOCK_SCHED of all its
 * threads.
 */
const clockOf = (pid: number): number => (~pid << 3) | 2;
const TICK_MICROS = 10_000;

/**
 * CPU microseconds of these processes so far. Includes ended threads, and reaped children with a
 * resolution of 10 ms.
 */
export const cpuMicros = (pids: readonly number[]): number =>
  pids.reduce((sum, pid) => sum + ownMicros(pid) + endedChildrenMicros(pid), 0);

/**
 * CPU microseconds of all processes of this user on a host: an agent, its children, and the guard
 * process that outlives it.
 */
export function cpuMicrosOf(host: string, uid: number): number {
  const isTheirs = (pid: number): boolean => readOf(pid, "status").includes(`\nUid:\t${uid}\t`);
  for (;;) {
    try {
      return cpuMicros(processesOf(host).filter(isTheirs));
    } catch (error) {
      if (!(error instanceof ProcessGone)) throw error; // A child ended meanwhile. Its time now counts for its parent, so retry.
    }
  }
}

class ProcessGone extends Error {}

function ownMicros(pid: number): number {
  const time = new BigInt64Array(2);
  if (libc.clock_gettime(clockOf(pid), ptr(time)) !== 0) throw new ProcessGone(`${pid}`);
  return Number(time[0]) * 1e6 + Number(time[1]) / 1e3;
}

function readOf(pid: number, file: string): string {
  try {
    return readFileSync(`/proc/${pid}/${file}`, "latin1");
  } catch {
    throw new ProcessGone(`${pid}`);
  }
}

const endedChildrenMicros = (pid: number): number =>
  (fieldOf(pid, "cutime") + fieldOf(pid, "cstime")) * TICK_MICROS;

/** Field numbers of /proc/PID/stat in proc(5), counted from 1. */
const FIELDS = { cutime: 16, cstime: 17 };

/** Returns the field in ticks of 10 ms. */
function fieldOf(pid: number, name: keyof typeof FIELDS): number {
  const stat = readOf(pid, "stat");
  const fromThird = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return Number(fromThird[FIELDS[name] - 3]);
}
