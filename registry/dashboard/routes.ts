// HTTP routes of the dashboard: static files, login and data. The files are public, like their
// source; all data requires a session.

import { type Context, Hono } from "hono";
import { deleteCookie, getCookie, setCookie } from "hono/cookie";
import { etag } from "hono/etag";
import { createMiddleware } from "hono/factory";
import * as z from "zod";
import type { ProposalPage } from "#agent/api/operator/proposal.ts";
import { mayRead } from "#agent/api/operator/roles.ts";
import type { SeriesPage } from "#agent/api/operator/series.ts";
import { readWorkload } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ServiceView } from "#agent/api/session/edges.ts";
import { assert } from "#agent/base/assert.ts";
import type { AdoptionDeps } from "#registry/adoption/routes.ts";
import {
  finishBody,
  type LoginRoutesDeps,
  OIDC_BODY_BYTES_MAX,
  refuseLogin,
  withinLoginBudget,
} from "#registry/auth/login-routes.ts";
import {
  NEW_OPERATOR_TOKEN,
  OPERATOR_REFUSALS,
  operatorOf,
} from "#registry/auth/operator-token.ts";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import type { MeshTraffic } from "#registry/traffic/mesh-traffic.ts";
import type { TrafficSeries } from "#registry/traffic/traffic-series.ts";
import { ASSETS } from "./assets.ts";
import { areEqualTexts, COOKIE, CSRF_FIELD, isSameOrigin, withSecurityHeaders } from "./csrf.ts";
import { onlySessions } from "./only-sessions.ts";
import {
  csrfOf,
  type OperatorSession,
  type OperatorSessions,
  SESSION_LIFETIME_MS,
} from "./sessions.ts";
import { send } from "./view-routes.ts";
import type { ChangeIndex } from "./views/change-index.ts";
import { chartChanges } from "./views/changes-view.ts";
import type { FormerResources } from "./views/former-resources.ts";
import { relatedLines, serviceView } from "./views/service-view.ts";

const LOGIN_BYTES_MAX = 4_096;

export type DashboardDeps = AdoptionDeps &
  LoginRoutesDeps & {
    readonly series: TrafficSeries;
    readonly traffic: MeshTraffic;
    readonly changes: ChangeIndex;
    readonly former: FormerResources;
    readonly sessions: OperatorSessions;
  };

type Env = { Bindings: Bindings };
const loginBody = z.strictObject({ token: z.string().max(256) });

export function dashboardRoutes(deps: DashboardDeps) {
  const operator = onlySessions(deps.sessions);
  const pages = new Hono<Env>();
  for (const [path, { type, body }] of Object.entries(ASSETS)) {
    pages.get(path, etag(), (c) =>
      c.body(body, 200, { "content-type": type, "cache-control": "no-cache" }),
    );
  }
  return new Hono<Env>()
    .get("/", (c) => c.redirect("/dashboard/"))
    .use("/dashboard", withSecurityHeaders)
    .use("/dashboard/*", withSecurityHeaders)
    .get("/dashboard", (c) => c.redirect("/dashboard/"))
    .route("/", pages)
    .route("/dashboard", sessionRoutes(deps))
    .route("/dashboard", providerRoutes(deps))
    .get("/dashboard/service", operator, (c) => serviceResponse(c, deps))
    .get("/dashboard/series", operator, (c) => seriesResponse(c, deps))
    .get("/dashboard/proposal", operator, (c) => proposalResponse(c, deps));
}

function sessionRoutes({ store, sessions, clock, log }: DashboardDeps) {
  return new Hono<Env>()
    .post("/login", sameOrigin, jsonBody(loginBody, LOGIN_BYTES_MAX), async (c) => {
      const operator = await operatorOf(store, c.req.valid("json").token.trim(), clock.wallMs());
      if (!operator.ok)
        return refuse(c, 401, "unauthorized", OPERATOR_REFUSALS[operator.error], {
          hint: NEW_OPERATOR_TOKEN,
        });
      if (!mayRead(operator.value.roles))
        return refuse(c, 403, "forbidden", "the dashboard needs the role read");
      // Token login must work while Consul is unavailable. The old session then simply expires.
      await sessions.close(getCookie(c, COOKIE, "host")).catch(() => undefined);
      const { secret, session } = sessions.open(operator.value);
      setSessionCookie(c, secret, SESSION_LIFETIME_MS);
      log.info("operator logged in to the dashboard", { operator: operator.value.name });
      return c.json(sessionView(session));
    })
    .post("/logout", onlySessions(sessions), sameOrigin, async (c) => {
      if (!areEqualTexts(c.var.session.csrf, c.req.header(CSRF_FIELD))) return rejectCrossOrigin(c);
      // If this fails, the browser needs its cookie to try again.
      await sessions.close(getCookie(c, COOKIE, "host"));
      deleteCookie(c, COOKIE, { prefix: "host", path: "/", secure: true });
      return c.json({});
    })
    .get("/session", onlySessions(sessions), (c) => c.json(sessionView(c.var.session)));
}

/**
 * OpenID Connect routes. The provider redirects to the dashboard, which posts the callback URL. So
 * the cookie can stay SameSite=Strict, and no route redirects.
 */
function providerRoutes({ userSessions, logins, limits, sessions, clock }: DashboardDeps) {
  const budget = withinLoginBudget(limits);
  return new Hono<Env>()
    .get("/oidc", async (c) => {
      const provider = await userSessions.provider();
      return c.json(provider === undefined ? {} : { name: new URL(provider.issuer).hostname });
    })
    .get("/oidc/callback", (c) => c.html(ASSETS["/dashboard/"]?.body ?? ""))
    .post("/oidc/start", budget, sameOrigin, async (c) => {
      const started = await logins.start({ origin: c.req.header("origin") ?? "" });
      return started.ok ? c.json(started.value) : refuseLogin(c, started.error);
    })
    .post(
      "/oidc/finish",
      budget,
      sameOrigin,
      jsonBody(finishBody, OIDC_BODY_BYTES_MAX),
      async (c) => {
        const finished = await logins.finish(c.req.valid("json"), true, c.env.remoteAddress);
        if (!finished.ok) return refuseLogin(c, finished.error);
        assert(
          finished.value.is === "done",
          "only the device flow waits, and the page never uses it",
        );
        const { token, operator, expiresAtMs } = finished.value;
        await sessions.close(getCookie(c, COOKIE, "host"));
        setSessionCookie(c, token, expiresAtMs - clock.wallMs());
        return c.json(sessionView({ operator, csrf: csrfOf(token), expiresAtMs }));
      },
    );
}

const setSessionCookie = (c: Context, secret: string, lifetimeMs: number): void =>
  setCookie(c, COOKIE, secret, {
    prefix: "host",
    path: "/",
    secure: true,
    httpOnly: true,
    sameSite: "Strict",
    maxAge: Math.floor(lifetimeMs / 1000),
  });

async function serviceResponse(
  c: Context,
  { changes: index, former, hub, traffic }: DashboardDeps,
): Promise<Response> {
  const { connected } = await traffic.lastMinute();
  const { changes } = await index.read();
  const view = serviceView(hub.latest?.facts ?? EMPTY_MESH_INDEX, {
    host: c.req.query("host") ?? "",
    connectedHosts: [...connected],
    changes,
    former: await former.read(changes),
  });
  if (view === undefined) return refuse(c, 404, "not_found", "there is no such service any more");
  return send(c, view satisfies ServiceView);
}

async function seriesResponse(
  c: Context,
  { series, hub, changes, former }: DashboardDeps,
): Promise<Response> {
  const [range, service] = [c.req.query("range"), c.req.query("service") || undefined];
  if (range !== "hour" && range !== "day")
    return refuse(c, 400, "invalid_range", "range must be hour or day");
  const facts = hub.latest?.facts ?? EMPTY_MESH_INDEX;
  const declared = service === undefined ? undefined : facts.services.get(service);
  if (service !== undefined && declared === undefined)
    return refuse(c, 404, "not_found", "there is no such service any more");
  const view = series.view(range, service);
  const isRelated =
    declared && relatedLines(declared, facts, await former.read((await changes.read()).changes));
  return send(c, {
    ...view,
    changes: await chartChanges(changes, view.fromMs, isRelated),
  } satisfies SeriesPage);
}

async function proposalResponse(
  c: Context,
  { store, observations, steps }: DashboardDeps,
): Promise<Response> {
  const state = await store.state();
  const view = observations.proposal(state);
  const stored = new Map(
    state.resources
      .map(({ document }) => document)
      .filter(
        ({ kind, metadata }) => kind === "Workload" && metadata.namespace === DEFAULT_NAMESPACE,
      )
      .map((document) => [document.metadata.name, readWorkload(document)]),
  );
  const adopted = view.workloads.flatMap(({ name, hosts: wanted, services }) => {
    const spec = stored.get(name);
    const isWhole = (spec?.services ?? []).length >= services.length;
    return isWhole && wanted.every((host) => spec?.hosts.includes(host)) ? name : [];
  });
  return c.json({ ...view, adopted, steps: await steps.views() } satisfies ProposalPage);
}

const sessionView = ({ operator, csrf, expiresAtMs }: OperatorSession) => ({
  operator,
  csrf,
  expiresAtMs,
});

const sameOrigin = createMiddleware(async (c, next) =>
  isSameOrigin({
    origin: c.req.header("origin"),
    host: c.req.header("host"),
    fetchSite: c.req.header("sec-fetch-site"),
  })
    ? next()
    : rejectCrossOrigin(c),
);

const rejectCrossOrigin = (c: Context): Response =>
  refuse(
    c,
    403,
    "wrong_origin",
    "cross-origin request: it did not come from this server's dashboard",
  );
