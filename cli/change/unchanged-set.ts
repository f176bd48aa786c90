// Lets the `apply` of a large set end at a dry run that changes nothing, so that the server validates
// the set only once. The other effects of a commit are obtained or ruled out before the dry run.
import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { hasEnded } from "#agent/api/operator/change-phases.ts";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { flag } from "#cli/client/typed-routes.ts";
import type { ChangeOptions } from "./change-options.ts";

/** The commit of a smaller set costs less than the three requests below. */
export const LARGE_SET = 100;

/** Returns the commit's response for the plan of a dry run. Undefined: the commit is needed. */
type Shortcut = (plan: ApplyResponse) => ApplyResponse | undefined;

/** Call it before the dry run. Rejects if the operator may not write, or the store is unavailable. */
export async function prepareShortcut(
  { v1 }: ServerClient,
  resources: readonly ResourceDocument[],
  { dryRun, force, confirm }: ChangeOptions,
): Promise<Shortcut | undefined> {
  // A commit also confirms earlier gaps, and stores a Wasm module that the server has lost.
  if (dryRun || resources.length < LARGE_SET || confirm?.includes("no-effect")) return undefined;
  if (resources.flatMap(pluginCodesOf).some(({ is }) => is === "wasm")) return undefined;
  // Unlike a dry run, an empty commit checks the role and updates the server's replica.
  const query = { force: flag(force), now: "1" } as const;
  const current = await v1.apply.$post({ json: { documents: [] }, query });
  // An unchanged resource conflicts with its pending change.
  const pending = [...(await v1.stages.$get()).changes, ...(await v1.adoption.steps.$get()).steps];
  if (!pending.every(hasEnded)) return undefined;
  return ({ epoch, version, results, warnings }) => {
    // The client may have switched to another server.
    const isCurrent = epoch === current.epoch && version >= current.version;
    const isUnchanged = results.every(({ change }) => change === "unchanged");
    return isCurrent && isUnchanged ? { epoch, version, results, warnings } : undefined;
  };
}
