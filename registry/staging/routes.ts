// API routes to list, confirm and abort staged changes. POST /v1/apply starts them.

import { Hono } from "hono";
import * as z from "zod";
import { CHANGE_ACTIONS } from "#agent/api/operator/change-phases.ts";
import { isAdmin } from "#agent/api/operator/roles.ts";
import { STAGES_PATH, type StagedChanges } from "#agent/api/staging/staged-change.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import type { StagedApplyDeps } from "./staged-apply.ts";

const decisionBody = z.strictObject({ action: z.enum(CHANGE_ACTIONS) });

export function stageRoutes({ stages }: Pick<StagedApplyDeps, "stages">) {
  const viewOf = async (id: string) => (await stages.views()).find((one) => one.id === id);
  return new Hono<OperatorEnv>()
    .get(STAGES_PATH, async (c) => reply<StagedChanges>(c, { changes: await stages.views() }))
    .post(`${STAGES_PATH}/:id`, jsonBody(decisionBody), async (c) => {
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
      const done = await stages.decide(found.id, c.req.valid("json").action, author);
      if (done.ok) return reply(c, (await viewOf(found.id)) ?? found);
      const { message, problems = [] } = done.error;
      return refuse(c, 409, "stage_refused", message, { problems });
    });
}
