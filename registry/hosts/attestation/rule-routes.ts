// API routes for join rules, and for the machines that they have admitted. A rule is stored as a
// group token without a secret, so groups, restores and revocations treat both alike.

import { type Context, Hono } from "hono";
import * as z from "zod";
import {
  type JoinRuleView,
  type MachineView,
  selectorProblem,
} from "#agent/api/operator/join-rules.ts";
import { canonicalJson } from "#agent/api/resource.ts";
import { dnsLabel } from "#agent/api/schema/schema-parts.ts";
import { JOIN_METHODS } from "#agent/api/session/attestation.ts";
import { err, ok } from "#agent/base/result.ts";
import { issuerField, word } from "#registry/auth/oidc-fields.ts";
import { ruleText } from "#registry/auth/operator-access.ts";
import { problemsOfGrant, TOKEN_TTL_DEFAULT_MS } from "#registry/ca/join-tokens.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { type ComputeHosts, removeHostsWhere } from "#registry/changes/host-changes.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { changeHostChecked, type LossCheckDeps } from "#registry/hosts/lost-workloads.ts";
import { revoke, sizeOfGroup, tokenBody } from "#registry/hosts/token-routes.ts";
import { confirmQuery, inTurn } from "#registry/http/broken-calls.ts";
import { errorResponseOf } from "#registry/http/change-errors.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody, queryFlag, queryParams } from "#registry/http/validation.ts";
import { findMachine } from "#registry/store/machines.ts";
import { serverRollback } from "#registry/store/requirements.ts";
import { type MeshState, TOKEN_ID_CHARS, type TokenRecord } from "#registry/store/store.ts";
import type { EvidenceVerifier } from "./verifier.ts";

/** One unauthenticated request can cost a verification for each. */
const RULES_MAX = 100;
const CLAIMS_MAX = 16;
/** A rule for TPMs lists each machine. */
const VALUES_MAX = 1_000;
const NEVER_MS = Date.UTC(9999, 0);
const LIST_HINT = { hint: "`meshctl host rule list` shows the rules" };

const claimValue = z
  .string()
  .regex(
    /^(?:\*?[\x20-\x29\x2b-\x7e]{1,256}|[\x20-\x29\x2b-\x7e]{1,256}\*)$/,
    "must be printable ASCII, which one * may precede or follow",
  );
const ruleBody = tokenBody
  .pick({ serviceAccounts: true, labels: true, removeAfterSeconds: true })
  .extend({
    names: z.string().describe("A pattern of host names, such as `web-*`."),
    group: tokenBody.shape.group.unwrap(),
    method: z.enum(JOIN_METHODS),
    claims: z
      .record(word, z.array(claimValue).min(1).max(VALUES_MAX))
      .refine((all) => Object.keys(all).length <= CLAIMS_MAX, `has more than ${CLAIMS_MAX} claims`),
    issuer: issuerField.optional(),
    ca: z.string().max(131_072).optional(),
    accountClaim: word.optional(),
    machineClaim: word.optional(),
  })
  .superRefine((body, context) => {
    const [field, message] = selectorProblem(body) ?? [];
    if (field !== undefined) context.addIssue({ code: "custom", path: [field], message });
    if (body.ca?.includes("PRIVATE KEY"))
      context.addIssue({ code: "custom", path: ["ca"], message: "must not have a private key" });
  });

type RuleRoutesDeps = ServerCore & LossCheckDeps & { verifier(): Promise<EvidenceVerifier> };

const idOf = (name: string): string => hashOfSecret(`rule ${name}`).slice(0, TOKEN_ID_CHARS);

export function ruleRoutes(deps: RuleRoutesDeps) {
  const { store } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/join-rules", async (c) => {
      const [{ tokens }, state] = [await store.access(), await store.state()];
      const rules = tokens.flatMap((token) => viewOf(token, state));
      return reply(c, { rules: rules.sort((a, b) => a.name.localeCompare(b.name)) });
    })
    .put("/v1/join-rules/:name", jsonBody(ruleBody), (c) =>
      setRule(c, c.req.param("name"), c.req.valid("json"), deps),
    )
    .delete("/v1/join-rules/:name", queryParams(z.object({ removeHosts: queryFlag })), (c) => {
      const name = c.req.param("name");
      const removesHosts = c.req.valid("query").removeHosts === "1";
      return revoke(c, idOf(name), removesHosts, deps, {
        title: `rule ${name}`,
        notFound: [`there is no join rule ${JSON.stringify(name)}`, LIST_HINT.hint],
      });
    })
    .get("/v1/machines", async (c) => reply(c, { machines: machinesOf(await store.state()) }))
    .post("/v1/machines/:id/reset", confirmQuery, inTurn(deps), (c) =>
      changeMachine(c, c.req.param("id"), "reset", deps),
    )
    .post("/v1/machines/:id/block", confirmQuery, inTurn(deps), (c) =>
      changeMachine(c, c.req.param("id"), "block", deps),
    );
}

async function setRule(
  c: Context<OperatorEnv>,
  name: string,
  body: z.output<typeof ruleBody>,
  { mesh, store, clock, verifier, servers, issuer }: RuleRoutesDeps,
) {
  if (!dnsLabel.safeParse(name).success)
    return refuse(c, 400, "invalid_name", "a rule's name must be a lower-case DNS label");
  const { names, group, serviceAccounts, labels, removeAfterSeconds: seconds, ...selector } = body;
  const grant = { host: names, group, serviceAccounts, addresses: [] };
  const problems = problemsOfGrant({ ...grant, ttlMs: TOKEN_TTL_DEFAULT_MS }, []).map((one) =>
    one.path === "host" ? { ...one, path: "names" } : one,
  );
  if (problems.length > 0)
    return refuse(c, 400, "invalid_grant", "this grant is invalid", { problems });
  await mesh.catchUp();
  const rollback = serverRollback((await store.state()).requirements);
  if (rollback?.isFinalized === false)
    return refuse(c, 409, "upgrade_incomplete", `${rollback.release} cannot store join rules`, {
      hint: "upgrade every config server and agent, and run `meshctl server finalize`",
    });
  const problem = await (await verifier()).problemOf(selector);
  if (problem !== undefined)
    return refuse(c, 400, "invalid_rule", problem, { hint: "check --issuer and --ca-file" });
  const [user, atMs] = [c.get("operator"), clock.wallMs()];
  const record: TokenRecord = {
    ...grant,
    secretSha256: `${idOf(name)}/rule`, // no hash, so no secret has it
    rule: { name, ...selector },
    createdBy: user,
    createdAtMs: atMs,
    expiresAtMs: NEVER_MS,
    ...(labels && { labels }),
    ...(seconds === undefined ? {} : { removeAfterMs: seconds * 1000 }),
  };
  const stored = await mesh.changeAccess<"unchanged" | "too_many">(({ tokens }) => {
    const before = tokens.find(({ rule }) => rule?.name === name);
    if (canonicalJson({ ...before, createdAtMs: atMs }) === canonicalJson(record))
      return err("unchanged");
    if (before === undefined && tokens.filter(({ rule }) => rule).length >= RULES_MAX)
      return err("too_many");
    const actions = [`set join rule ${name}: ${ruleText(record)}`];
    return ok({ putTokens: [record], user, atMs, actions });
  });
  if (!stored.ok && stored.error === "too_many")
    return refuse(c, 409, "too_many", `there are ${RULES_MAX} join rules already`, LIST_HINT);
  return reply(c, { isChanged: stored.ok, servers: servers(), caSha256: issuer.caSha256 });
}

function viewOf(token: TokenRecord, { hosts }: MeshState): JoinRuleView[] {
  const { rule, group, host: names, serviceAccounts, labels, removeAfterMs, createdBy } = token;
  if (rule === undefined || group === undefined) return [];
  const grant = { names, serviceAccounts, labels, removeAfterMs, createdBy };
  return [{ ...rule, ...grant, group: { ...group, hosts: sizeOfGroup(group.name, hosts) } }];
}

function machinesOf({ hosts, machines = [] }: MeshState): MachineView[] {
  const views = new Map<string, MachineView>();
  for (const { id, host, evidence, joinKey, isBlocked } of machines) {
    const state = joinKey === undefined ? "left" : "bound";
    views.set(id, { id, host, evidence, state: isBlocked ? "blocked" : state });
  }
  for (const { name: host, group } of hosts) {
    const id = group?.machine;
    if (id !== undefined)
      views.set(id, { id, host, evidence: views.get(id)?.evidence ?? "", state: "member" });
  }
  return [...views.values()].sort((a, b) => a.host.localeCompare(b.host));
}

/** Both verbs remove the machine's host in the same transaction. */
async function changeMachine(
  c: Context<OperatorEnv>,
  id: string,
  verb: "reset" | "block",
  deps: RuleRoutesDeps,
) {
  await deps.mesh.catchUp();
  const known = findMachine(id, await deps.store.state());
  const { host, isMember, evidence = "", joinedAtMs = 0 } = known;
  if (host === undefined)
    return refuse(c, 404, "not_found", `no machine ${JSON.stringify(id)} has joined`, {
      hint: "`meshctl host machine list` shows them",
    });
  const rows =
    verb === "reset"
      ? { removeMachines: [id] }
      : { putMachines: [{ id, host, evidence, joinedAtMs, isBlocked: true }] };
  let removed: readonly string[] = [];
  const compute: ComputeHosts = (hosts) => {
    const change = removeHostsWhere(({ group }) =>
      group?.machine === id ? `${verb} of its machine` : undefined,
    )(hosts);
    removed = change?.removeHosts ?? [];
    const actions = [`${verb} machine ${id}`, ...(change?.actions ?? [])];
    return { putHosts: [], ...change, ...rows, actions };
  };
  const changed = isMember
    ? await changeHostChecked(c, host, compute, deps)
    : await deps.mesh.changeHosts(c.get("operator"), compute);
  if (changed instanceof Response) return changed;
  return changed.ok ? reply(c, { removed }) : refuse(c, ...errorResponseOf(changed.error));
}
