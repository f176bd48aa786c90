// Authentication and authorization middleware for the operator API. jsonBody() repeats the check
// through `admitAgain`.

import type { Context } from "hono";
import { createMiddleware } from "hono/factory";
import { HTTPException } from "hono/http-exception";
import { EXPIRES_FIELD, type LoginResponse } from "#agent/api/operator/operator-api.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { warningPeriodMs } from "#agent/contracts/certificates/expiry.ts";
import { isAuthorized } from "#registry/auth/author-access.ts";
import {
  NEW_OPERATOR_TOKEN,
  OPERATOR_REFUSALS,
  operatorOf,
} from "#registry/auth/operator-token.ts";
import type { SessionRefusal, SessionStore } from "#registry/auth/session-store.ts";
import { areEqualHashes, hashOfSecret } from "#registry/ca/secrets.ts";
import { setAccessCheck, setQueryOwner } from "#registry/peers/request-context.ts";
import { SUSPENDED_ACCESS } from "#registry/store/rollback.ts";
import type { OperatorAccess, Store } from "#registry/store/store.ts";
import { type ErrorResponse, noSuchRoute, refuse, tooSoon } from "./errors.ts";
import type { Limits } from "./limits.ts";
import type { Bindings } from "./peer.ts";
import { meets, type Need, needOf } from "./route-roles.ts";

/** Operators are warned at most this long before their token expires. */
const WARNED_BEFORE_MS = 14 * 86_400_000;
/** The audit name of root on the server's machine. No operator can have this name. */
export const LOCAL_OPERATOR = "server/root";
/** The only paths that local access may use. A rotation lists and checks the clusters. */
const LOCAL_PATHS = /^\/v1\/(?:operators|ca\/rotation|clusters$|clusters\/[^/]+\/check$)(?:\/|$)/;

const SESSION_REFUSALS: Readonly<Record<SessionRefusal, string>> = {
  unknown: OPERATOR_REFUSALS.unknown,
  session_over: "your session has expired",
  unbound: "you no longer have a role binding",
};
const LOG_IN_AGAIN = `with an OpenID provider: \`meshctl auth login --oidc\`. In a pipeline: \`--pipeline NAME\`. With a token: ${NEW_OPERATOR_TOKEN}`;
const AFTER_RESTORE =
  "a restore suspends all earlier tokens: `meshctl server review` on the server lists them. `meshctl ca rotate --compromised` revokes them";

type Self = LoginResponse & { readonly roles: readonly Role[] };

export interface OperatorAuthDeps {
  readonly userSessions: SessionStore;
  readonly limits: Limits;
  readonly log: Log;
  readonly store: Store;
  readonly clock: Clock;
  /** SHA-256 of the secret in LOCAL_ACCESS_FILE. */
  localSha256(): string;
}

export type OperatorEnv = {
  Bindings: Bindings;
  Variables: {
    operator: string;
    roles: readonly Role[];
    self: Self;
    admitAgain: () => Promise<ErrorResponse | undefined>;
  };
};

export const onlyOperators = (deps: OperatorAuthDeps) =>
  createMiddleware<OperatorEnv>(async (c, next) => {
    c.set("admitAgain", () => admit(c, deps));
    const refusal = await admit(c, deps);
    if (refusal !== undefined) return refusal;
    const isWriter = needOf(c) === "write" && !meets(c.get("roles"), "admin");
    const waitMs = isWriter ? deps.limits.write(c.get("operator")) : 0;
    if (waitMs > 0) return tooSoon(c, waitMs, "too many changes by this writer");
    setAccessCheck((access) => requireAccess(c, access, deps));
    return next().finally(() => setAccessCheck(undefined));
  });

function requireAccess(
  c: Context<OperatorEnv>,
  access: OperatorAccess,
  deps: OperatorAuthDeps,
): void {
  if (c.get("operator") === LOCAL_OPERATOR) return;
  if (isAuthorized({ credential: credentialOf(c) }, access, deps.userSessions)) return;
  const message = "you lost your token, session or role while this change waited";
  throw new HTTPException(401, {
    res: refuse(c, 401, "unauthorized", message, { hint: LOG_IN_AGAIN }),
  });
}

export const bearerOf = (c: Context): string | undefined =>
  /^Bearer ([A-Za-z0-9_-]{1,256})$/.exec(c.req.header("authorization") ?? "")?.[1];

/** Lets a pending change check later that its author still has access. */
export const credentialOf = <Env extends OperatorEnv>(c: Context<Env>) => ({
  sha256: hashOfSecret(bearerOf(c) ?? ""),
  roles: c.get("roles"),
});

/** Returns the error response, or undefined if the request is authorized. */
async function admit(
  c: Context<OperatorEnv>,
  deps: OperatorAuthDeps,
): Promise<ErrorResponse | undefined> {
  const found = await identify(c, deps);
  if (!found.ok) {
    const wasRestored = (await deps.store.secret(SUSPENDED_ACCESS)) !== undefined;
    const hint = wasRestored ? `${LOG_IN_AGAIN}; ${AFTER_RESTORE}` : LOG_IN_AGAIN;
    return refuse(c, 401, "unauthorized", found.error, { hint });
  }
  const { operator, roles } = found.value;
  const need = needOf(c);
  if (need === undefined && !meets(roles, "admin")) return noSuchRoute(c);
  if (need !== undefined && !meets(roles, need)) {
    const { method, path } = c.req;
    deps.log.warn("request denied: the operator lacks the role", { operator, need, method, path });
    return refuseRoles(c, operator, roles, need);
  }
  setQueryOwner(operator);
  c.set("operator", operator);
  c.set("roles", roles);
  c.set("self", found.value);
  return undefined;
}

/**
 * Authenticates by the local secret, an operator token or a user session. The error states why none
 * applies.
 */
async function identify(
  c: Context,
  { store, userSessions, clock, localSha256 }: OperatorAuthDeps,
): Promise<Result<Self, string>> {
  const secret = bearerOf(c);
  if (secret === undefined) return err("this needs an operator's token: run `meshctl auth login`");
  if (LOCAL_PATHS.test(c.req.path) && areEqualHashes(localSha256(), hashOfSecret(secret)))
    return ok({ operator: LOCAL_OPERATOR, roles: ["admin"] });
  const operator = await operatorOf(store, secret, clock.wallMs());
  if (operator.ok) {
    const { name, createdAtMs, expiresAtMs } = operator.value;
    if (expiresAtMs - clock.wallMs() < warningPeriodMs(expiresAtMs - createdAtMs, WARNED_BEFORE_MS))
      c.header(EXPIRES_FIELD, `${name} ${new Date(expiresAtMs).toISOString()}`);
    return ok({ operator: name, roles: operator.value.roles, expiresAtMs });
  }
  if (operator.error === "expired") return err(OPERATOR_REFUSALS.expired);
  const session = await userSessions.find(secret, false);
  if (!session.ok) return err(SESSION_REFUSALS[session.error]);
  const { name, roles, expiresAtMs, subjects } = session.value;
  return ok({ operator: name, roles, expiresAtMs, subjects });
}

function refuseRoles(c: Context, name: string, roles: readonly Role[], need: Need): ErrorResponse {
  const subject = need === "admin" && c.req.query("force") === "1" ? "--force" : "this";
  const needed = `${subject} needs the role ${need === "write" || need === "tap" ? `${need}:NAMESPACE or admin` : need}`;
  const hint = "use another context (`--context`), or ask an admin for the role";
  return meets(roles, "write") || !meets(roles, "read")
    ? refuse(c, 403, "forbidden", `${needed}, and ${name} has ${roles.join(", ")}`, { hint })
    : refuse(c, 403, "read_only", `the token of operator ${name} is read-only: ${needed}`, {
        hint,
      });
}
