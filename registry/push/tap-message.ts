// Schema of an agent's reply to a tap (agent/api/session/taps.ts), with size limits.
import * as z from "zod";
import { TAP_CHARS_MAX, TAP_RATE_MAX } from "#agent/api/session/taps.ts";
import { type AccessRecord, LINE_BYTES_MAX } from "#agent/base/format/logged-call.ts";

export const tapReply = z.strictObject({
  type: z.literal("tap"),
  requestId: z.int().nonnegative(),
  result: z
    .strictObject({
      lines: z
        .array(z.string().max(LINE_BYTES_MAX))
        .max(4 * TAP_RATE_MAX)
        .refine((lines) => charsOf(lines) <= TAP_CHARS_MAX, "are too long"),
      skipped: z.int().nonnegative(),
      isNew: z.boolean(),
      isLogged: z.boolean(),
      unseenConnections: z.int().nonnegative(),
    })
    .optional(),
  error: z.string().max(256).optional(),
});

export const charsOf = (lines: readonly string[]): number =>
  lines.reduce((sum, line) => sum + line.length, 0);

const record = z.record(z.string().regex(/^[a-z_]{1,64}$/), z.union([z.string(), z.number()]));

/** Undefined: the line is no flat JSON object. */
export function parseRecord(line: string): AccessRecord | undefined {
  try {
    return record.safeParse(JSON.parse(line)).data;
  } catch {
    return undefined;
  }
}
