// Admin API routes for the OpenID provider, its role bindings and user sessions.

import { type Context, Hono } from "hono";
import * as z from "zod";
import {
  type EndSessionsResponse,
  isSubject,
  type ProviderRequest,
  type ProviderView,
  type SessionsResponse,
  SUBJECT_FORMS,
} from "#agent/api/operator/oidc.ts";
import { err, ok } from "#agent/base/result.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import { bearerOf, type OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { rolesField } from "./access-routes.ts";
import { type LoginRoutesDeps, refuseLogin } from "./login-routes.ts";
import { NO_PROVIDER } from "./logins.ts";
import { caField, issuerField, word } from "./oidc-fields.ts";
import { revokedGroupTokens, revokeJoinTokensOf } from "./operator-access.ts";
import {
  haveSameSubjects,
  isUserSession,
  PROVIDER,
  type Provider,
  sessionRoles,
} from "./session-store.ts";

export const BINDINGS_MAX = 1_000;

const providerBody: z.ZodType<ProviderRequest> = z.strictObject({
  issuer: issuerField,
  clientId: word,
  clientSecret: z.string().min(1).max(4_096).optional(),
  caPem: caField,
  urls: z
    .array(
      word.refine(
        (text) => text.startsWith("https:") && URL.parse(text)?.origin === text,
        "must be https://HOST:PORT, without a path",
      ),
    )
    .min(1)
    .max(16),
  scopes: z.array(word).max(32),
  groupsClaim: word,
  sessionSeconds: z
    .int()
    .min(60)
    .max(7 * 86_400),
  hasDeviceFlow: z.boolean(),
});
const bindingBody = z.strictObject({
  subject: z
    .string()
    .refine(isSubject, SUBJECT_FORMS)
    .transform((text) => (text.startsWith("email:") ? text.toLowerCase() : text)),
  roles: rolesField(0),
});

export function oidcRoutes(deps: LoginRoutesDeps) {
  const { mesh, userSessions, clock, events } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/oidc", async (c) => {
      const provider = await userSessions.provider();
      return provider === undefined ? refuseLogin(c, NO_PROVIDER) : reply(c, viewOf(provider));
    })
    .put("/v1/oidc", jsonBody(providerBody), (c) => setProvider(c, c.req.valid("json"), deps))
    .put("/v1/oidc/bindings", jsonBody(bindingBody), (c) => bind(c, c.req.valid("json"), deps))
    .delete("/v1/oidc", async (c) => {
      const removed = await mesh.changeAccess<"none">(({ secrets }) => {
        if (userSessions.providerIn(secrets) === undefined) return err("none");
        const ended = userSessions.sessionsIn(secrets).filter(isUserSession);
        const removeSecrets = [PROVIDER, ...ended.map(({ key }) => key)];
        const actions = ["remove the OpenID provider with its bindings and sessions"];
        return ok({
          removeSecrets,
          user: c.get("operator"),
          actions,
          atMs: clock.wallMs(),
        });
      });
      events.emit("accessEnded");
      return removed.ok ? reply(c, {}) : refuseLogin(c, NO_PROVIDER);
    })
    .get("/v1/oidc/sessions", async (c) => reply(c, await sessionsOf(deps)))
    .delete("/v1/oidc/sessions/:operator", (c) => endSessions(c, deps))
    .post("/v1/logout", async (c) =>
      reply(c, { hasEnded: await userSessions.end(bearerOf(c) ?? "") }),
    );
}

const viewOf = ({ clientSecret, caPem, ...rest }: Provider): ProviderView => ({
  ...rest,
  hasClientSecret: clientSecret !== undefined,
  hasCa: caPem !== undefined,
});

async function setProvider(
  c: Context<OperatorEnv>,
  wanted: z.output<typeof providerBody>,
  deps: LoginRoutesDeps,
) {
  const { mesh, userSessions, logins, clock } = deps;
  const checked = await logins.check(wanted);
  if (!checked.ok)
    return refuseLogin(c, {
      ...checked.error,
      hint: "nothing was stored: check --issuer and --ca-file",
    });
  const refusal = await c.get("admitAgain")();
  if (refusal !== undefined) return refusal;
  let provider: Provider = { ...wanted, bindings: [] };
  const stored = await mesh.changeAccess<"other_issuer">(({ secrets }) => {
    const before = userSessions.providerIn(secrets);
    provider = { ...wanted, bindings: before?.bindings ?? [] };
    if (provider.bindings.length > 0 && before?.issuer !== wanted.issuer)
      return err("other_issuer");
    const ended =
      before && haveSameSubjects(before, wanted)
        ? []
        : userSessions.sessionsIn(secrets).filter(isUserSession);
    return ok({
      putSecrets: [userSessions.sealProvider(provider)],
      removeSecrets: ended.map(({ key }) => key),
      user: c.get("operator"),
      actions: [
        `set the OpenID provider ${wanted.issuer}, client ${wanted.clientId}, groups claim ${wanted.groupsClaim}`,
      ],
      atMs: clock.wallMs(),
    });
  });
  deps.events.emit("accessEnded");
  if (stored.ok) return reply(c, viewOf(provider));
  return refuse(c, 409, stored.error, "the bindings name groups and users of another issuer", {
    hint: "note them (`meshctl auth oidc show`), run `meshctl auth oidc remove`, then set the new provider and bind again",
  });
}

async function bind(
  c: Context<OperatorEnv>,
  body: z.output<typeof bindingBody>,
  deps: LoginRoutesDeps,
) {
  const { mesh, userSessions, clock } = deps;
  const { subject, roles } = body;
  const stored = await mesh.changeAccess<"none" | "not_found" | "too_many">(({ secrets }) => {
    const before = userSessions.providerIn(secrets);
    if (before === undefined) return err("none");
    const old = before.bindings.find((one) => one.subject === subject)?.roles;
    const others = before.bindings.filter((one) => one.subject !== subject);
    if (old === undefined && roles.length === 0) return err("not_found");
    if (others.length >= BINDINGS_MAX) return err("too_many");
    const bindings = roles.length === 0 ? others : [...others, { subject, roles }];
    const verb =
      roles.length === 0 ? `unbind ${subject}` : `bind ${subject} to ${roles.join(", ")}`;
    return ok({
      putSecrets: [userSessions.sealProvider({ ...before, bindings })],
      user: c.get("operator"),
      actions: [old === undefined ? verb : `${verb} (was ${old.join(", ")})`],
      atMs: clock.wallMs(),
    });
  });
  deps.events.emit("accessEnded");
  if (stored.ok) return reply(c, { subject, roles });
  if (stored.error === "none") return refuseLogin(c, NO_PROVIDER);
  const hint = "`meshctl auth oidc show` lists the bindings";
  return stored.error === "not_found"
    ? refuse(c, 404, stored.error, `${subject} has no binding`, { hint })
    : refuse(c, 409, stored.error, `there are ${BINDINGS_MAX} bindings already`, { hint });
}

async function sessionsOf({
  store,
  userSessions,
  clock,
}: LoginRoutesDeps): Promise<SessionsResponse> {
  const { secrets } = await store.access();
  const bindings = userSessions.providerIn(secrets)?.bindings ?? [];
  const live = userSessions.sessionsIn(secrets).filter((one) => clock.wallMs() < one.expiresAtMs);
  return {
    sessions: live.map((session) => {
      const { name: operator, isPage, createdAtMs, expiresAtMs } = session;
      return { operator, roles: sessionRoles(session, bindings), isPage, createdAtMs, expiresAtMs };
    }),
  };
}

/** Ends a user's or pipeline's sessions. Also revokes its unused join tokens, which outlive sessions. */
async function endSessions(c: Context<OperatorEnv>, deps: LoginRoutesDeps) {
  const { store, mesh, userSessions, clock } = deps;
  const name = c.req.param("operator") ?? "";
  const { operators, tokens: before } = await store.access();
  const made = operators.filter(({ createdBy }) => createdBy === name).map((one) => one.name);
  const done = await mesh.changeAccess<"not_found">(({ secrets, tokens }) => {
    const atMs = clock.wallMs();
    const ended = userSessions.sessionsIn(secrets).filter((one) => one.name === name);
    const { removeTokens, actions } = revokeJoinTokensOf(name, tokens, atMs);
    if (!name.includes(":") || ended.length + removeTokens.length + made.length === 0)
      return err("not_found");
    return ok({
      removeTokens,
      removeSecrets: ended.map(({ key }) => key),
      user: c.get("operator"),
      actions: [`end the sessions of ${name}`, ...actions],
      atMs,
    });
  });
  deps.events.emit("accessEnded");
  if (done.ok)
    return reply<EndSessionsResponse>(c, {
      ...revokedGroupTokens(before, done.value),
      ended: done.value.removeSecrets?.length ?? 0,
      made,
    });
  return refuse(c, 404, "not_found", `${JSON.stringify(name)} has no session`, {
    hint: "`meshctl auth oidc sessions` lists them",
  });
}
