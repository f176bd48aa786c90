// Stops a step of `meshctl ca rotate` that would cut off a cluster. A step that only may do so needs a confirmation.
import { sharesRoot } from "#agent/api/operator/clusters.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { requireConfirmation } from "#cli/change/risks.ts";
import type { ServerClient } from "#cli/client/server-client.ts";

const GUIDE = "see /usr/share/doc/ironmesh/docs/tasks/istio.md#rotate-the-root";

/** Each text continues "cluster NAME". The servers cannot see the certificates that pods hold now. */
const RISKS = {
  compromised: "is cut off until its istiod issues under the new root",
  resume: "is cut off unless its istiod issues under the new root, and all its pods have renewed",
  abort: "is cut off if its istiod already issues under the new root",
};

/** The response to a compromise only warns, because nothing may delay it. */
export async function confirmForClusters(
  terminal: Terminal,
  client: ServerClient,
  step: "start" | keyof typeof RISKS,
  options: { readonly yes?: true; readonly skipCheck?: true },
): Promise<void> {
  const { clusters } = await client.v1.clusters.$get();
  const affected = clusters.filter(({ spec }) => spec !== undefined && sharesRoot(spec));
  if (affected.length === 0) return;
  for (const { name } of affected) {
    if (step === "start")
      throw new CommandFailure(
        `nothing was changed: cluster ${name} must move to the new root during a pause`,
        `add --pause, and --cacerts or --root-key-out: ${GUIDE}`,
      );
    if (step === "resume" && !options.skipCheck) await requirePassedCheck(client, name);
    terminal.err(`warning: cluster ${name} ${RISKS[step]}`);
  }
  terminal.err(GUIDE);
  if (step !== "compromised" && !options.yes)
    await requireConfirmation(terminal, "step can cut off a cluster", "--yes");
}

async function requirePassedCheck(client: ServerClient, name: string): Promise<void> {
  const { findings } = await client.v1.clusters[":name"].check.$post({ param: { name }, json: {} });
  const failed = findings.find(({ level, check }) => level === "error" && check !== "route");
  if (failed !== undefined)
    throw new CommandFailure(
      `nothing was changed: cluster ${name}: ${failed.message}`,
      `${failed.hint}; or accept its outage with --skip-check`,
    );
}
