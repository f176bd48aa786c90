// API routes that apply, validate, list, delete and undo resources.

import { type Context, Hono } from "hono";
import { createMiddleware } from "hono/factory";
import * as z from "zod";
import { DOCUMENTS_MAX, INPUT_VALUES_MAX } from "#agent/api/input-limits.ts";
import { APPLY_SET_NAME } from "#agent/api/operator/apply-set.ts";
import { CHANGE_ID } from "#agent/api/operator/audit.ts";
import {
  type ApplyResponse,
  type ListResponse,
  OPERATOR_BODY_BYTES_MAX,
  type ValidateResponse,
} from "#agent/api/operator/operator-api.ts";
import { TRAFFIC_RISKS, type TrafficRisk } from "#agent/api/operator/prediction.ts";
import { isAdmin, type Role, writableNamespaces } from "#agent/api/operator/roles.ts";
import { STAGE_MAX_MS, STAGE_MIN_MS } from "#agent/api/staging/staged-change.ts";
import { withoutProviderHeaders } from "#agent/api/telemetry/provider-headers.ts";
import { escalationCheck } from "#registry/auth/escalation-check.ts";
import { pipelinesIn } from "#registry/auth/pipeline-store.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { hasStatus, statusesOf } from "#registry/diagnose/gateway-api/statuses.ts";
import { queryGateways } from "#registry/diagnose/gateways-view.ts";
import { errorResponseOf } from "#registry/http/change-errors.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import { credentialOf, type OperatorEnv } from "#registry/http/require-operator.ts";
import {
  bounded,
  queryFlag,
  queryNumber,
  queryParams,
  validBody,
} from "#registry/http/validation.ts";
import type { EditCheck } from "#registry/model/edits.ts";
import { suggestPolicies } from "#registry/replay/suggest-policy.ts";
import { applyOrStage, type StagedApplyDeps } from "#registry/staging/staged-apply.ts";
import type { MeshState } from "#registry/store/store.ts";
import { confirmGaps, meshGaps } from "./mesh-gaps.ts";
import type { ApplyRequest, Refusal } from "./plan/change.ts";
import { readChange, revealsSecrets } from "./undo-log.ts";
import { WORK_MAX, WorkLimit } from "./work-limit.ts";

type ResourceRoutesDeps = ServerCore & Pick<StagedApplyDeps, "stages" | "traffic">;

const validateBody = z.strictObject({ documents: z.array(z.unknown()) });
const part = z.string().max(253);
const flag = z.boolean().optional();
const applyBody = validateBody.extend({
  delete: z
    .array(z.strictObject({ apiVersion: part, kind: part, namespace: part, name: part }))
    .max(DOCUMENTS_MAX)
    .optional(),
  ignoresNotFound: flag,
  applySet: z
    .strictObject({ name: z.string().regex(APPLY_SET_NAME), prunes: flag, forcesConflicts: flag })
    .optional(),
});

const isTrafficRisk = (name: string): name is TrafficRisk =>
  TRAFFIC_RISKS.some((risk) => risk === name);
const CONFIRMABLE: readonly string[] = [...TRAFFIC_RISKS, "no-effect"];
const text = z.string().optional();
const changeQuery = z.strictObject({
  dryRun: queryFlag.describe("1 stores nothing. A reader may dry-run an apply."),
  predict: queryFlag.describe("0 waits for no agent, and predicts nothing."),
  planId: text.describe("From the dry run. The change fails if its plan differs now."),
  force: queryFlag.describe("As `--force`. It needs the role admin."),
  now: queryFlag.describe("As `--now`: no stages, and no confirmation."),
  stageMs: queryNumber.min(STAGE_MIN_MS).max(STAGE_MAX_MS).optional(),
  confirm: z
    .string()
    .refine(
      (text) => text.split(",").every((name) => CONFIRMABLE.includes(name)),
      `must list ${CONFIRMABLE.join(", ")}`,
    )
    .optional()
    .describe(`The accepted risks, separated by commas: ${CONFIRMABLE.join(", ")}.`),
});
export type ChangeQuery = z.output<typeof changeQuery>;
const listQuery = z.object({ kind: text, namespace: text, name: text, status: queryFlag });
const suggestionQuery = z.object({ namespace: text.default(""), workload: text.default("") });

/**
 * The edit check for these roles. A writer's change must stay within its role. An admin's change
 * must leave writers' resources within theirs.
 */
async function checkFor(
  roles: readonly Role[],
  { store, userSessions, cipher }: ResourceRoutesDeps,
): Promise<EditCheck | undefined> {
  if (!isAdmin(roles)) return writerCheck(roles);
  const bindings = (await userSessions.provider())?.bindings ?? [];
  const all = [
    ...(await store.operators()).map((one) => one.roles),
    ...bindings.map((one) => one.roles),
    ...pipelinesIn(cipher, (await store.access()).secrets).map((one) => one.roles),
  ];
  const written = new Set(all.flatMap(writableNamespaces));
  return written.size === 0 ? undefined : escalationCheck(written);
}

function refuseChange(c: Context<WorkEnv>, refusal: Refusal) {
  const { code, problems } = refusal;
  if (code === "forbidden" && isAdmin(c.get("roles")))
    return refuse(c, 409, "exceeds_writers_role", EXCEEDS, { problems, hint: EDIT_OR_FORCE });
  const hint = code === "agents_cannot_run" ? { hint: UPGRADE_OR_FORCE } : {};
  return refuse(c, ...errorResponseOf(refusal), { problems, ...hint });
}

/** `--force` overrides PolicyTests too, so a refusal that suggests it lists those that would fail. */
async function withFailingTests(refusal: Refusal, request: ApplyRequest, { mesh }: ServerCore) {
  const isForcible = refusal.code === "forbidden" || refusal.code === "agents_cannot_run";
  if (!isForcible || !request.isByAdmin || request.isForced) return refusal;
  const forced = await mesh.apply({
    ...request,
    isDryRun: true,
    isForced: true,
    predictsFor: undefined,
  });
  const warnings = forced.ok ? forced.value.warnings : [];
  const tests = warnings.filter(({ document }) => document?.startsWith("PolicyTest "));
  return { ...refusal, problems: [...refusal.problems, ...tests] };
}

/** Work units and characters of a request's body that cost one token of VALIDATIONS. */
const WORK_PER_TOKEN = 100;
const CHARS_PER_TOKEN = 1_000;

type WorkEnv = OperatorEnv & { Variables: { workLimit: WorkLimit | undefined } };

/**
 * For requests that validate resources. A reader or writer pays for the most work in advance, so
 * that parallel requests count too. The unused part is refunded. A body needs bounded() first.
 */
const limitWork = ({ limits }: ResourceRoutesDeps, { hasBody = false } = {}) =>
  createMiddleware<WorkEnv>(async (c, next) => {
    if (isAdmin(c.get("roles"))) return next();
    const operator = c.get("operator");
    const chars = hasBody ? (await c.req.text()).length : 0;
    const cost = WORK_MAX / WORK_PER_TOKEN + chars / CHARS_PER_TOKEN;
    const waitMs = limits.validations.take(operator, cost);
    if (waitMs > 0) return tooSoon(c, waitMs, "too many expensive requests by this operator");
    const workLimit = new WorkLimit();
    c.set("workLimit", workLimit);
    await next();
    if (c.error === undefined)
      limits.validations.refund(operator, (WORK_MAX - workLimit.spent) / WORK_PER_TOKEN);
  });

type ChangeContext = Context<WorkEnv, string, { out: { query: ChangeQuery } }>;

async function applyAs(
  c: ChangeContext,
  deps: ResourceRoutesDeps,
  change: Pick<ApplyRequest, keyof z.infer<typeof applyBody> | "undoes">,
) {
  const query = c.req.valid("query");
  const isDryRun = query.dryRun === "1";
  const { operator: user, roles } = c.var;
  const isForced = isAdmin(roles) && query.force === "1";
  // A reader's dry run is only a diff, so a role warning for each resource would be noise.
  const isUnchecked = !isAdmin(roles) && isDryRun && writableNamespaces(roles).length === 0;
  const check = isUnchecked ? undefined : await checkFor(roles, deps);
  const isByWriter = check !== undefined && !isAdmin(roles);
  const staging = {
    isUrgent: query.now === "1",
    stageMs: query.stageMs,
    confirmed: query.confirm?.split(",").filter(isTrafficRisk) ?? [],
    credential: credentialOf(c),
  };
  const request: ApplyRequest = {
    ...change,
    workLimit: c.get("workLimit"),
    user,
    isDryRun,
    isForced,
    check,
    isByWriter,
    planId: query.planId,
    writableNamespaces: isByWriter ? writableNamespaces(roles) : undefined,
    isByAdmin: isAdmin(roles),
    predictsFor: query.predict === "0" ? undefined : roles,
    ignoresProviderHeaders: !isAdmin(roles),
  };
  const applied = await applyOrStage(request, staging, deps);
  if (!applied.ok) return refuseChange(c, await withFailingTests(applied.error, request, deps));
  if (!isDryRun && query.confirm?.includes("no-effect")) {
    // It also confirms the earlier gaps of the author's applied resources.
    const { results, ineffective = [] } = applied.value;
    const own = results
      .map(({ ref }) => ref.split("/"))
      .filter(([, , namespace = ""]) => request.writableNamespaces?.includes(namespace) ?? true);
    const titles = new Set(own.map(([, kind, namespace, name]) => `${kind} ${namespace}/${name}`));
    const earlier = (await meshGaps(deps.mesh)).gaps.filter(({ place }) => titles.has(place));
    await confirmGaps([...ineffective, ...earlier], { user, atMs: deps.clock.wallMs() }, deps);
  }
  if (isByWriter && !isDryRun)
    deps.limits.wrote(
      user,
      applied.value.results.filter((one) => one.change !== "unchanged").length,
    );
  return reply<ApplyResponse>(c, applied.value);
}

async function undo(c: ChangeContext, deps: ResourceRoutesDeps) {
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
  return applyAs(c, deps, { documents, undoes });
}

async function suggest(
  c: Context<WorkEnv>,
  filter: z.output<typeof suggestionQuery>,
  deps: ResourceRoutesDeps,
) {
  const current = await deps.mesh.current();
  if (!current.ok) return refuseChange(c, { code: "invalid_resource", problems: current.error });
  const query = { ...filter, workLimit: c.get("workLimit"), roles: c.get("roles") };
  const suggestion = await suggestPolicies(current.value, query, deps);
  if (suggestion !== undefined) return reply(c, suggestion);
  return refuse(
    c,
    404,
    "not_found",
    "no Workload has this name or backs such a service: see `meshctl get workloads`",
  );
}

export function resourceRoutes(deps: ResourceRoutesDeps) {
  const { store, mesh } = deps;
  const limit = bounded(OPERATOR_BODY_BYTES_MAX);
  const work = limitWork(deps);
  const bodyWork = limitWork(deps, { hasBody: true });
  const options = queryParams(changeQuery);
  return new Hono<WorkEnv>()
    .post("/v1/apply", limit, bodyWork, validBody(applyBody, INPUT_VALUES_MAX), options, (c) =>
      applyAs(c, deps, c.req.valid("json")),
    )
    .post("/v1/changes/:id/undo", work, options, (c) => undo(c, deps))
    .get("/v1/policy/suggestion", work, queryParams(suggestionQuery), (c) =>
      suggest(c, c.req.valid("query"), deps),
    )
    .post("/v1/validate", limit, bodyWork, validBody(validateBody, INPUT_VALUES_MAX), async (c) => {
      const problems = await mesh.validate(c.req.valid("json").documents, {
        ignoresProviderHeaders: !isAdmin(c.get("roles")),
        isByAdmin: isAdmin(c.get("roles")),
        workLimit: c.get("workLimit"),
      });
      return reply<ValidateResponse>(c, { problems });
    })
    .get("/v1/resources", queryParams(listQuery), async (c) => {
      const { kind, namespace, name, status } = c.req.valid("query");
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
      const more = status === "1" ? await statusesFor(chosen, state, deps) : {};
      return reply<ListResponse>(c, { version, resources: visible, ...more });
    })
    .delete("/v1/resources/:apiVersion/:kind/:namespace/:name", work, options, (c) =>
      applyAs(c, deps, { documents: [], delete: [c.req.param()] }),
    );
}

async function statusesFor(
  documents: ListResponse["resources"],
  state: MeshState,
  deps: ResourceRoutesDeps,
): Promise<Pick<ListResponse, "statuses">> {
  const facts = deps.hub.latest?.facts;
  if (facts === undefined || !documents.some(hasStatus)) return {};
  const [{ hosts }, { gateways }] = await Promise.all([
    deps.meshSessions.statuses(state),
    queryGateways(deps, facts),
  ]);
  return { statuses: statusesOf(documents, facts, state, hosts, gateways) };
}

const NOT_KEPT =
  "it changed no resource, or is too large or too old: see `meshctl auth audit --changes`";
const REVEALS =
  "nothing was undone: it would restore values that the audit hides, such as headers. A writer may do that only for its own changes of the last hour";
const EXCEEDS = "nothing was changed: resources that writers control depend on it";
const EDIT_OR_FORCE = "change or delete those resources first, or skip this check with --force";
const UPGRADE_OR_FORCE =
  "upgrade those programs. Unless an error demands that, you can store it with `meshctl apply --force`: the agents then deny the traffic that they cannot check";
