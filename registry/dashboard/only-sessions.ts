// Middleware that requires a dashboard login, and provides `c.var.session`.

import { getCookie } from "hono/cookie";
import { createMiddleware } from "hono/factory";
import { refuse } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { COOKIE } from "./csrf.ts";
import type { OperatorSessions } from "./sessions.ts";

type Session = NonNullable<Awaited<ReturnType<OperatorSessions["find"]>>>;
export type SessionEnv = { Bindings: Bindings; Variables: { session: Session } };

export const onlySessions = (sessions: OperatorSessions) =>
  createMiddleware<SessionEnv>(async (c, next) => {
    const session = await sessions.find(getCookie(c, COOKIE, "host"));
    if (session === undefined)
      return refuse(c, 401, "not_logged_in", "log in with an operator's token");
    c.set("session", session);
    return next();
  });
