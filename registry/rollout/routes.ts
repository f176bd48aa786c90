// API routes that list Rollouts, and pause, promote or abort one.

import { Hono } from "hono";
import * as z from "zod";
import {
  ROLLOUT_ACTIONS,
  type RolloutStatus,
  type RolloutsResponse,
  type RolloutView,
} from "#agent/api/ironmesh/rollout-status.ts";
import { hasEnded } from "#agent/api/operator/change-phases.ts";
import { isAdmin } from "#agent/api/operator/roles.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { applyRolloutAction, type RolloutUpdate } from "./rollout-steps.ts";

export interface RolloutRoutesDeps extends ServerCore {
  rollouts(): readonly RolloutView[];
}

const body = z.strictObject({ action: z.enum(ROLLOUT_ACTIONS) });

export function rolloutRoutes({ mesh, clock, rollouts }: RolloutRoutesDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/rollouts", (c) => reply<RolloutsResponse>(c, { rollouts: rollouts() }))
    .post("/v1/rollouts/:namespace/:name", jsonBody(body), async (c) => {
      const { namespace, name } = c.req.param();
      const user = c.get("operator");
      let status: RolloutStatus | undefined;
      let problem = "conflict with a concurrent change: try again";
      const steer: RolloutUpdate = (spec, before) => {
        const wanted = { spec, status: before, user, nowMs: clock.wallMs() };
        const next = applyRolloutAction(c.req.valid("json").action, wanted);
        if (!next.ok) problem = next.error;
        status = next.ok ? next.value : undefined;
        return status;
      };
      const done = await mesh.updateRollout(
        `${namespace}/${name}`,
        user,
        steer,
        writerCheck(c.get("roles")),
        !isAdmin(c.get("roles")),
      );
      if (!done.ok && done.error.code === "forbidden")
        return refuse(c, 403, "forbidden", "your roles do not allow changing this Rollout", {
          problems: done.error.problems,
        });
      if (!done.ok && done.error.code === "not_found")
        return refuse(c, 404, "not_found", `there is no Rollout ${namespace}/${name}`, {
          hint: "`meshctl rollout status` lists them",
        });
      if (!done.ok || status === undefined)
        return refuse(c, 409, "not_possible", `Rollout ${namespace}/${name}: ${problem}`);
      const view = rollouts().find((one) => one.name === `${namespace}/${name}`);
      if (hasEnded(status) && view !== undefined && view.weight !== status.weight)
        return refuse(c, 409, "not_possible", `${view.name} is ${view.phase}: ${view.reason}`, {
          hint: "start or undrain the version without endpoints (see `meshctl host list`); requests then move to it",
        });
      return reply<RolloutStatus>(c, status);
    });
}
