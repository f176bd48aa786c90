// Schema of an agent's reply to an upgrade order. Unknown fields are dropped, because a canary
// agent may be newer than the server.
import * as z from "zod";
import { isBuildName, UPGRADE_TEXT_CHARS_MAX } from "#agent/api/session/upgrades.ts";

export const buildName = z.string().refine(isBuildName, "must be the name of a build");
const text = z.string().max(UPGRADE_TEXT_CHARS_MAX);

export const upgradeReply = z.strictObject({
  type: z.literal("upgrade"),
  requestId: z.int().nonnegative(),
  result: z
    .object({
      running: buildName,
      installed: buildName,
      previous: buildName.optional(),
      canarySecondsLeft: z.int().nonnegative().optional(),
      isSwitching: z.boolean().optional(),
      failure: text.optional(),
      trouble: text.optional(),
    })
    .optional(),
  error: text.optional(),
});
