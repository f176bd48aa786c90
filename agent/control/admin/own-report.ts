// Builds this agent's HostReport. Loaded when a server first requests one.
import { availableParallelism, loadavg } from "node:os";
import type { HostReport } from "#agent/api/messages/host-report.ts";
import type { AgentCertificate, AgentStatus } from "#agent/api/session/admin.ts";
import {
  REPORT_CERTIFICATES_MAX,
  REPORT_PROBLEMS_MAX,
  REPORT_TEXT_CHARS_MAX,
} from "#agent/api/session/host-report.ts";

/** Truncates lists and texts to the limits that the server enforces. */
export function ownReport(
  status: AgentStatus,
  certificates: readonly AgentCertificate[],
): HostReport {
  const { backend, mode, isApplied, problem, missing = [], conflicts = [] } = status.redirect;
  const problems = [...(problem === undefined ? [] : [problem]), ...missing, ...conflicts];
  return {
    uptimeSeconds: status.uptimeSeconds,
    loadAverage: loadavg()[0] ?? 0,
    cores: availableParallelism(),
    residentBytes: process.memoryUsage.rss(),
    openConnections: Math.max(0, status.openConnections),
    threads: status.workers,
    redirect: { backend, mode, isApplied },
    problems: problems
      .slice(0, REPORT_PROBLEMS_MAX)
      .map((text) => text.slice(0, REPORT_TEXT_CHARS_MAX)),
    certificates: certificates
      .slice(0, REPORT_CERTIFICATES_MAX)
      .map(({ identity, issuedAtMs, notAfterMs }) => ({ identity, issuedAtMs, notAfterMs })),
  };
}
