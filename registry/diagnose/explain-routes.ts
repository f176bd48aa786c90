// API routes that explain why a request was denied, or would be.

import { type Context, Hono } from "hono";
import * as z from "zod";
import type { DecisionResponse, ExplainResponse } from "#agent/api/messages/decision.ts";
import { sanitized } from "#agent/api/messages/failed-call.ts";
import { mayTap, tapperOf } from "#agent/api/operator/roles.ts";
import { GROUP_PREFIX, USER_PREFIX } from "#agent/api/security/user-principals.ts";
import type { ExplainError, ExplainQuery } from "#agent/api/session/explain.ts";
import { err, type Result } from "#agent/base/result.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { auditReading } from "#registry/http/call-audit.ts";
import { type ErrorResponse, noVersion, refuse, tooSoon } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { namespaceOf } from "./denial-view.ts";
import { meshDirectory } from "./explain-mesh.ts";
import { findDecision } from "./find-decision.ts";

const name = z.string().min(1).max(1_024);
const querySchema = z.strictObject({
  from: name,
  to: name,
  port: z.int().min(1).max(65_535).optional(),
  method: z.string().max(128).optional(),
  path: z.string().max(8_192).optional(),
  host: z.string().max(1_024).optional(),
  headers: z
    .array(z.tuple([z.string().max(256), z.string().max(8_192)]))
    .max(100)
    .optional(),
  address: z.string().max(64).optional(),
  serverName: z.string().max(255).optional(),
  isTcp: z.boolean().optional(),
});

const STATUS = {
  unknown_name: 404,
  ambiguous_name: 409,
  no_such_port: 404,
  not_here: 404,
  invalid_question: 400,
} as const satisfies Record<ExplainError["code"], number>;

export function explainRoutes(deps: ServerCore) {
  return new Hono<OperatorEnv>()
    .get("/v1/decisions/:id", (c) => showDecision(c, deps, c.req.param("id")))
    .post("/v1/explain", jsonBody(querySchema), async (c) => {
      const result = evaluate(c, deps, c.req.valid("json"));
      return result.ok ? reply(c, result.value) : result.error;
    });
}

const WITHOUT_ROLE =
  "ask an admin for the role. `meshctl explain --from CALLER --to CALLED` tests a call without it";

/**
 * A decision describes one request, and its ids are sequential, so a reader could enumerate them.
 * So it requires the tap role and an audit record.
 */
async function showDecision(c: Context<OperatorEnv>, deps: ServerCore, id: string) {
  const waitMs = deps.limits.poll(c.get("operator"));
  if (waitMs > 0) return tooSoon(c, waitMs, "too many queries to agents by this operator");
  const found = await findDecision({ ...deps, mesh: deps.mesh.settings }, id);
  if (!found.ok) {
    const { code, message, hint } = found.error;
    return refuse(c, code === "invalid_id" ? 400 : 404, code, message, { hint });
  }
  const namespace = namespaceOf(found.value.record);
  if (!mayTap(c.get("roles"), namespace)) {
    const message = `this call needs the role ${sanitized(tapperOf(namespace))} or admin`;
    return refuse(c, 403, "forbidden", message, { hint: WITHOUT_ROLE });
  }
  const refusal = await auditReading(c, c.get("operator"), deps);
  return refusal ?? reply<DecisionResponse>(c, found.value);
}

/**
 * Validates and evaluates `body` as POST /v1/explain does. The message for a malformed field starts
 * with the field's name.
 */
export function explainBody(c: Context, deps: ServerCore, body: unknown): ExplainOutcome {
  const query = querySchema.safeParse(body);
  if (query.success) return evaluate(c, deps, query.data);
  const [issue] = query.error.issues;
  return err(refuse(c, 400, "invalid_question", `${String(issue?.path[0])}: ${issue?.message}`));
}

type ExplainOutcome = Result<ExplainResponse, ErrorResponse>;

function evaluate(c: Context, deps: ServerCore, query: ExplainQuery): ExplainOutcome {
  const { hub, mesh, userSessions, clock } = deps;
  const { latest } = hub;
  if (latest === undefined) return err(noVersion(c));
  const groupsOf = (identity: string) =>
    userSessions
      .sessionsIn(mesh.published?.state.secrets ?? [])
      .findLast(({ name }) => USER_PREFIX + name === identity)
      ?.subjects.filter((subject) => subject.startsWith(GROUP_PREFIX));
  const directory = meshDirectory(latest, mesh.settings);
  const result = explainQuery({ ...directory, groupsOf, wallMs: () => clock.wallMs() }, query);
  if (result.ok) return result;
  const { code, message, hint } = result.error;
  return err(refuse(c, STATUS[code], code, message, { hint }));
}
