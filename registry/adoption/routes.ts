// API routes for `meshctl adopt`. Hosts send observations and report on steps. Operators read the
// proposal, and start, confirm and undo steps.

import { type Context, Hono } from "hono";
import { createMiddleware } from "hono/factory";
import * as z from "zod";
import { reportBody } from "#agent/api/messages/host-requests.ts";
import { CHANGE_ACTIONS } from "#agent/api/operator/change-phases.ts";
import { isHostName, OBSERVATION_PATH, observation } from "#agent/api/operator/observation.ts";
import { dnsLabel, isAddress, port } from "#agent/api/schema/schema-parts.ts";
import {
  PROBE_KINDS,
  PROBES_MAX,
  ROUTES_MAX,
  STEP_REPORT_PATH,
  STEP_WITHIN_MAX_MS,
  STEP_WITHIN_MIN_MS,
  type StepsResponse,
  type StepView,
  WAVE_STEPS_MAX,
  type WaveRequest,
} from "#agent/api/session/adoption.ts";
import type { Result } from "#agent/base/result.ts";
import { problemsOfAccounts } from "#registry/ca/join-tokens.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { type HostEnv, onlyHosts } from "#registry/http/only-hosts.ts";
import { reply } from "#registry/http/reply.ts";
import { credentialOf, type OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody, queryParams } from "#registry/http/validation.ts";
import type { PendingRefusal } from "#registry/pending/pending-changes.ts";
import { stagedIn } from "#registry/staging/staged-changes.ts";
import type { AdoptController } from "./adopt-controller.ts";
import type { Observations } from "./observations.ts";

export interface AdoptionDeps extends ServerCore {
  readonly steps: AdoptController;
  readonly observations: Observations;
}

const REPORT_BYTES_MAX = 32_768;
const WAVE_BYTES_MAX = 8_388_608;
const hostName = z.string().refine(isHostName, "must be a host's name");
const account = z.string().regex(/^[a-z0-9-]{1,63}\/[a-z0-9-]{1,63}$/);

const stepFields = z.strictObject({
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
});
const waveBody: z.ZodType<WaveRequest> = stepFields
  .extend({
    others: z
      .array(stepFields)
      .max(WAVE_STEPS_MAX - 1)
      .optional(),
  })
  .refine(
    ({ others = [], ...first }) =>
      [first, ...others].every((one) => one.watchMs * 2 <= one.withinMs),
    {
      path: ["watchMs"],
      error: "must be at most half of withinMs",
    },
  )
  .refine(
    ({ host, withinMs, others = [] }) =>
      new Set([host, ...others.map((one) => one.host)]).size > others.length &&
      others.every((one) => one.withinMs === withinMs),
    { path: ["others"], error: "must each have another host, and the same withinMs" },
  );

const proposalQuery = z.object({ shared: z.string().optional() });
const decisionBody = z.strictObject({ action: z.enum(CHANGE_ACTIONS) });

/** The routes for hosts, which authenticate by client certificate. */
export function hostAdoptionRoutes(deps: AdoptionDeps) {
  const member = onlyHosts(deps.issuer, deps.store);
  const original = createMiddleware<HostEnv>(async (c, next) =>
    deps.hub.cloneDetector.isCopy({ host: c.var.host.name, remoteAddress: c.env.remoteAddress })
      ? refuse(c, 403, "host_is_clone", "another machine is connected as this host")
      : next(),
  );
  const withinRate = createMiddleware<HostEnv>(async (c, next) => {
    const { name } = c.var.host;
    const waitMs = deps.limits.observation(name, c.env.remoteAddress);
    return waitMs > 0 ? tooSoon(c, waitMs, `${name} sends observations too often`) : next();
  });
  return new Hono<HostEnv>()
    .post(STEP_REPORT_PATH, member, jsonBody(reportBody, REPORT_BYTES_MAX), original, async (c) =>
      reply(c, await deps.steps.onReport(c.var.host.name, c.req.valid("json"))),
    )
    .put(OBSERVATION_PATH, member, original, withinRate, jsonBody(observation), async (c) => {
      deps.observations.save(c.var.host, c.req.valid("json"), (await deps.store.state()).hosts);
      return reply(c, { host: c.var.host.name });
    });
}

export function adoptionRoutes({ store, steps, observations, pending }: AdoptionDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/adoption/proposal", queryParams(proposalQuery), async (c) =>
      reply(c, observations.proposal(await store.state(), c.req.valid("query").shared?.split(","))),
    )
    .get("/v1/adoption/steps", async (c) => {
      const waveStepsMax = await steps.waveStepsMax();
      const hasOtherChanges = pending.isAwaited || stagedIn(await store.state()).length > 0;
      return reply<StepsResponse>(c, { steps: await steps.views(), waveStepsMax, hasOtherChanges });
    })
    .post("/v1/adoption/steps", jsonBody(waveBody, WAVE_BYTES_MAX), async (c) => {
      const body = c.req.valid("json");
      const { hosts } = await store.state();
      const problems = [body, ...(body.others ?? [])].flatMap(({ host, workload }) =>
        problemsOfAccounts(
          [`${workload.namespace}/${workload.serviceAccount}`],
          hosts.find(({ name }) => name === host)?.serviceAccounts ?? [],
        ),
      );
      if (problems.length > 0)
        return refuse(c, 400, "invalid_grant", "the step's grant is invalid", { problems });
      const author = { by: c.get("operator"), credential: credentialOf(c) };
      return respond(c, await steps.start(body, author));
    })
    .post("/v1/adoption/steps/:id", jsonBody(decisionBody, REPORT_BYTES_MAX), async (c) =>
      respond(
        c,
        await steps.decide(c.req.param("id"), c.req.valid("json").action, c.get("operator")),
      ),
    );
}

function respond(c: Context, outcome: Result<StepView, PendingRefusal>) {
  if (outcome.ok) return reply(c, outcome.value);
  const { message, problems = [] } = outcome.error;
  return refuse(c, 409, "step_refused", message, { problems });
}
