// Audit filter: logs and counts the matches of AUDIT and dry-run policies. It never denies.
import { hasAuditOrDryRun } from "#agent/policy/authorization-rules.ts";
import type { FilterFactory } from "./factory.ts";

export const audit: FilterFactory = {
  create(workload, _port, { policyLog }) {
    if (!hasAuditOrDryRun(workload.authorization)) return undefined;
    return {
      onRequest({ hasPassed, caller, inbound, view }) {
        if (hasPassed) return undefined;
        const { reached: destination, serverName } = inbound;
        policyLog.record(workload, { caller, destination, request: view, serverName });
        return undefined;
      },
    };
  },
};
