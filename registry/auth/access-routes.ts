// API routes that create, list, extend and revoke operators, and set their roles.

import { Hono } from "hono";
import * as z from "zod";
import {
  type ExtendResponse,
  isOperatorName,
  type OperatorResponse,
  type OperatorsResponse,
  type OperatorView,
  type RevokeResponse,
  type RolesResponse,
} from "#agent/api/operator/operator-api.ts";
import {
  isAdmin,
  isRole,
  normalizeRoles,
  ROLES_MAX,
  roleProblem,
} from "#agent/api/operator/roles.ts";
import { hashOfSecret, makeSecret } from "#registry/ca/secrets.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import type { OperatorRecord } from "#registry/store/store.ts";
import {
  createOperator,
  extendOperator,
  groupTokensOf,
  OPERATOR_TTL_DEFAULT_MS,
  OPERATOR_TTL_MAX_MS,
  OPERATOR_TTL_MIN_MS,
  OPERATORS_MAX,
  revokedGroupTokens,
  revokeOperator,
  setRoles,
} from "./operator-access.ts";
import { isExpired } from "./operator-token.ts";

const ttlSeconds = z
  .int()
  .min(OPERATOR_TTL_MIN_MS / 1000)
  .max(OPERATOR_TTL_MAX_MS / 1000)
  .default(OPERATOR_TTL_DEFAULT_MS / 1000);
export const rolesField = (countMin: number) =>
  z
    .array(z.string().refine(isRole, { error: ({ input }) => roleProblem(String(input)) }))
    .min(countMin)
    .max(ROLES_MAX)
    .transform((roles) => normalizeRoles(roles.filter(isRole)));
const rolesBody = z.strictObject({ roles: rolesField(1) });
const operatorBody = z.strictObject({
  name: z.string().refine(isOperatorName, "must be 1 to 64 letters, digits, `.`, `_`, `@` or `-`"),
  ttlSeconds,
  roles: rolesField(1)
    .optional()
    .describe("Required, unless this replaces an operator's token and keeps the roles."),
  replaces: z
    .boolean()
    .default(false)
    .describe("Replaces the token of the existing operator with this name."),
});
const extendBody = z.strictObject({ ttlSeconds });

export function accessRoutes({ store, mesh, clock, events }: ServerCore) {
  const byOf = (user: string) => ({ user, atMs: clock.wallMs() });
  return new Hono<OperatorEnv>()
    .get("/v1/operators", async (c) => {
      const operators = (await store.operators()).map(viewOf);
      return reply<OperatorsResponse>(c, { operators });
    })
    .post("/v1/operators", jsonBody(operatorBody), async (c) => {
      const { ttlSeconds: seconds, ...wanted } = c.req.valid("json");
      const token = makeSecret();
      const secretSha256 = hashOfSecret(token);
      const by = byOf(c.get("operator"));
      const operator = {
        ...wanted,
        ttlMs: seconds * 1000,
        secretSha256,
      };
      const { tokens } = await store.access();
      const created = await mesh.changeAccess(createOperator(operator, by));
      if (created.ok) {
        events.emit("accessEnded");
        const expiresAtMs = by.atMs + operator.ttlMs;
        const surviving = groupTokensOf(wanted.name, (await store.access()).tokens, by.atMs);
        return reply<OperatorResponse>(c, {
          ...revokedGroupTokens(tokens, created.value),
          ...(surviving.length === 0 ? {} : { remainingGroupTokens: surviving }),
          token,
          expiresAtMs,
          roles: created.value.putOperators?.[0]?.roles ?? [],
        });
      }
      if (created.error === "roles_required")
        return refuse(c, 400, created.error, `the new operator ${wanted.name} needs a role`, {
          hint: "add --role with port-forward, read, write:NAMESPACE, tap:NAMESPACE or admin",
        });
      if (created.error === "too_many_operators")
        return refuse(c, 409, created.error, `there are ${OPERATORS_MAX} operators already`, {
          hint: "revoke some: `meshctl auth operator list`",
        });
      return refuse(c, 409, created.error, `operator ${wanted.name} already exists`, {
        hint: "choose another name, or give this one a new token with --replace",
      });
    })
    .post("/v1/operators/:name/extend", jsonBody(extendBody), async (c) => {
      const name = c.req.param("name");
      const ttlMs = c.req.valid("json").ttlSeconds * 1000;
      const extended = await mesh.changeAccess(
        extendOperator(name, ttlMs, byOf(c.get("operator"))),
      );
      if (!extended.ok) return refuse(c, 404, extended.error, ...noOperator(name));
      const expiresAtMs = extended.value.putOperators?.[0]?.expiresAtMs ?? 0;
      return reply<ExtendResponse>(c, { expiresAtMs });
    })
    .put("/v1/operators/:name/roles", jsonBody(rolesBody), async (c) => {
      const name = c.req.param("name");
      const { roles } = c.req.valid("json");
      const { tokens } = await store.access();
      const changed = await mesh.changeAccess(setRoles(name, roles, byOf(c.get("operator"))));
      if (!changed.ok) return refuse(c, 404, changed.error, ...noOperator(name));
      return reply<RolesResponse>(c, {
        roles,
        ...revokedGroupTokens(tokens, changed.value),
      });
    })
    .delete("/v1/operators/:name", async (c) => {
      const name = c.req.param("name");
      const { operators: before, tokens } = await store.access();
      const by = byOf(c.get("operator"));
      const revoked = await mesh.changeAccess(revokeOperator(name, by));
      if (!revoked.ok) return refuse(c, 404, revoked.error, ...noOperator(name));
      events.emit("accessEnded");
      const gone = new Set(revoked.value.removeTokens);
      const left = before.filter((one) => one.name !== name && !isExpired(one, by.atMs));
      return reply<RevokeResponse>(c, {
        ...revokedGroupTokens(tokens, revoked.value),
        uninvited: tokens.flatMap((one) =>
          gone.has(one.secretSha256) && !one.rule ? one.host : [],
        ),
        made: left.filter(({ createdBy }) => createdBy === name).map((one) => one.name),
        left: left.filter(({ roles }) => isAdmin(roles)).length,
      });
    });
}

const noOperator = (name: string): [message: string, more: { readonly hint: string }] => [
  `there is no operator ${JSON.stringify(name)}`,
  { hint: "`meshctl auth operator list` shows them" },
];

const viewOf = ({
  name,
  roles,
  createdAtMs,
  createdBy,
  expiresAtMs,
}: OperatorRecord): OperatorView => ({
  name,
  roles,
  createdAtMs,
  ...(createdBy === undefined ? {} : { createdBy }),
  expiresAtMs,
});
