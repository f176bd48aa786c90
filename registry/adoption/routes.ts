// API routes for `meshctl adopt`. Hosts send observations and report on steps. Operators read the
// proposal, and start, confirm and undo steps.

import { type Context, Hono } from "hono";
import * as z from "zod";
import { CHANGE_ACTIONS } from "#agent/api/operator/change-phases.ts";
import { isHostName, OBSERVATION_PATH, observation } from "#agent/api/operator/observation.ts";
import { dnsLabel, isAddress, port } from "#agent/api/schema/schema-parts.ts";
import {
  NOTE_CHARS_MAX,
  NOTES_MAX,
  PROBE_KINDS,
  PROBES_MAX,
  ROUTES_MAX,
  STEP_EVENTS,
  STEP_REPORT_PATH,
  STEP_WITHIN_MAX_MS,
  STEP_WITHIN_MIN_MS,
  type StepReport,
  type StepRequest,
  type StepsResponse,
  type StepView,
} from "#agent/api/session/adoption.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { Issuer } from "#registry/ca/issuer.ts";
import { problemsOfAccounts } from "#registry/ca/join-tokens.ts";
import { BODY_BYTES_MAX, bounded, readBody, refuse, tooSoon } from "#registry/http/errors.ts";
import { hostOf } from "#registry/http/host-of.ts";
import type { Limits } from "#registry/http/limits.ts";
import type { Bindings } from "#registry/http/peer.ts";
import {
  credentialOf,
  type OperatorEnv,
  readOperatorsBody,
} from "#registry/http/require-operator.ts";
import type { StepRefusal } from "#registry/pending/pending-changes.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { HostRecord, Store } from "#registry/store/store.ts";
import type { AdoptController } from "./adopt-controller.ts";
import type { Observations } from "./observations.ts";

export interface AdoptionDeps {
  readonly store: Store;
  readonly steps: AdoptController;
  readonly observations: Observations;
}

interface HostDeps extends AdoptionDeps {
  readonly hub: Hub;
  readonly issuer: Issuer;
  readonly limits: Limits;
}

const REPORT_BYTES_MAX = 32_768;
const hostName = z.string().refine(isHostName, "must be a host's name");
const account = z.string().regex(/^[a-z0-9-]{1,63}\/[a-z0-9-]{1,63}$/);

const stepBody: z.ZodType<StepRequest> = z
  .strictObject({
    host: hostName,
    workload: z.strictObject({ namespace: dnsLabel, name: dnsLabel, serviceAccount: dnsLabel }),
    services: z.array(dnsLabel).max(PROBES_MAX),
    ports: z
      .array(z.strictObject({ port, service: dnsLabel, kind: z.enum(PROBE_KINDS) }))
      .max(PROBES_MAX),
    hasUdp: z.boolean(),
    isNewCaller: z.boolean(),
    probes: z
      .array(z.strictObject({ host: hostName, account: account.optional(), port }))
      .max(PROBES_MAX),
    routes: z.array(z.string().refine(isAddress, "must be an IP address")).max(ROUTES_MAX),
    withinMs: z.int().min(STEP_WITHIN_MIN_MS).max(STEP_WITHIN_MAX_MS),
    watchMs: z.int().min(0),
    ignoresTraffic: z.boolean(),
    put: z.array(z.unknown()).min(1).max(32),
    remove: z.array(dnsLabel).max(1),
  })
  .refine(({ watchMs, withinMs }) => watchMs * 2 <= withinMs, {
    path: ["watchMs"],
    error: "must be at most half of withinMs",
  });

/** Sanitized, because notes reach operators' terminals and the audit log. */
const note = z
  .string()
  .max(NOTE_CHARS_MAX)
  .transform((text) => text.replaceAll(/[^ -~]/g, "?"));
const reportBody: z.ZodType<StepReport> = z.object({
  id: z.string().max(64),
  event: z.enum(STEP_EVENTS),
  notes: z.array(note).max(NOTES_MAX),
  listenAddresses: z
    .array(z.object({ port, address: z.string().max(64).optional() }))
    .max(PROBES_MAX)
    .optional(),
});
const decisionBody = z.strictObject({ action: z.enum(CHANGE_ACTIONS) });

/** The routes for hosts, which authenticate by client certificate. */
export function hostAdoptionRoutes(deps: HostDeps) {
  return new Hono<{ Bindings: Bindings }>()
    .post(STEP_REPORT_PATH, bounded(REPORT_BYTES_MAX), async (c) => {
      const host = await senderOf(c, deps);
      if (!host.ok) return host.error;
      const body = await readBody(c, reportBody);
      return body.ok ? c.json(await deps.steps.onReport(host.value.name, body.value)) : body.error;
    })
    .put(OBSERVATION_PATH, bounded(BODY_BYTES_MAX), async (c) => {
      const host = await senderOf(c, deps);
      if (!host.ok) return host.error;
      const { name } = host.value;
      const waitMs = deps.limits.observation(name, c.env.remoteAddress);
      if (waitMs > 0) return tooSoon(c, waitMs, `${name} sends observations too often`);
      const body = await readBody(c, observation);
      if (!body.ok) return body.error;
      deps.observations.save(host.value, body.value, (await deps.store.state()).hosts);
      return c.json({ host: name });
    });
}

async function senderOf(
  c: Context<{ Bindings: Bindings }>,
  { issuer, store, hub }: HostDeps,
): Promise<Result<HostRecord, Response>> {
  const host = await hostOf(c.env.peer, issuer.trustDomain, store);
  if (!host.ok) return err(refuse(c, 401, "not_a_host", host.error));
  return hub.cloneDetector.isCopy({ host: host.value.name, remoteAddress: c.env.remoteAddress })
    ? err(refuse(c, 403, "host_is_clone", "another machine is connected as this host"))
    : host;
}

export function adoptionRoutes({ store, steps, observations }: AdoptionDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/adoption/proposal", async (c) =>
      c.json(observations.proposal(await store.state(), c.req.query("shared")?.split(","))),
    )
    .get("/v1/adoption/steps", async (c) =>
      c.json({ steps: await steps.views() } satisfies StepsResponse),
    )
    .post("/v1/adoption/steps", bounded(BODY_BYTES_MAX), async (c) => {
      const body = await readOperatorsBody(c, stepBody);
      if (!body.ok) return body.error;
      const { host, workload } = body.value;
      const existingAccounts = (await store.host(host))?.serviceAccounts ?? [];
      const problems = problemsOfAccounts(
        [`${workload.namespace}/${workload.serviceAccount}`],
        existingAccounts,
      );
      if (problems.length > 0)
        return refuse(c, 400, "invalid_grant", "the step's grant is invalid", { problems });
      const author = { by: c.get("operator"), credential: credentialOf(c) };
      return respond(c, await steps.start(body.value, author));
    })
    .post("/v1/adoption/steps/:id", bounded(REPORT_BYTES_MAX), async (c) => {
      const body = await readOperatorsBody(c, decisionBody);
      if (!body.ok) return body.error;
      return respond(
        c,
        await steps.decide(c.req.param("id"), body.value.action, c.get("operator")),
      );
    });
}

function respond(c: Context, outcome: Result<StepView, StepRefusal>): Response {
  if (outcome.ok) return c.json(outcome.value);
  const { message, problems = [] } = outcome.error;
  return refuse(c, 409, "step_refused", message, { problems });
}
