// API routes that apply, validate, list, delete and undo resources.

import { type Context, Hono } from "hono";
import * as z from "zod";
import { APPLY_SET_NAME } from "#agent/api/operator/apply-set.ts";
import { CHANGE_ID } from "#agent/api/operator/audit.ts";
import {
  type ApplyResponse,
  type ListResponse,
  OPERATOR_BODY_BYTES_MAX,
  type ValidateResponse,
} from "#agent/api/operator/operator-api.ts";
import { isAdmin, type Role, writableNamespaces } from "#agent/api/operator/roles.ts";
import { withoutProviderHeaders } from "#agent/api/telemetry/provider-headers.ts";
import { escalationCheck } from "#registry/auth/escalation-check.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { hasStatus, statusesOf } from "#registry/diagnose/gateway-api/statuses.ts";
import { errorResponseOf } from "#registry/http/change-errors.ts";
import { bounded, refuse, tooSoon } from "#registry/http/errors.ts";
import { type OperatorEnv, readOperatorsBody } from "#registry/http/require-operator.ts";
import type { EditCheck } from "#registry/model/edits.ts";
import { suggestPolicies } from "#registry/replay/suggest-policy.ts";
import { stagingOf } from "#registry/staging/routes.ts";
import { applyOrStage, type StagedApplyDeps } from "#registry/staging/staged-apply.ts";
import type { MeshState } from "#registry/store/store.ts";
import { DOCUMENTS_PER_APPLY_MAX } from "./check-documents.ts";
import type { ApplyRequest, Refusal } from "./plan/change.ts";
import { readChange, revealsSecrets } from "./undo-log.ts";
import { WORK_MAX, WorkLimit } from "./work-limit.ts";

type ResourceRoutesDeps = ServerCore & Pick<StagedApplyDeps, "stages">;

const validateBody = z.strictObject({ documents: z.array(z.unknown()) });
const [part, flag] = [z.string().max(253), z.boolean().optional()];
const applyBody = validateBody.extend({
  delete: z
    .array(z.strictObject({ apiVersion: part, kind: part, namespace: part, name: part }))
    .max(DOCUMENTS_PER_APPLY_MAX)
    .optional(),
  ignoresNotFound: flag,
  applySet: z
    .strictObject({ name: z.string().regex(APPLY_SET_NAME), prunes: flag, forcesConflicts: flag })
    .optional(),
});

/**
 * The edit check for these roles. A writer's change must stay within its role. An admin's change
 * must leave writers' resources within theirs.
 */
async function checkFor(
  roles: readonly Role[],
  { store, userSessions }: ResourceRoutesDeps,
): Promise<EditCheck | undefined> {
  if (!isAdmin(roles)) return writerCheck(roles);
  const bindings = (await userSessions.provider())?.bindings ?? [];
  const all = [
    ...(await store.operators()).map((one) => one.roles),
    ...bindings.map((one) => one.roles),
  ];
  const written = new Set(all.flatMap(writableNamespaces));
  return written.size === 0 ? undefined : escalationCheck(written);
}

function refuseChange(c: Context<OperatorEnv>, refusal: Refusal): Response {
  const { code, problems } = refusal;
  if (code === "forbidden" && isAdmin(c.get("roles")))
    return refuse(c, 409, "exceeds_writers_role", EXCEEDS, { problems, hint: EDIT_OR_FORCE });
  const hint = code === "agents_cannot_run" ? { hint: UPGRADE_OR_FORCE } : {};
  return refuse(c, ...errorResponseOf(refusal), { problems, ...hint });
}

/** Work units and characters of a request's body that cost one token of VALIDATIONS. */
const WORK_PER_TOKEN = 100;
const CHARS_PER_TOKEN = 1_000;

/**
 * Runs a request that validates resources. A reader or writer pays for the most work in advance, so
 * that parallel requests count too. The unused part is refunded.
 */
async function withWorkLimit(
  c: Context<OperatorEnv>,
  { limits }: ResourceRoutesDeps,
  run: (workLimit: WorkLimit | undefined) => Promise<Response>,
): Promise<Response> {
  if (isAdmin(c.get("roles"))) return run(undefined);
  const operator = c.get("operator");
  const cost = WORK_MAX / WORK_PER_TOKEN + (await c.req.text()).length / CHARS_PER_TOKEN;
  const waitMs = limits.validations.take(operator, cost);
  if (waitMs > 0) return tooSoon(c, waitMs, "too many expensive requests by this operator");
  const workLimit = new WorkLimit();
  const response = await run(workLimit);
  limits.validations.refund(operator, (WORK_MAX - workLimit.spent) / WORK_PER_TOKEN);
  return response;
}

async function applyAs(
  c: Context<OperatorEnv>,
  deps: ResourceRoutesDeps,
  change: Pick<ApplyRequest, keyof z.infer<typeof applyBody> | "undoes" | "workLimit">,
): Promise<Response> {
  const isDryRun = c.req.query("dryRun") === "1";
  const [user, roles] = [c.get("operator"), c.get("roles")];
  const isForced = isAdmin(roles) && c.req.query("force") === "1";
  // A reader's dry run is only a diff, so a role warning for each resource would be noise.
  const isUnchecked = !isAdmin(roles) && isDryRun && writableNamespaces(roles).length === 0;
  const check = isUnchecked ? undefined : await checkFor(roles, deps);
  const isByWriter = check !== undefined && !isAdmin(roles);
  const staging = stagingOf(c);
  if (!staging.ok) return staging.error;
  const request: ApplyRequest = {
    ...change,
    user,
    isDryRun,
    isForced,
    check,
    isByWriter,
    planId: c.req.query("planId"),
    prunedNamespaces: isByWriter ? writableNamespaces(roles) : undefined,
    isByAdmin: isAdmin(roles),
    predictsFor: isDryRun && c.req.query("predict") === "0" ? undefined : roles,
    ignoresProviderHeaders: !isAdmin(roles),
  };
  const applied = await applyOrStage(request, staging.value, deps);
  if (!applied.ok) return refuseChange(c, applied.error);
  if (isByWriter && !isDryRun)
    deps.limits.wrote(
      user,
      applied.value.results.filter((one) => one.change !== "unchanged").length,
    );
  return c.json(applied.value satisfies ApplyResponse);
}

async function undo(c: Context<OperatorEnv>, deps: ResourceRoutesDeps): Promise<Response> {
  const [id, version, check] = CHANGE_ID.exec(c.req.param("id") ?? "") ?? [];
  const undoes = version === undefined ? undefined : await readChange(Number(version), deps);
  if (undoes === undefined || (check !== undefined && undoes.id !== id))
    return refuse(c, 404, "not_found", "the audit of this mesh has no such change", {
      hint: "check the mesh with `meshctl auth whoami`, and the version with `meshctl auth audit`",
    });
  if (undoes.edits.length === 0)
    return refuse(c, 409, "not_undoable", `version ${version} cannot be undone`, {
      hint: NOT_KEPT,
    });
  if (!isAdmin(c.get("roles")) && revealsSecrets(undoes, c.get("operator"), deps.clock.wallMs()))
    return refuse(c, 403, "forbidden", REVEALS, { hint: "apply your own files, or ask an admin" });
  const documents = undoes.edits.flatMap(({ before }) => before ?? []);
  return withWorkLimit(c, deps, (workLimit) => applyAs(c, deps, { documents, undoes, workLimit }));
}

async function suggest(
  c: Context<OperatorEnv>,
  deps: ResourceRoutesDeps,
  workLimit: WorkLimit | undefined,
): Promise<Response> {
  const { namespace = "", workload = "" } = c.req.query();
  const current = await deps.mesh.current();
  if (!current.ok) return refuseChange(c, { code: "invalid_resource", problems: current.error });
  const query = { namespace, workload, workLimit, roles: c.get("roles") };
  const suggestion = await suggestPolicies(current.value, query, deps);
  if (suggestion !== undefined) return c.json(suggestion);
  return refuse(c, 404, "not_found", "no Workload matches: see `meshctl get workloads`");
}

export function resourceRoutes(deps: ResourceRoutesDeps) {
  const { store, mesh } = deps;
  return new Hono<OperatorEnv>()
    .post("/v1/apply", bounded(OPERATOR_BODY_BYTES_MAX), (c) =>
      withWorkLimit(c, deps, async (workLimit) => {
        const body = await readOperatorsBody(c, applyBody);
        return body.ok ? applyAs(c, deps, { ...body.value, workLimit }) : body.error;
      }),
    )
    .post("/v1/changes/:id/undo", (c) => undo(c, deps))
    .get("/v1/policy/suggestion", (c) => withWorkLimit(c, deps, (limit) => suggest(c, deps, limit)))
    .post("/v1/validate", bounded(OPERATOR_BODY_BYTES_MAX), (c) =>
      withWorkLimit(c, deps, async (workLimit) => {
        const body = await readOperatorsBody(c, validateBody);
        if (!body.ok) return body.error;
        const ignoresProviderHeaders = !isAdmin(c.get("roles"));
        const problems = await mesh.validate(body.value.documents, {
          ignoresProviderHeaders,
          isByAdmin: isAdmin(c.get("roles")),
          workLimit,
        });
        return c.json({ problems } satisfies ValidateResponse);
      }),
    )
    .get("/v1/resources", async (c) => {
      const { kind, namespace, name } = c.req.query();
      const state = await store.state();
      const { version, resources } = state;
      const chosen = resources
        .map(({ document }) => document)
        .filter(
          (document) =>
            (kind === undefined || document.kind === kind) &&
            (namespace === undefined || document.metadata.namespace === namespace) &&
            (name === undefined || document.metadata.name === name),
        );
      const visible = isAdmin(c.get("roles")) ? chosen : chosen.map(withoutProviderHeaders);
      const more = c.req.query("status") === "1" ? await statusesFor(chosen, state, deps) : {};
      return c.json({ version, resources: visible, ...more } satisfies ListResponse);
    })
    .delete(
      "/v1/resources/:apiVersion/:kind/:namespace/:name",
      bounded(OPERATOR_BODY_BYTES_MAX),
      (c) =>
        withWorkLimit(c, deps, (workLimit) =>
          applyAs(c, deps, { documents: [], delete: [c.req.param()], workLimit }),
        ),
    );
}

async function statusesFor(
  documents: ListResponse["resources"],
  state: MeshState,
  { hub, meshSessions }: ResourceRoutesDeps,
): Promise<Pick<ListResponse, "statuses">> {
  if (!documents.some(hasStatus)) return {};
  const { hosts } = await meshSessions.statuses(state);
  return hub.latest ? { statuses: statusesOf(documents, hub.latest.facts, state, hosts) } : {};
}

const NOT_KEPT =
  "it changed no resource, or is too large or too old: see `meshctl auth audit --changes`";
const REVEALS =
  "nothing was undone: it would restore values that the audit hides, such as headers. A writer may do that only for its own changes of the last hour";
const EXCEEDS = "nothing was changed: resources that writers control depend on it";
const EDIT_OR_FORCE = "change or delete those resources first, or skip this check with --force";
const UPGRADE_OR_FORCE =
  "upgrade those agents, or store it with `meshctl apply --force`: they then deny the traffic that they cannot check";
