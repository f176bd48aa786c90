// Formats a cluster's findings like those of `meshctl check`.
import type { ClusterFinding } from "#agent/api/operator/clusters.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { reportText } from "#cli/check/report.ts";

export const clusterReport = (findings: readonly ClusterFinding[], { isColour }: Terminal) =>
  findings.length === 0
    ? Promise.resolve("nothing was checked, because the cluster has no token")
    : reportText(
        findings.map((finding) => ({ ...finding, group: "cluster" })),
        { onlyProblems: false, isColour },
      );
