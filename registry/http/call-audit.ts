// The audit's record of who reads single calls that agents have kept: on the page, and by `meshctl explain ID` (record 93).
import type { Context } from "hono";
import type { Clock } from "../../agent/base/clock.ts";
import { ok } from "../../agent/base/result.ts";
import type { Mesh } from "../changes/mesh.ts";
import { tooSoon } from "./errors.ts";
import type { Limits } from "./limits.ts";

const AUDIT_LINE = "read recorded and refused calls, for up to an hour";

export interface CallAuditDeps {
  readonly mesh: Pick<Mesh, "changeAccess">;
  readonly limits: Limits;
  readonly clock: Clock;
}

/** Undefined: the audit has the reading, so `who` may get the calls. It rejects if the store is away, so nothing is read unrecorded. */
export async function auditReading(
  c: Context,
  who: string,
  { mesh, limits, clock }: CallAuditDeps,
): Promise<Response | undefined> {
  if (!limits.readings.isFull(who)) return undefined;
  const waitMs = limits.write(who);
  if (waitMs > 0) return tooSoon(c, waitMs, "too many requests by this operator");
  const change = { putOperators: [], removeOperators: [], removeTokens: [] };
  await mesh.changeAccess(() => ok({ ...change, who, atMs: clock.wallMs(), what: [AUDIT_LINE] }));
  limits.readings.take(who);
  return undefined;
}
