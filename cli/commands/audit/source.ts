// Reads the audit logs from a config server.
import type { AuditSource } from "#agent/audit/cursor.ts";
import type { ServerClient } from "#cli/client/server-client.ts";

export const auditSource = ({ v1 }: ServerClient): AuditSource => ({
  auditCheckpoints: async () => (await v1.audit.checkpoints.$get()).records,
  auditPage: (log, from) => v1.audit.records.$get({ query: { log, from } }),
});
