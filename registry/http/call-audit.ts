// Writes an audit record when an operator reads individual recorded requests, in the dashboard or
// with `meshctl explain ID` (docs/design/telemetry.md).

import type { Context } from "hono";
import type { Clock } from "#agent/base/clock.ts";
import { ok } from "#agent/base/result.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import { type ErrorResponse, tooSoon } from "./errors.ts";
import type { Limits } from "./limits.ts";

const AUDIT_LINE = `${AUDIT_PREFIX.read}recorded and refused calls, for up to an hour`;

export interface CallAuditDeps {
  readonly mesh: Pick<Mesh, "changeAccess">;
  readonly limits: Limits;
  readonly clock: Clock;
}

/**
 * Returns undefined once the read is audited and may proceed, or else a 429 response. Rejects if
 * the store is unavailable, so no read goes unrecorded.
 */
export async function auditReading(
  c: Context,
  user: string,
  deps: CallAuditDeps,
): Promise<ErrorResponse | undefined> {
  const waitMs = await recordReading(user, deps);
  return waitMs > 0 ? tooSoon(c, waitMs, "too many requests by this operator") : undefined;
}

/** Like auditReading(), but returns 0, or else the milliseconds until the operator's limit allows it. */
export async function recordReading(
  user: string,
  { mesh, limits, clock }: CallAuditDeps,
): Promise<number> {
  if (!limits.readings.isFull(user)) return 0;
  const waitMs = limits.write(user);
  if (waitMs > 0) return waitMs;
  await mesh.changeAccess(() => ok({ user, atMs: clock.wallMs(), actions: [AUDIT_LINE] }));
  limits.readings.take(user);
  return 0;
}
