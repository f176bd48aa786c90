// The route that lists the use of mesh-wide rate limits. The dashboard serves the same data.
import { type Context, Hono } from "hono";
import type { Role } from "#agent/api/operator/roles.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import type { Limits } from "#registry/http/limits.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { type Quotas, usageQuery } from "./quotas.ts";

export interface QuotaRoutesDeps {
  readonly quotas: Quotas;
  readonly limits: Limits;
}

export const quotaRoutes = (deps: QuotaRoutesDeps) =>
  new Hono<OperatorEnv>().get("/v1/quotas", (c) => serveUsage(c, c.var, deps));

export async function serveUsage(
  c: Context,
  { operator, roles }: { readonly operator: string; readonly roles: readonly Role[] },
  { quotas, limits }: QuotaRoutesDeps,
): Promise<Response> {
  const waitMs = limits.quotaListing(operator);
  if (waitMs > 0) return tooSoon(c, waitMs, "too many requests for quotas");
  const query = usageQuery.safeParse({ ...c.req.query(), roles });
  if (!query.success)
    return refuse(
      c,
      400,
      "invalid_query",
      "the parameters are limit and consumer, of at most 400 characters",
    );
  const usage = await quotas.usage(query.data);
  if (usage !== undefined) return c.json(usage);
  return refuse(c, 503, "quota_unavailable", "no reachable config server leads the quotas", {
    hint: "retry in a few seconds; `meshctl status` shows whether the servers reach their store",
  });
}
