// Polls a condition until it is true. On a timeout, throws an error with the last observed state.
import { LOGS } from "./run-directory.ts";

/** The limit for a program to start. A busy machine can need 20 s. */
export const START_WITHIN_MS = 60_000;

export async function until(
  description: string,
  withinMs: number,
  condition: () => Promise<boolean>,
  last: () => string = () => "",
): Promise<void> {
  const startMs = performance.now();
  while (!(await condition())) {
    const waitedMs = performance.now() - startMs;
    if (waitedMs > withinMs) {
      const seen = last();
      throw new Error(
        `timed out after ${withinMs / 1000} s waiting for ${description}${seen === "" ? "" : ` (last: ${seen})`}; see the logs under ${LOGS}`,
      );
    }
    // Polls take CPU from the programs that they wait for.
    await new Promise((resolve) => setTimeout(resolve, Math.min(250, 20 + waitedMs / 10)));
  }
}
