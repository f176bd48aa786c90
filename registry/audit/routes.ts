// API routes for the audit logs: the newest records that match a filter, the signed checkpoints,
// and the records of one log from an index on.
import { Hono } from "hono";
import { AUDIT_LOGS, isAuditLog } from "#agent/api/operator/audit.ts";
import type { AuditResponse } from "#agent/api/operator/operator-api.ts";
import type { AuditSource } from "#agent/audit/cursor.ts";
import { refuse } from "#registry/http/errors.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import type { Store } from "#registry/store/store.ts";

const AUDIT_LIMIT_MAX = 1_000;
const NUMBER = /^\d{1,15}$/;
const UNKNOWN_LOG = `log must be one of ${AUDIT_LOGS.join(", ")}`;

export interface AuditRoutesDeps {
  readonly store: Store;
  readonly auditLogs: AuditSource;
  /** One text for each sink that fails now. */
  auditFailures(): readonly string[];
}

export function auditRoutes({ store, auditLogs }: AuditRoutesDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/audit", async (c) => {
      const { limit: limitText = "100", log, user, text, sinceMs = "0" } = c.req.query();
      const limit = Number(limitText);
      if (!Number.isInteger(limit) || limit < 1 || limit > AUDIT_LIMIT_MAX)
        return refuse(c, 400, "invalid_limit", `limit must be from 1 to ${AUDIT_LIMIT_MAX}`);
      if (!NUMBER.test(sinceMs))
        return refuse(c, 400, "invalid_since", "sinceMs must be milliseconds since 1970");
      if (log !== undefined && !isAuditLog(log)) return refuse(c, 400, "invalid_log", UNKNOWN_LOG);
      const search = { log, user, text, sinceMs: Number(sinceMs), hasChanges: true };
      return c.json({ records: await store.audit(limit, search) } satisfies AuditResponse);
    })
    .get("/v1/audit/checkpoints", async (c) =>
      c.json({ records: await auditLogs.auditCheckpoints() }),
    )
    .get("/v1/audit/records", async (c) => {
      const { log, from = "0" } = c.req.query();
      if (!isAuditLog(log)) return refuse(c, 400, "invalid_log", UNKNOWN_LOG);
      if (!NUMBER.test(from))
        return refuse(c, 400, "invalid_index", "from must be a record's index");
      return c.json(await auditLogs.auditPage(log, Number(from)));
    });
}
