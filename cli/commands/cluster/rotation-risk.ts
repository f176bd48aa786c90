// Stops a step of `meshctl ca rotate` that would cut off a cluster, unless the operator confirms it.
import { sharesRoot } from "#agent/api/operator/clusters.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { requireConfirmation } from "#cli/change/risks.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { clean } from "#cli/output/output.ts";

/** Each text continues "cluster NAME". The servers cannot see the certificates that pods hold now. */
const RISKS = {
  start:
    "lacks the new root, so its pods and the hosts will reject each other: rotate with --pause",
  compromised: "is cut off until its istiod issues under the new root",
  resume: "is cut off unless its istiod issues under the new root, and all its pods have renewed",
  abort: "is cut off if its istiod already issues under the new root",
};

/** The response to a compromise only warns, because nothing may delay it. */
export async function confirmForClusters(
  terminal: Terminal,
  client: ServerClient,
  step: keyof typeof RISKS,
  isConfirmed = false,
): Promise<void> {
  const { clusters } = await client.v1.clusters.$get();
  const affected = clusters.filter(({ spec }) => spec !== undefined && sharesRoot(spec));
  if (affected.length === 0) return;
  for (const { name } of affected) {
    terminal.err(clean(`warning: cluster ${name} ${RISKS[step]}`));
    if (step !== "resume") continue;
    const { findings } = await client.v1.clusters[":name"].check.$post({
      param: { name },
      json: {},
    });
    for (const { level, message } of findings)
      if (level === "error") terminal.err(clean(`warning: cluster ${name}: ${message}`));
  }
  terminal.err("see /usr/share/doc/ironmesh/docs/tasks/istio.md#rotate-the-root");
  if (step !== "compromised" && !isConfirmed)
    await requireConfirmation(terminal, "step can cut off a cluster", "--yes");
}
