// The role that each route of the operator API requires. A route that is not listed requires admin.
// registry/tests/roles.test.ts tests every route with every role.
import type { Context } from "hono";
import { matchedRoutes } from "hono/route";
import {
  isAdmin,
  mayRead,
  type Role,
  tappableNamespaces,
  writableNamespaces,
} from "#agent/api/operator/roles.ts";

/** `write`: a writer of any namespace. The route must then check each resource with writerCheck().
 *  `tap`: a tap role of any namespace. The route must then check the target with mayTap(). */
export type Need = "port-forward" | "read" | "write" | "tap" | "admin";

const NEEDS: { readonly [route: string]: Need } = {
  "POST /v1/login": "port-forward",
  "POST /v1/logout": "port-forward",
  "POST /v1/port-forward/certificates": "port-forward",
  "GET /v1/port-forward/endpoints": "port-forward",
  "GET /v1/openapi.json": "read",
  "GET /v1/resources": "read",
  "POST /v1/validate": "read",
  "POST /v1/explain": "read",
  // The route then requires the tap role of the decision's namespace.
  "GET /v1/decisions/:id": "read",
  "GET /v1/status": "read",
  "GET /v1/silences": "read",
  "GET /v1/servers": "read",
  "GET /v1/gateways": "read",
  "GET /v1/members": "read",
  "GET /v1/graph": "read",
  "GET /v1/endpoints": "read",
  "GET /v1/policy/suggestion": "read",
  "GET /v1/breakdown": "read",
  "GET /v1/agent-shares": "read",
  "GET /v1/clusters": "read",
  "GET /v1/federation": "read",
  "GET /v1/quotas": "read",
  "GET /v1/rollouts": "read",
  "GET /v1/stages": "read",
  "GET /v1/grants": "read",
  "GET /v1/revocations": "read",
  "GET /v1/revocations/hosts": "read",
  "GET /v1/tokens": "read",
  "GET /v1/join-rules": "read",
  "GET /v1/machines": "read",
  "GET /v1/hosts": "read",
  "GET /v1/secrets": "read",
  "GET /v1/operators": "read",
  "GET /v1/audit": "read",
  "GET /v1/adoption/proposal": "read",
  "GET /v1/adoption/steps": "read",
  "GET /v1/audit/checkpoints": "read",
  "GET /v1/audit/records": "read",
  "GET /v1/oidc": "read",
  "GET /v1/pipelines": "read",
  "GET /v1/prometheus/targets": "read",
  "GET /metrics": "read",
  "POST /v1/taps": "tap",
  "POST /v1/taps/calls": "tap",
  "POST /v1/apply": "write",
  "POST /v1/changes/:id/undo": "write",
  "DELETE /v1/resources/:apiVersion/:kind/:namespace/:name": "write",
  // The routes then require a Workload of the writer's namespace.
  "POST /v1/hosts/:name/drain": "write",
  "POST /v1/hosts/:name/undrain": "write",
  "GET /v1/hosts/:name/drain": "write",
  "GET /v1/hosts/:name/last-endpoints": "write",
  // The route then requires the change's author or an admin.
  "POST /v1/stages/:id": "write",
  "POST /v1/rollouts/:namespace/:name": "write",
  // The route then requires the role of the place's namespace.
  "POST /v1/silences": "write",
  "DELETE /v1/silences": "write",
};

/** The strictest requirement among the matched routes. Undefined: no route matched. */
export function needOf(c: Context): Need | undefined {
  const needs = matchedRoutes(c)
    .filter(({ method, path }) => method !== "ALL" || !path.endsWith("*"))
    .map(({ method, path }) => needAt(c, `${method} ${path}`));
  return (["admin", "tap", "write", "read", "port-forward"] as const).find((need) =>
    needs.includes(need),
  );
}

function needAt({ req }: Context, route: string): Need {
  if (route === "POST /v1/apply" && req.query("dryRun") === "1") return "read";
  // A forced apply makes older agents deny traffic.
  const applies = route === "POST /v1/apply" || route === "POST /v1/changes/:id/undo";
  if (applies && req.query("force") === "1") return "admin";
  return roleOfRoute(route);
}

/** `route` is the declared `METHOD /path`. A query can change the result: see needAt(). */
export const roleOfRoute = (route: string): Need => NEEDS[route] ?? "admin";

export function meets(roles: readonly Role[], need: Need): boolean {
  if (isAdmin(roles)) return true;
  if (need === "tap") return tappableNamespaces(roles).length > 0;
  if (need === "write") return writableNamespaces(roles).length > 0;
  return need === "read" ? mayRead(roles) : need === "port-forward" && roles.length > 0;
}
