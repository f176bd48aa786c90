// API routes to list, confirm and abort staged changes. POST /v1/apply starts them.

import { type Context, Hono } from "hono";
import * as z from "zod";
import { CHANGE_ACTIONS } from "#agent/api/operator/change-phases.ts";
import { isAdmin } from "#agent/api/operator/roles.ts";
import {
  isStageDuration,
  STAGE_RANGE,
  STAGES_PATH,
  type StagedChanges,
} from "#agent/api/staging/staged-change.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { BODY_BYTES_MAX, bounded, refuse } from "#registry/http/errors.ts";
import {
  credentialOf,
  type OperatorEnv,
  readOperatorsBody,
} from "#registry/http/require-operator.ts";
import type { StagedApplyDeps, Staging } from "./staged-apply.ts";

const decisionBody = z.strictObject({ action: z.enum(CHANGE_ACTIONS) });

/** Reads the query parameters `staged`, `stageMs` and `confirmed` of an apply. */
export function stagingOf(c: Context<OperatorEnv>): Result<Staging, Response> {
  const { staged, stageMs, confirmed } = c.req.query();
  if (staged !== undefined && staged !== "0" && staged !== "1")
    return err(refuse(c, 400, "bad_request", "`staged` must be 0 or 1"));
  if (stageMs !== undefined && !isStageDuration(Number(stageMs)))
    return err(refuse(c, 400, "bad_request", `\`stageMs\` ${STAGE_RANGE}`));
  return ok({
    isStaged: staged === undefined ? undefined : staged === "1",
    stageMs: stageMs === undefined ? undefined : Math.round(Number(stageMs)),
    isConfirmed: confirmed === "1",
    credential: credentialOf(c),
  });
}

export function stageRoutes({ stages }: Pick<StagedApplyDeps, "stages">) {
  const viewOf = async (id: string) => (await stages.views()).find((one) => one.id === id);
  return new Hono<OperatorEnv>()
    .get(STAGES_PATH, async (c) =>
      c.json({ changes: await stages.views() } satisfies StagedChanges),
    )
    .post(`${STAGES_PATH}/:id`, bounded(BODY_BYTES_MAX), async (c) => {
      const body = await readOperatorsBody(c, decisionBody);
      if (!body.ok) return body.error;
      const author = { user: c.get("operator"), isByWriter: !isAdmin(c.get("roles")) };
      const found = await viewOf(c.req.param("id"));
      if (found === undefined)
        return refuse(
          c,
          404,
          "not_found",
          "there is no such staged change: see `meshctl rollout stage status`",
        );
      if (author.isByWriter && found.by !== author.user)
        return refuse(c, 403, "forbidden", `only ${found.by} or an admin may end this change`);
      const done = await stages.decide(found.id, body.value.action, author);
      if (done.ok) return c.json(await viewOf(found.id));
      const { message, problems = [] } = done.error;
      return refuse(c, 409, "stage_refused", message, { problems });
    });
}
