// Skips a whole test file. `test.skipIf` is not enough, because Bun runs a file's hooks even if it skips every test.
import { afterAll, beforeAll, beforeEach, test } from "bun:test";

const RUNNING = { test, beforeAll, beforeEach, afterAll };

/** The functions of bun:test. If `isSkipped`, tests are listed as skipped, and hooks do nothing. */
export const skipFileIf = (isSkipped: boolean): typeof RUNNING =>
  isSkipped ? { test: test.skip, beforeAll() {}, beforeEach() {}, afterAll() {} } : RUNNING;
