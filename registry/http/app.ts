// The middleware and the health checks of the server's HTTP API. features.ts mounts the other routes.

import { Hono } from "hono";
import { HTTPException } from "hono/http-exception";
import { matchedRoutes } from "hono/route";
import type { Clock } from "#agent/base/clock.ts";
import { stackOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import {
  isTooOld,
  PREVIOUS_VERSION,
  VERSION,
  VERSION_FIELD,
  VERSION_TEXT,
} from "#agent/base/release.ts";
import { storageFaultOf } from "#agent/io/state-files.ts";
import { runAsRequest } from "#registry/peers/request-context.ts";
import { StoreUnavailable } from "#registry/store/store.ts";
import { noSuchRoute, refuse, tooSoon } from "./errors.ts";
import type { Limits } from "./limits.ts";
import type { Bindings } from "./peer.ts";

interface AppDeps {
  readonly limits: Limits;
  readonly clock: Clock;
  readonly log: Log;
  /** Receives each response's status. `route` is the declared `METHOD /path`, or `none`. */
  readonly meter: { onResponse(route: string, status: number): void };
  /** Why this server cannot store changes. Undefined: it is ready. */
  storeFailure(): StoreUnavailable | undefined;
}

/** Readiness check: GET for load balancers, POST for the other servers. */
export const READY_PATH = "/healthz/ready";

export function createApp(deps: AppDeps) {
  const app = new Hono<{ Bindings: Bindings }>();
  app.use((_, next) => runAsRequest(next));
  app.onError((cause, c) => {
    if (cause instanceof HTTPException) return cause.getResponse();
    if (cause instanceof StoreUnavailable) {
      deps.log.warn("request failed: the store is unavailable", {
        path: c.req.path,
        reason: cause.message,
      });
      return refuse(c, 503, "store_unavailable", cause.message, { hint: cause.hint });
    }
    const fault = storageFaultOf(cause);
    if (fault !== undefined) {
      const message = `the config server cannot write its state directory: ${fault}`;
      deps.log.warn(message, { path: c.req.path });
      return refuse(c, 503, "store_unavailable", message, { hint: "repair that, and try again" });
    }
    deps.log.error("internal error while handling a request", {
      path: c.req.path,
      cause: stackOf(cause),
    });
    return refuse(c, 500, "bug", "internal server error", {
      hint: "see the server's log",
    });
  });
  app.use(async (c, next) => {
    const startMs = deps.clock.nowMs();
    await next();
    const route = matchedRoutes(c).find(({ method }) => method !== "ALL");
    deps.meter.onResponse(
      route === undefined ? "none" : `${route.method} ${route.path}`,
      c.res.status,
    );
    if (!deps.log.isDebug) return;
    const { peer, remoteAddress } = c.env;
    deps.log.debug("request handled", {
      method: c.req.method,
      path: c.req.path.slice(0, 200),
      status: c.res.status,
      ms: Math.round(deps.clock.nowMs() - startMs),
      address: remoteAddress,
      caller: peer.is === "verified" ? peer.identity : (c.var as { operator?: string }).operator,
    });
  });
  app.use(async (c, next) => {
    // Also on a 429, because the CLI takes a response without it for one of 0.1.0.
    if (c.req.path.startsWith("/v1/")) c.header(VERSION_FIELD, VERSION);
    const waitMs = deps.limits.request(c.env);
    return waitMs > 0 ? tooSoon(c, waitMs, "too many requests from this address") : next();
  });
  app.use("/v1/*", async (c, next) => {
    // Scripts name no version.
    const client = c.req.header(VERSION_FIELD) ?? VERSION;
    if (!isTooOld(client)) return next();
    const name = VERSION_TEXT.test(client) ? client : "of an unknown version";
    const message = `meshctl ${name} cannot work with server ${VERSION}`;
    const hint = `install meshctl ${PREVIOUS_VERSION} or ${VERSION}`;
    return refuse(c, 400, "release_unsupported", message, { hint });
  });
  app.notFound(noSuchRoute);
  return app
    .get("/healthz", (c) => c.text("ok\n"))
    .on(["GET", "POST"], READY_PATH, (c) => {
      // The details are in `meshctl status`, because this route has no authentication.
      const isReady = deps.storeFailure() === undefined;
      const message = "this server cannot store changes: `meshctl status` shows the reason";
      return isReady ? c.json({ isReady }) : refuse(c, 503, "store_unavailable", message);
    });
}

/** `METHOD /path` of each route, without middleware. */
export const routesOf = ({ routes }: Pick<Hono, "routes">): string[] => [
  ...new Set(routes.filter(({ method }) => method !== "ALL").map((r) => `${r.method} ${r.path}`)),
];
