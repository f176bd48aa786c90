// The route that lists the use of mesh-wide rate limits. The dashboard serves the same data.

import { type Context, Hono } from "hono";
import type * as z from "zod";
import type { Role } from "#agent/api/operator/roles.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { queryParams } from "#registry/http/validation.ts";
import { type Quotas, usageQuery } from "./quotas.ts";

export interface QuotaRoutesDeps extends ServerCore {
  readonly quotas: Quotas;
}

export const quotaQuery = usageQuery.omit({ roles: true });

export const quotaRoutes = (deps: QuotaRoutesDeps) =>
  new Hono<OperatorEnv>().get("/v1/quotas", queryParams(quotaQuery), (c) =>
    serveUsage(c, c.var, c.req.valid("query"), deps),
  );

export async function serveUsage(
  c: Context,
  { operator, roles }: { readonly operator: string; readonly roles: readonly Role[] },
  query: z.output<typeof quotaQuery>,
  { quotas, limits }: QuotaRoutesDeps,
) {
  const waitMs = limits.quotaListing(operator);
  if (waitMs > 0) return tooSoon(c, waitMs, "too many requests for quotas");
  const usage = await quotas.usage({ ...query, roles });
  if (usage !== undefined) return reply(c, usage);
  return refuse(c, 503, "quota_unavailable", "no reachable config server leads the quotas", {
    hint: "retry in a few seconds; `meshctl status` shows whether the servers reach their store",
  });
}
