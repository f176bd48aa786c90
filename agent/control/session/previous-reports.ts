// The forms of reports that a config server of the previous release accepts.

import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import type { WarningsReport } from "#agent/api/messages/host-report.ts";

export const withoutFaults = (report: EdgeReport): EdgeReport => ({
  ...report,
  edges: report.edges.map(({ faults: _, ...edge }) => edge),
});

export const withoutPeers = (report: WarningsReport): WarningsReport => ({
  ...report,
  warnings: report.warnings.map(({ peers: _, ...warning }) => warning),
});
