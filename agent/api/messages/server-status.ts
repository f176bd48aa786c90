// Schema of the status that a config server reports to the others.

import * as z from "zod";
import type { Parsed } from "./parsed.ts";

export const FAILURE_CHARS_MAX = 1_024;

export const serverStatus = z.object({
  /** The release, such as `0.1.0`. */
  serverVersion: z.string().max(64),
  /** The last configuration version that it has published to its agents. */
  configVersion: z.int().nonnegative(),
  connectedHosts: z.int().nonnegative(),
  uptimeMs: z.number().nonnegative(),
  /** The reason why it rejects all changes. Absent: it is ready. */
  storeFailure: z.string().max(FAILURE_CHARS_MAX).optional(),
});
/** A server's report about itself. */
export type ServerStatus = Parsed<typeof serverStatus>;
