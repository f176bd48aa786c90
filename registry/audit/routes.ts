// API routes for the audit logs: the newest records that match a filter, the signed checkpoints,
// and the records of one log from an index on.

import { Hono } from "hono";
import * as z from "zod";
import { AUDIT_LOGS } from "#agent/api/operator/audit.ts";
import type { AuditResponse } from "#agent/api/operator/operator-api.ts";
import type { AuditSource } from "#agent/audit/cursor.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { queryNumber, queryParams } from "#registry/http/validation.ts";
import type { Store } from "#registry/store/store.ts";

const AUDIT_LIMIT_MAX = 1_000;
const searchQuery = z.object({
  limit: queryNumber.min(1).max(AUDIT_LIMIT_MAX).default(100),
  log: z.enum(AUDIT_LOGS).optional(),
  user: z.string().optional(),
  text: z.string().optional(),
  sinceMs: queryNumber.default(0),
});
const pageQuery = z.object({ log: z.enum(AUDIT_LOGS), from: queryNumber.default(0) });

export function auditRoutes(store: Store, auditLogs: AuditSource) {
  return new Hono<OperatorEnv>()
    .get("/v1/audit", queryParams(searchQuery), async (c) => {
      const { limit, ...filter } = c.req.valid("query");
      const search = { ...filter, hasChanges: true };
      return reply<AuditResponse>(c, { records: await store.audit(limit, search) });
    })
    .get("/v1/audit/checkpoints", async (c) =>
      reply(c, { records: await auditLogs.auditCheckpoints() }),
    )
    .get("/v1/audit/records", queryParams(pageQuery), async (c) => {
      const { log, from } = c.req.valid("query");
      return reply(c, await auditLogs.auditPage(log, from));
    });
}
