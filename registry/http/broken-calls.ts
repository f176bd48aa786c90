// The confirmation that every write except `apply` needs if it breaks live calls
// (docs/design/safe-changes.md). cli/change/broken-calls.ts is the other side.

import type { Context, MiddlewareHandler } from "hono";
import * as z from "zod";
import type { Serial } from "#agent/base/serial.ts";
import { refuse } from "./errors.ts";
import { queryParams } from "./validation.ts";

const LINES_MAX = 20;

export const confirmQuery = queryParams(
  z.strictObject({
    confirm: z
      .literal("broken-calls")
      .optional()
      .describe("Stores the change without a check, even if it breaks live calls."),
  }),
);

/** confirmQuery must come first. */
export const isConfirmed = (c: Context): boolean => c.req.query("confirm") !== undefined;

/** Runs a write's check and its commit after those of earlier writes. Put it after the body's reader. */
export const inTurn =
  ({ checkedWrites }: { readonly checkedWrites: Serial }): MiddlewareHandler =>
  (c, next) =>
    isConfirmed(c) ? next() : checkedWrites.run(next);

/** Responds with 409. Each effect is one line of the message. */
export function refuseUnconfirmed(c: Context, effects: readonly string[]) {
  const more = effects.length > LINES_MAX ? [`and ${effects.length - LINES_MAX} more effects`] : [];
  const lines = [...effects.slice(0, LINES_MAX), ...more].map((one) => one.replaceAll("\n", " "));
  return refuse(c, 409, "unconfirmed", lines.join("\n"), {
    hint: "nothing was changed; if that is intended, add ?confirm=broken-calls",
  });
}
