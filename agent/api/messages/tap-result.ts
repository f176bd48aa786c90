// Schema of an agent's reply to a tap (agent/api/session/taps.ts), with size limits.

import * as z from "zod";
import { TAP_CHARS_MAX, TAP_RATE_MAX, type TapResponse } from "#agent/api/session/taps.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { type AccessRecord, LINE_BYTES_MAX } from "#agent/contracts/logs/logged-call.ts";
import type { Parsed } from "./parsed.ts";

export const tapResult = z.object({
  /** Each is the JSON of an AccessRecord. */
  lines: z
    .array(z.string().max(LINE_BYTES_MAX))
    .max(4 * TAP_RATE_MAX)
    .refine((lines) => charsOf(lines) <= TAP_CHARS_MAX, "are too long"),
  /** Matching calls that were dropped because of the rate or size limit. */
  skipped: z.int().nonnegative(),
  /** The tap began with this poll, so earlier calls were not collected. */
  isNew: z.boolean(),
  /** False: no access log is on for these calls. */
  isLogged: z.boolean(),
  /** Connections that stayed in old processes after an upgrade. No tap sees them. */
  unseenConnections: z.int().nonnegative(),
});
export type TapResult = Parsed<typeof tapResult>;

export const charsOf = (lines: readonly string[]): number =>
  lines.reduce((sum, line) => sum + line.length, 0);

const record = z.record(z.string().regex(/^[a-z_]{1,64}$/), z.union([z.string(), z.number()]));

/** Undefined: the line is no flat JSON object. */
export function parseRecord(line: string): AccessRecord | undefined {
  return record.safeParse(tryParseJson(line)).data;
}

/** POST /v1/taps/calls with `{ticket}`: the calls since the last poll. 409 `tap_expired`: start it again. */
export interface TappedCalls {
  /** Every host that the tap concerns. */
  readonly hosts: readonly HostCalls[];
  /** A sentence for each other config server whose hosts may be missing. */
  readonly missing: readonly string[];
  readonly servers: TapResponse["servers"];
}

export type HostCalls =
  | ({ readonly host: string; readonly calls: readonly AccessRecord[] } & Omit<TapResult, "lines">)
  /** Without `error`, the host's agent has no session with a reachable server. */
  | { readonly host: string; readonly error?: string | undefined };
