// Data routes for the dashboard's views of hosts, policies, certificates, changes and `explain`.
// Each requires a session but no specific role, because the API gives the same data to every role
// (http/route-roles.ts).

import { type Context, Hono } from "hono";
import type { NamesPage } from "#agent/api/operator/page-views.ts";
import { explainBody } from "#registry/diagnose/explain-routes.ts";
import { type GatewaysViewDeps, gatewaysView } from "#registry/diagnose/gateways-view.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { queryParams } from "#registry/http/validation.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import { resourceNameOf } from "#registry/model/resource-reach.ts";
import { type QuotaRoutesDeps, quotaQuery, serveUsage } from "#registry/quota/routes.ts";
import { breakdownQuery, serveBreakdown } from "#registry/traffic/routes.ts";
import { withSecurityHeaders } from "./csrf.ts";
import { onlySessions } from "./only-sessions.ts";
import type { OperatorSessions } from "./sessions.ts";
import { certificatesPage } from "./views/certificates-view.ts";
import { type ChangesDeps, changePage, changesPage } from "./views/changes-view.ts";
import { explainPage, parseExplainQuery } from "./views/explain-view.ts";
import { type HostsDeps, hostPage, hostsPage } from "./views/hosts-view.ts";
import { type PoliciesDeps, policiesPage, resourcePage } from "./views/policies-view.ts";

type ViewDeps = HostsDeps &
  PoliciesDeps &
  GatewaysViewDeps &
  ChangesDeps &
  QuotaRoutesDeps & { readonly sessions: OperatorSessions };

const VERSION = /^[1-9]\d{0,14}$/;

export function viewRoutes(deps: ViewDeps) {
  return new Hono<{ Bindings: Bindings }>()
    .basePath("/dashboard/views")
    .use(withSecurityHeaders, onlySessions(deps.sessions))
    .get("/hosts", async (c) => send(c, await hostsPage(deps)))
    .get("/host", async (c) =>
      found(
        c,
        await hostPage(c.req.query("name") ?? "", deps),
        "the mesh has no host of this name",
      ),
    )
    .get("/certificates", async (c) => send(c, await certificatesPage(deps)))
    .get("/gateways", async (c) => send(c, await gatewaysView(deps)))
    .get("/quotas", queryParams(quotaQuery), (c) =>
      serveUsage(c, c.var.session, c.req.valid("query"), deps),
    )
    .get("/breakdown", queryParams(breakdownQuery), (c) =>
      serveBreakdown(c, c.req.valid("query"), deps),
    )
    .get("/policies", async (c) => send(c, await policiesPage(deps)))
    .get("/resource", async (c) => {
      const { kind = "", namespace = "", name = "" } = c.req.query();
      const page = await resourcePage({ kind, namespace, name }, deps);
      return found(c, page, "the mesh has no such resource");
    })
    .get("/changes", async (c) => {
      const { text = "", before, all } = c.req.query();
      if (before !== undefined && !VERSION.test(before))
        return refuse(c, 400, "invalid_query", "before must be a version");
      const criteria = { text, before: Number(before ?? Infinity), isAll: all === "1" };
      return send(c, await changesPage(criteria, deps));
    })
    .get("/change", async (c) => {
      const version = c.req.query("version") ?? "";
      const page = VERSION.test(version) ? await changePage(Number(version), deps) : undefined;
      return found(c, page, "the audit has no record of this version");
    })
    .get("/explain", (c) => {
      const query = new URL(c.req.url).searchParams;
      const criteria = parseExplainQuery(query);
      if (!criteria.ok) return refuse(c, 400, "invalid_question", criteria.error);
      const result = explainBody(c, deps, criteria.value);
      return result.ok ? send(c, explainPage(result.value, query)) : result.error;
    })
    .get("/names", (c) => {
      const { services, workloads, resources: all } = deps.hub.latest?.facts ?? EMPTY_MESH_INDEX;
      const names = [
        ...services.keys(),
        ...[...workloads].map((one) => `${one.namespace}/${one.name}`),
      ];
      const hosts = (deps.hub.latest?.hosts ?? []).map(({ name, addresses }) => ({
        name,
        addresses,
      }));
      const resources = all.filter(({ kind }) => kind !== "Workload").map(resourceNameOf);
      return send(c, { names, hosts, resources } satisfies NamesPage);
    });
}

const found = (c: Context, page: object | undefined, otherwise: string): Response =>
  page === undefined ? refuse(c, 404, "not_found", otherwise) : send(c, page);

/**
 * Control and bidirectional characters that reorder or break text. JSON.stringify already escapes
 * the other control characters.
 */
const SPOOFING_CHARS = /[\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g;

/**
 * Sends JSON with those characters spelled out, as in `\u202e`, so that text from a host or author
 * cannot spoof other text.
 */
export function send(c: Context, page: object): Response {
  const text = JSON.stringify(page).replace(
    SPOOFING_CHARS,
    (mark) => `\\\\u${mark.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
  return c.body(text, 200, { "content-type": "application/json" });
}
