// Formats a cluster's findings like those of `meshctl check`.
import type { ClusterFinding } from "#agent/api/operator/clusters.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { reportLines } from "#cli/check/report.ts";

export const clusterReport = (findings: readonly ClusterFinding[], { isColour }: Terminal) =>
  findings.length === 0
    ? Promise.resolve("nothing was checked, because the cluster has no token")
    : reportLines(
        findings.map((finding) => ({ ...finding, group: "cluster" })),
        { onlyProblems: false, isColour },
      );
