// Assembles the operator API, and implements its resource and status routes. Every route here
// requires an operator's token.

import { type Context, Hono } from "hono";
import * as z from "zod";
import { APPLY_SET_NAME } from "#agent/api/operator/apply-set.ts";
import { CHANGE_ID } from "#agent/api/operator/audit.ts";
import {
  type ApplyResponse,
  type ListResponse,
  type LoginResponse,
  type MeshStatus,
  OPERATOR_BODY_BYTES_MAX,
  type RemoveHostResponse,
  type SourceStatus,
  type ValidateResponse,
} from "#agent/api/operator/operator-api.ts";
import { RESTORE_FIELD, SERVERS_FIELD } from "#agent/api/operator/restore.ts";
import { isAdmin, type Role, writableNamespaces } from "#agent/api/operator/roles.ts";
import { type MembersResponse, SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { withoutProviderHeaders } from "#agent/api/telemetry/provider-headers.ts";
import { escalationCheck } from "#registry/auth/escalation-check.ts";
import { isUsable } from "#registry/auth/operator-access.ts";
import { writerCheck } from "#registry/auth/writer-rules.ts";
import { caWarningsOf } from "#registry/ca/ca-expiry.ts";
import { DOCUMENTS_PER_APPLY_MAX } from "#registry/changes/check-documents.ts";
import type { ApplyRequest, Refusal } from "#registry/changes/plan/change.ts";
import { readChange, revealsSecrets } from "#registry/changes/undo-log.ts";
import { WORK_MAX, WorkLimit } from "#registry/changes/work-limit.ts";
import { applyOrStage, type StagedApplyDeps } from "#registry/controllers/staging/staged-apply.ts";
import { hasStatus, statusesOf } from "#registry/diagnose/gateway-api/statuses.ts";
import { bounded, refuse, tooSoon } from "#registry/http/errors.ts";
import { type QuotaRoutesDeps, quotaRoutes } from "#registry/http/quota/routes.ts";
import {
  type OperatorAuthDeps,
  type OperatorEnv,
  onlyOperators,
  readOperatorsBody,
} from "#registry/http/require-operator.ts";
import { type RevocationRoutesDeps, revocationRoutes } from "#registry/http/revocation/routes.ts";
import { type RotationRoutesDeps, rotationRoutes } from "#registry/http/rotation/routes.ts";
import { type ServerRoutesDeps, serverRoutes } from "#registry/http/servers/routes.ts";
import { type SpiffeRoutesDeps, spiffeOperatorRoutes } from "#registry/http/spiffe/routes.ts";
import { stageRoutes, stagingOf } from "#registry/http/staging/routes.ts";
import type { EditCheck } from "#registry/model/edits.ts";
import { type TaskReport, withHostProblems } from "#registry/model/task-report.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
import type { HostStatusDeps } from "#registry/push/host-statuses.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import { suggestPolicies } from "#registry/replay/suggest-policy.ts";
import type { MeshState, StoreUnavailable } from "#registry/store/store.ts";
import { type AccessRoutesDeps, accessRoutes } from "./access.ts";
import { type AdoptionDeps, adoptionRoutes } from "./adoption.ts";
import { type AuditRoutesDeps, auditRoutes } from "./audit.ts";
import { type CredentialRoutesDeps, credentialRoutes } from "./credentials.ts";
import { explainRoutes } from "./explain.ts";
import { grantRoutes } from "./grants.ts";
import { type GraphDeps, graphRoutes } from "./graph.ts";
import { groupWarnings } from "./group-warnings.ts";
import { type HostRoutesDeps, hostRoutes } from "./hosts.ts";
import { type OidcRoutesDeps, oidcRoutes } from "./oidc.ts";
import { type RolloutRoutesDeps, rolloutRoutes } from "./rollouts.ts";
import { type TapRoutesDeps, tapRoutes } from "./taps.ts";
import { tokenRoutes } from "./tokens.ts";
import { type UpgradeRoutesDeps, upgradeRoutes } from "./upgrades.ts";

export interface OperatorRoutesDeps
  extends GraphDeps,
    AccessRoutesDeps,
    AdoptionDeps,
    Pick<StagedApplyDeps, "pending" | "stages">,
    AuditRoutesDeps,
    OperatorAuthDeps,
    HostRoutesDeps,
    RevocationRoutesDeps,
    OidcRoutesDeps,
    CredentialRoutesDeps,
    SpiffeRoutesDeps,
    TapRoutesDeps,
    QuotaRoutesDeps,
    RolloutRoutesDeps,
    RotationRoutesDeps,
    UpgradeRoutesDeps,
    ServerRoutesDeps,
    HostStatusDeps {
  readonly meshSessions: MeshSessions;
  sources(state: MeshState): readonly SourceStatus[];
  /** Why this server cannot store changes. Undefined: it is ready. */
  storeFailure(): StoreUnavailable | undefined;
  readonly others: OtherServers;
}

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

export function operatorRoutes(deps: OperatorRoutesDeps) {
  return new Hono<OperatorEnv>()
    .use("/v1/*", onlyOperators(deps))
    .use("/v1/*", (c, next) => {
      c.header(SERVERS_FIELD, deps.servers().join(" "));
      if (deps.hub.isRestorePending) c.header(RESTORE_FIELD, "pending");
      return next();
    })
    .route("/", resourceRoutes(deps))
    .route("/", meshRoutes(deps))
    .route("/", accessRoutes(deps))
    .route("/", oidcRoutes(deps))
    .route("/", auditRoutes(deps))
    .route("/", tokenRoutes(deps))
    .route("/", grantRoutes(deps))
    .route("/", revocationRoutes(deps))
    .route("/", hostRoutes(deps))
    .route("/", adoptionRoutes(deps))
    .route("/", stageRoutes(deps))
    .route("/", credentialRoutes(deps))
    .route("/", graphRoutes(deps))
    .route("/", explainRoutes(deps))
    .route("/", upgradeRoutes(deps))
    .route("/", serverRoutes(deps))
    .route("/", spiffeOperatorRoutes(deps))
    .route("/", tapRoutes(deps))
    .route("/", quotaRoutes(deps))
    .route("/", rotationRoutes(deps))
    .route("/", rolloutRoutes(deps));
}

/**
 * The edit check for these roles. A writer's change must stay within its role. An admin's change
 * must leave writers' resources within theirs.
 */
async function checkFor(
  roles: readonly Role[],
  { store, userSessions }: OperatorRoutesDeps,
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
  { limits }: OperatorRoutesDeps,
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
  deps: OperatorRoutesDeps,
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

async function undo(c: Context<OperatorEnv>, deps: OperatorRoutesDeps): Promise<Response> {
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
  deps: OperatorRoutesDeps,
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

function resourceRoutes(deps: OperatorRoutesDeps) {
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
  { hub, meshSessions }: OperatorRoutesDeps,
): Promise<Pick<ListResponse, "statuses">> {
  if (!documents.some(hasStatus)) return {};
  const { hosts } = await meshSessions.statuses(state);
  return hub.latest ? { statuses: statusesOf(documents, hub.latest.facts, state, hosts) } : {};
}

function meshRoutes(deps: OperatorRoutesDeps) {
  const { mesh } = deps;
  return new Hono<OperatorEnv>()
    .delete("/v1/hosts/:name", async (c) => {
      const name = c.req.param("name");
      const token = await validGroupTokenOf(name, deps);
      const removed = await mesh.removeHost(name, c.get("operator"));
      if (removed.ok) {
        const { epoch, version } = removed.value;
        return c.json({ epoch, version, ...token } satisfies RemoveHostResponse);
      }
      if (removed.error.code !== "not_found") return refuse(c, ...errorResponseOf(removed.error));
      return refuse(c, 404, "not_found", `no host ${JSON.stringify(name)} has joined`, {
        hint: "`meshctl host list` lists them",
      });
    })
    .post("/v1/login", (c) => c.json(c.get("self") satisfies LoginResponse))
    .get("/v1/status", async (c) => c.json(await statusOf(deps)))
    .get("/v1/members", (c) =>
      c.json({ observer: SERVER_MEMBER, members: deps.members() } satisfies MembersResponse),
    );
}

async function validGroupTokenOf(
  host: string,
  { store, clock }: OperatorRoutesDeps,
): Promise<Pick<RemoveHostResponse, "validGroupToken">> {
  const id = (await store.host(host))?.group?.tokenId;
  if (id === undefined) return {};
  const { tokens } = await store.access();
  const token = tokens.find(({ secretSha256 }) => secretSha256.startsWith(id));
  return token !== undefined && isUsable(token, clock.wallMs()) ? { validGroupToken: id } : {};
}

/** The unprotected tasks, including those that the agents at all servers report. */
export async function taskReportOf({
  mesh,
  meshSessions,
  hub: { latest },
}: Pick<OperatorRoutesDeps, "mesh" | "meshSessions" | "hub">): Promise<TaskReport> {
  const report = mesh.taskReport;
  if (report.started.size === 0 || latest === undefined) return report;
  const { hosts } = await meshSessions.statuses({ ...latest.position, hosts: latest.hosts });
  return withHostProblems(report, hosts);
}

async function statusOf(deps: OperatorRoutesDeps): Promise<MeshStatus> {
  const { store } = deps;
  const state = await store.state();
  const { epoch, version } = state;
  const { hosts, missing } = await deps.meshSessions.statuses(state);
  const [failure, auditFailures] = [deps.storeFailure(), deps.auditFailures()];
  const [sources, taskProblems] = [
    deps.sources(state),
    withHostProblems(deps.mesh.taskReport, hosts).problems,
  ];
  return {
    epoch,
    version,
    ...(failure && { storeFailure: { message: failure.message, hint: failure.hint } }),
    ...(auditFailures.length === 0 ? {} : { auditFailures }),
    ...(sources.length === 0 ? {} : { sources }),
    ...(taskProblems.length === 0 ? {} : { taskProblems }),
    ...caWarningsOf(deps.issuer.expiries, deps.clock.wallMs(), deps.rotation.warnings),
    ...deps.secrets.expiringSoon(state, deps.clock.wallMs()),
    ...groupWarnings(state, (await store.access()).tokens, deps),
    ...(missing.length === 0 ? {} : { missing }),
    hosts,
  };
}

const NOT_KEPT =
  "it changed no resource, or is too large or too old: see `meshctl auth audit --changes`";
const REVEALS =
  "nothing was undone: it would restore values that the audit hides, such as headers. A writer may do that only for its own changes of the last hour";
const EXCEEDS = "nothing was changed: resources that writers control depend on it";
const EDIT_OR_FORCE = "change or delete those resources first, or skip this check with --force";
const UPGRADE_OR_FORCE =
  "upgrade those agents, or store it with `meshctl apply --force`: they then deny the traffic that they cannot check";

function errorResponseOf({
  code,
}: Refusal): [status: 400 | 403 | 404 | 409, code: string, message: string] {
  switch (code) {
    case "invalid_resource":
      return [400, code, "nothing was applied: correct the listed problems"];
    case "agents_cannot_run":
      return [409, code, "nothing was applied: connected agents cannot enforce all of it"];
    case "forbidden":
      return [403, code, "nothing was changed: your roles do not allow all of it"];
    case "not_found":
      return [404, code, "there is no such resource: see `meshctl get all`"];
    case "changed_since":
      return [409, code, "nothing was undone: undo the later changes first, the newest first"];
    case "tests_failed":
      return [
        409,
        code,
        "nothing was changed: a PolicyTest fails. Correct the change, or update the test in the same change",
      ];
    case "plan_changed":
      return [
        409,
        code,
        "nothing was changed: the deletions or the opened workloads differ from the dry run. Run the command again",
      ];
    case "change_pending":
      return [409, code, "nothing was changed: another change is pending. Wait, or use --now"];
    case "unconfirmed":
      return [
        409,
        code,
        "nothing was changed: this change breaks live calls. Confirm that with --yes",
      ];
    case "conflict":
      return [409, code, "conflict with concurrent changes to the mesh: try again"];
  }
}
