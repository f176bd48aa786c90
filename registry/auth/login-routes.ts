// The two steps of the CLI's OpenID Connect login. Both are rate limited, because they need no
// token and make the server call the provider.

import { type Context, Hono } from "hono";
import { createMiddleware } from "hono/factory";
import * as z from "zod";
import type { FinishRequest } from "#agent/api/operator/oidc.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import type { Limits } from "#registry/http/limits.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { reply } from "#registry/http/reply.ts";
import { jsonBody } from "#registry/http/validation.ts";
import type { LoginFailure, Logins } from "./logins.ts";

export interface LoginRoutesDeps extends ServerCore {
  readonly logins: Logins;
}

export const OIDC_BODY_BYTES_MAX = 32_768;

const startBody = z.strictObject({
  isPasted: z.boolean().describe("Do not use the provider's device flow."),
});
export const finishBody: z.ZodType<FinishRequest> = z.strictObject({
  handle: z.string(),
  redirectUrl: z.string().optional(),
});

export const withinLoginBudget = (limits: Limits) =>
  createMiddleware<{ Bindings: Bindings }>(async (c, next) => {
    const waitMs = limits.login(c.env.remoteAddress);
    return waitMs > 0 ? tooSoon(c, waitMs, "too many logins") : next();
  });

export const refuseLogin = (c: Context, { status, code, message, hint }: LoginFailure) =>
  refuse(c, status, code, message, { hint });

export function loginRoutes({ logins, limits }: LoginRoutesDeps) {
  const budget = withinLoginBudget(limits);
  return new Hono<{ Bindings: Bindings }>()
    .post("/v1/oidc/start", budget, jsonBody(startBody, OIDC_BODY_BYTES_MAX), async (c) => {
      const started = await logins.start(c.req.valid("json"));
      return started.ok ? reply(c, started.value) : refuseLogin(c, started.error);
    })
    .post("/v1/oidc/finish", budget, jsonBody(finishBody, OIDC_BODY_BYTES_MAX), async (c) => {
      const finished = await logins.finish(c.req.valid("json"), false, c.env.remoteAddress);
      return finished.ok ? reply(c, finished.value) : refuseLogin(c, finished.error);
    });
}
