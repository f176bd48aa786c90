// `test` for a file whose tests all have the same needs.
import { test } from "bun:test";

/** Skips each test unless `canRun`, which has printed its reason (skip.ts). */
export const testIf = (canRun: boolean) => test.skipIf(!canRun);
