// Decides when a proxy is warm. An agent compiles its hot code on the core that serves requests,
// which multiplies the CPU of its first requests.
import { readdirSync, readFileSync } from "node:fs";
import { cpuMicros } from "./cpu.ts";

/** The compiler's share of the CPU in a turn of a warm agent. */
const JIT_SHARE_MAX = 0.03;
/** The names of the compiler threads of Bun and Deno. */
const JIT_THREAD = /^(JITWorker|V8)/;

/**
 * Yields once for each turn of load that the caller must run: at least one, and then until the
 * compiler threads of these processes are nearly idle, or until `secondsMax` have passed.
 */
export function* warmUpTurns(
  pids: readonly number[],
  secondsMax: number,
): Generator<void, void, void> {
  if (secondsMax === 0) return yield; // Reads no process, so the turn may restart them.
  const untilMs = performance.now() + secondsMax * 1_000;
  for (;;) {
    const [all, before] = [cpuMicros(pids), jitMicros(pids)];
    yield;
    let compiling = 0;
    for (const [task, micros] of jitMicros(pids)) compiling += micros - (before.get(task) ?? 0);
    if (compiling <= JIT_SHARE_MAX * (cpuMicros(pids) - all) || performance.now() > untilMs) return;
  }
}

/** CPU microseconds of each compiler thread. */
function jitMicros(pids: readonly number[]): Map<string, number> {
  const found = new Map<string, number>();
  for (const pid of pids)
    for (const task of readdirSync(`/proc/${pid}/task`)) {
      const read = (file: string) => readFileSync(`/proc/${pid}/task/${task}/${file}`, "latin1");
      try {
        if (JIT_THREAD.test(read("comm")))
          found.set(task, Number.parseFloat(read("schedstat")) / 1_000);
      } catch {
        // The thread has ended.
      }
    }
  return found;
}
