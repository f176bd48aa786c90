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
  const deadline = performance.now() + withinMs;
  while (!(await condition())) {
    if (performance.now() > deadline) {
      const seen = last();
      throw new Error(
        `timed out after ${withinMs / 1000} s waiting for ${description}${seen === "" ? "" : ` (last: ${seen})`}; see the logs under ${LOGS}`,
      );
    }
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}
