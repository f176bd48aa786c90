// Registers full-tier tests in files that the fast tier also loads.
import { test } from "bun:test";

type Register = (name: string, run: () => Promise<void> | void, timeoutMs?: number) => void;

/** True in `npm run test:full` and `npm run test:large`. */
export const isFullTier = process.env["IRONMESH_TIER"] === "full";

/** `test.skipIf(!canRun)` in the full tier. The fast tier registers nothing, because CI counts skipped tests as failed. */
export const fullTierTest = (canRun = true): Register =>
  isFullTier ? test.skipIf(!canRun) : () => {};
