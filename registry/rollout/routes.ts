// API routes that list Rollouts, and pause, promote or abort one.

import { Hono } from "hono";
import * as z from "zod";
import {
  ROLLOUT_ACTIONS,
  type RolloutRequest,
  type RolloutStatus,
  type RolloutsResponse,
  type RolloutView,
} from "#agent/api/ironmesh/rollout-status.ts";
import { isAdmin } from "#agent/api/operator/roles.ts";
import type { Clock } from "#agent/base/clock.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { BODY_BYTES_MAX, bounded, refuse } from "#registry/http/errors.ts";
import { type OperatorEnv, readOperatorsBody } from "#registry/http/require-operator.ts";
import { applyRolloutAction, type RolloutUpdate } from "./rollout-steps.ts";

export interface RolloutRoutesDeps {
  readonly mesh: Mesh;
  readonly clock: Clock;
  rollouts(): readonly RolloutView[];
}

const body: z.ZodType<RolloutRequest> = z.strictObject({ action: z.enum(ROLLOUT_ACTIONS) });

export function rolloutRoutes({ mesh, clock, rollouts }: RolloutRoutesDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/rollouts", (c) => c.json({ rollouts: rollouts() } satisfies RolloutsResponse))
    .post("/v1/rollouts/:namespace/:name", bounded(BODY_BYTES_MAX), async (c) => {
      const request = await readOperatorsBody(c, body);
      if (!request.ok) return request.error;
      const { namespace, name } = c.req.param();
      const user = c.get("operator");
      let status: RolloutStatus | undefined;
      let problem = "conflict with a concurrent change: try again";
      const steer: RolloutUpdate = (spec, before) => {
        const wanted = { spec, status: before, user, nowMs: clock.wallMs() };
        const next = applyRolloutAction(request.value.action, wanted);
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
      return c.json(status satisfies RolloutStatus);
    });
}
