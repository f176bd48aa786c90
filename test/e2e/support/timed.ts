// A `describe` that logs its duration, for tests with third-party programs.
import { afterAll, beforeAll, describe } from "bun:test";

/** Registers no tests if `can` is false. */
export function timed(can: boolean, name: string, tests: () => void): void {
  if (!can) return;
  describe(name, () => {
    let beganMs = 0;
    beforeAll(() => {
      beganMs = performance.now();
    });
    afterAll(() => console.log(`${name}: ${Math.round(performance.now() - beganMs)} ms`));
    tests();
  });
}
