// API routes for `meshctl tap` and `meshctl logs` (agent/api/session/taps.ts,
// docs/design/telemetry.md). The server stores no state for a tap. A sealed ticket proves that the
// tap was audited. The operator's token and roles are rechecked at each poll.

import { type Context, Hono } from "hono";
import * as z from "zod";
import type { QueryResult } from "#agent/api/messages/queries.ts";
import {
  charsOf,
  type HostCalls,
  parseRecord,
  type TappedCalls,
} from "#agent/api/messages/tap-result.ts";
import { mayTap, tapperOf } from "#agent/api/operator/roles.ts";
import {
  TAIL_MAX,
  TAP_CHARS_MAX,
  TAP_RATE_MAX,
  type Tap,
  type TapRequest,
  type TapResponse,
} from "#agent/api/session/taps.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { LINE_BYTES_MAX } from "#agent/contracts/logs/logged-call.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { type ErrorResponse, noVersion, refuse, tooSoon } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import { meshDirectory } from "./explain-mesh.ts";
import { planTap, type TapPlan } from "./tap-plan.ts";

/** Ticket lifetime, which ensures an audit record for each hour of a tap. */
export const TICKET_MS = 3_600_000;
const BODY_BYTES_MAX = 16_384;
/** Limit on the lines of all hosts in one response. Each host gets an equal share. */
const RESPONSE_CHARS_MAX = 8_388_608;

const ascii = z.string().regex(/^[!-~]{1,256}$/, "must be 1 to 256 printable ASCII characters");
const startBody = z.strictObject({
  kind: z.enum(["tap", "logs"]),
  target: ascii,
  nonce: ascii,
  side: z.enum(["inbound", "outbound", "callers"]).optional(),
  statuses: z
    .array(z.string().regex(/^[1-5](?:[0-9]{2}|xx)$/))
    .min(1)
    .max(16)
    .optional(),
  isFailed: z.boolean().optional(),
  minDurationMs: z
    .int()
    .min(1)
    .max(2 ** 31 - 1)
    .optional(),
  from: ascii.optional(),
  method: ascii.optional(),
  pathPrefix: ascii.optional(),
  rate: z.int().min(1).max(TAP_RATE_MAX),
  tail: z.int().min(0).max(TAIL_MAX),
});
const pollBody = z.strictObject({ ticket: z.string() });

interface Ticket {
  readonly request: TapRequest;
  readonly untilMs: number;
}

/** Binds a ticket to its operator, so that no other operator can use it. */
const sealOf = (c: Context<OperatorEnv>): string => `tap of ${c.get("operator")}`;

export function tapRoutes(deps: ServerCore) {
  const { mesh, cipher, limits, clock, otherServers } = deps;
  return new Hono<OperatorEnv>()
    .post("/v1/taps", jsonBody(startBody, BODY_BYTES_MAX), async (c) => {
      const body = c.req.valid("json");
      const plan = permittedPlan(c, deps, body);
      if (!plan.ok) return plan.error;
      const [user, atMs] = [c.get("operator"), clock.wallMs()];
      const waitMs = limits.write(user);
      if (waitMs > 0) return tooSoon(c, waitMs, "too many tap or log requests by this operator");
      const { target, side } = plan.value;
      const request = { ...body, side };
      await mesh.changeAccess(() => ok({ user, atMs, actions: [auditLine(target, request)] }));
      const ticket = JSON.stringify({ request, untilMs: atMs + TICKET_MS } satisfies Ticket);
      const response = { ticket: cipher.seal(sealOf(c), ticket), target, side };
      const warnings = plan.value.warnings();
      const { trustDomain } = mesh.settings;
      return reply<TapResponse>(c, { ...response, trustDomain, warnings, servers: otherServers() });
    })
    .post("/v1/taps/calls", jsonBody(pollBody, BODY_BYTES_MAX), async (c) => {
      const opened = cipher.open(sealOf(c), c.req.valid("json").ticket);
      const ticket = opened === undefined ? undefined : (JSON.parse(opened) as Ticket);
      if (ticket === undefined || ticket.untilMs <= clock.wallMs())
        return refuse(c, 409, "tap_expired", "this ticket has expired, or is another operator's", {
          hint: "run the command again",
        });
      const { request } = ticket;
      const waitMs = limits.poll(c.get("operator"));
      if (waitMs > 0) return tooSoon(c, waitMs, "too many tap or log requests by this operator");
      const plan = permittedPlan(c, deps, request);
      if (!plan.ok) return plan.error;
      const id = hashOfSecret(JSON.stringify([c.get("operator"), request]));
      const holder = hashOfSecret(c.get("operator"));
      const share = Math.floor(RESPONSE_CHARS_MAX / plan.value.hosts.size);
      const charsMax = Math.max(LINE_BYTES_MAX, Math.min(TAP_CHARS_MAX, share));
      const { kind, rate, tail } = request;
      const polls = [...plan.value.hosts].map(([host, own]) => ({
        host,
        body: { ...own, id, holder, kind, rate, tail, charsMax },
      }));
      const { replies, missing } = await queryHosts(deps, "tap", polls);
      const hosts = polls.map(({ host, body }) => acceptCalls(host, body, replies.get(host)));
      return reply<TappedCalls>(c, { hosts, missing, servers: otherServers() });
    });
}

function permittedPlan(
  c: Context<OperatorEnv>,
  { hub, mesh }: ServerCore,
  request: TapRequest,
): Result<TapPlan, ErrorResponse> {
  const { latest } = hub;
  if (latest === undefined) return err(noVersion(c));
  const plan = planTap(request, meshDirectory(latest, mesh.settings), latest.facts);
  if (!plan.ok) {
    const { code, message, hint } = plan.error;
    return err(refuse(c, code === "unknown_name" ? 404 : 400, code, message, { hint }));
  }
  const closed = plan.value.namespaces.find((one) => !mayTap(c.get("roles"), one));
  if (closed === undefined) return plan;
  const message = `the calls of ${plan.value.target} need the role ${tapperOf(closed)} or admin`;
  return err(refuse(c, 403, "forbidden", message, { hint: "ask an admin for the role" }));
}

function auditLine(target: string, request: TapRequest): string {
  const { kind, side, target: _target, nonce: _nonce, ...options } = request;
  const verb = kind === "tap" ? AUDIT_PREFIX.tap : `${AUDIT_PREFIX.read}logs of `;
  return `${verb}${target} (${side}) for up to an hour: ${JSON.stringify(options)}`;
}

/** A host's records are unverified, so only those of the requested workloads are accepted. */
function acceptCalls(host: string, tap: Tap, response: QueryResult<"tap"> | undefined): HostCalls {
  if (response?.ok !== true) return { host, error: response?.error };
  const { lines, ...rest } = response.value;
  if (charsOf(lines) > tap.charsMax) return { host, error: "its agent sent too much" };
  const calls = lines
    .map(parseRecord)
    .filter((call) => call !== undefined)
    .filter(({ workload }) => tap.workloads.length === 0 || tap.workloads.includes(`${workload}`));
  return { host, calls, ...rest };
}
