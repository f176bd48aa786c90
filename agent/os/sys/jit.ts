// Controls when Bun's two lower JIT tiers compile the calling thread's functions. Deno has no such setting.
import { isBun } from "./runtime.ts";

/** Multiplies the thresholds for code that runs once, or only a few times a second. */
const LATE_SCALE = 30;

/** Raises the thresholds for the rest of the thread's life. */
export const useLateJit = (): void => setScale(LATE_SCALE);

/** Raises the thresholds until `load` settles, so that loops which fill tables are not compiled. */
export function withLateJit<T>(load: () => Promise<T>): Promise<T> {
  useLateJit();
  return load().finally(() => setScale(1));
}

function setScale(scale: number): void {
  if (!isBun) return;
  const { unsafe } = (globalThis as unknown as { Bun: RuntimeCompilers }).Bun;
  unsafe.setJITPolicy(scale);
}
interface RuntimeCompilers {
  readonly unsafe: { setJITPolicy(scale: number): void };
}
