// API routes for pipelines: the admin's bindings, and the login with a CI system's OIDC token.
import { type Context, Hono } from "hono";
import * as z from "zod";
import {
  isPipelineName,
  ownerProblem,
  PIPELINE_PREFIX,
  type Pipeline,
  type PipelineRequest,
  type PipelineView,
} from "#agent/api/operator/pipelines.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { makeSecret } from "#registry/ca/secrets.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { rolesField } from "./access-routes.ts";
import { OIDC_BODY_BYTES_MAX, withinLoginBudget } from "./login-routes.ts";
import { caField, issuerField, word } from "./oidc-fields.ts";
import {
  changePipeline,
  logInPipeline,
  PIPELINES_MAX,
  pipelineKeyOf,
  pipelinesIn,
} from "./pipeline-store.ts";
import type { PipelineTokens } from "./pipeline-tokens.ts";

/** Each login adds a version to the bounded audit log, and a used token to the store. */
const LOGINS_PER_PIPELINE: Budget = { burst: 100, refillMs: 10_000 };
const CLAIMS_MAX = 16;
const NAME_FORM = "must be 1 to 63 lower-case letters, digits or `-`";
const LIST_HINT = "an admin lists the bindings with `meshctl auth pipeline list`";
const NEW_TOKEN = "request a new token from the CI system, and log in again";

const claimValue = z
  .string()
  .regex(
    /^[\x20-\x29\x2b-\x7e]{1,256}\*?$/,
    "must be printable ASCII, with a * only after a prefix",
  );
const pipelineBody: z.ZodType<PipelineRequest> = z
  .strictObject({
    issuer: issuerField,
    audience: word,
    claims: z
      .record(word, z.array(claimValue).min(1).max(32))
      .refine(
        (claims) => Object.keys(claims).length <= CLAIMS_MAX,
        `has more than ${CLAIMS_MAX} claims`,
      ),
    roles: rolesField(1),
    sessionSeconds: z.int().min(60).max(3_600),
    caPem: caField,
  })
  .superRefine((body, context) => {
    const message = ownerProblem(body);
    if (message !== undefined) context.addIssue({ code: "custom", path: ["claims"], message });
  });
const loginBody = z.strictObject({
  pipeline: z.string().refine(isPipelineName, NAME_FORM),
  token: z.string().describe("The CI system's OIDC token. It works once."),
});

const LOGIN_FAILURES = {
  no_pipeline: [403, LIST_HINT],
  claim_mismatch: [403, LIST_HINT],
  invalid_token: [403, `check the token's audience and age; ${LIST_HINT}`],
  provider_failed: [502, "try again in 10 s; the config server must reach the issuer"],
  token_used: [403, NEW_TOKEN, "this token was already used"],
  login_over: [409, "log in again", "the pipeline's binding changed during the login"],
  too_many_sessions: [409, "try again later", "too many pipelines logged in during the last hour"],
} as const;

interface PipelineDeps extends ServerCore {
  /** Loads the verifier and its libraries at the first call. */
  pipelineTokens(): Promise<PipelineTokens>;
}

const viewOf = ({ caPem, ...rest }: Pipeline): PipelineView => ({
  ...rest,
  hasCa: caPem !== undefined,
});

export function pipelineRoutes(deps: PipelineDeps) {
  const { store, mesh, cipher, clock, events } = deps;
  const change = async (c: Context<OperatorEnv>, name: string, wanted?: Pipeline) => {
    const actor = { user: c.get("operator"), atMs: clock.wallMs() };
    const changed = await mesh.changeAccess(({ secrets }) =>
      changePipeline({ ...deps, secrets }, name, wanted, actor),
    );
    events.emit("accessEnded");
    return changed.ok ? "changed" : changed.error;
  };
  return new Hono<OperatorEnv>()
    .get("/v1/pipelines", async (c) =>
      reply(c, { pipelines: pipelinesIn(cipher, (await store.access()).secrets).map(viewOf) }),
    )
    .put("/v1/pipelines/:name", jsonBody(pipelineBody), async (c) => {
      const wanted = { name: c.req.param("name"), ...c.req.valid("json") };
      if (!isPipelineName(wanted.name))
        return refuse(c, 400, "invalid_name", `a pipeline's name ${NAME_FORM}`);
      const keys = await (await deps.pipelineTokens()).keys(wanted, 0);
      if (!keys.ok)
        return refuse(c, 502, keys.error.code, keys.error.message, {
          hint: "nothing was stored: check --issuer and --ca-file",
        });
      const outcome = await change(c, wanted.name, wanted);
      if (outcome !== "too_many") return reply(c, { isChanged: outcome === "changed" });
      return refuse(c, 409, outcome, `there are ${PIPELINES_MAX} pipelines already`, {
        hint: LIST_HINT,
      });
    })
    .delete("/v1/pipelines/:name", async (c) => {
      const name = c.req.param("name");
      if ((await change(c, name)) === "changed") return reply(c, {});
      return refuse(c, 404, "not_found", `there is no pipeline ${JSON.stringify(name)}`, {
        hint: LIST_HINT,
      });
    });
}

/** Needs no operator's token, so each address has a rate limit. */
export function pipelineLoginRoutes(deps: PipelineDeps) {
  const { store, mesh, cipher, clock, log, limits } = deps;
  const rateLimiter = new KeyedRateLimiter(LOGINS_PER_PIPELINE, clock);
  const body = jsonBody(loginBody, OIDC_BODY_BYTES_MAX);
  return new Hono<{ Bindings: Bindings }>().post(
    "/v1/pipeline-login",
    withinLoginBudget(limits),
    body,
    async (c) => {
      const { pipeline: name, token } = c.req.valid("json");
      const [operator, from] = [PIPELINE_PREFIX + name, c.env.remoteAddress ?? "loopback"];
      const deny = (code: keyof typeof LOGIN_FAILURES, message?: string) => {
        const [status, hint, reason = message ?? ""] = LOGIN_FAILURES[code];
        log.warn("login refused", { operator, reason, from });
        return refuse(c, status, code, reason, { hint });
      };
      const secret = await store.secret(pipelineKeyOf(name));
      const [pipeline] = pipelinesIn(cipher, secret ? [secret] : []);
      if (pipeline === undefined) return deny("no_pipeline", `there is no pipeline ${name}`);
      const verified = await (await deps.pipelineTokens()).verify(token, pipeline);
      if (!verified.ok) return deny(verified.error.code, verified.error.message);
      const waitMs = rateLimiter.take(name);
      if (waitMs > 0) return tooSoon(c, waitMs, `too many logins by ${operator}`);
      const login = {
        pipeline,
        verified: verified.value,
        sessionToken: makeSecret(),
        from,
        atMs: clock.wallMs(),
      };
      const stored = await mesh.changeAccess(({ secrets }) =>
        logInPipeline({ ...deps, secrets }, login),
      );
      if (!stored.ok) {
        rateLimiter.refund(name); // otherwise one leaked token could lock the pipeline out
        return deny(stored.error);
      }
      const expiresAtMs = login.atMs + pipeline.sessionSeconds * 1000;
      return reply(c, { token: login.sessionToken, operator, roles: pipeline.roles, expiresAtMs });
    },
  );
}
