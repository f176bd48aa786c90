// Compares the status of a restored store's Rollouts with the hosts' evidence. No apply can repeat
// a rollback or a step, so a confirmation stores them. Pure.

import type { RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import type { RestoreFinding } from "#agent/api/operator/restore.ts";
import { canonicalJson, refOf, titleOf } from "#agent/api/resource.ts";
import { rolloutStatusOf } from "#agent/api/schema/document.ts";
import type { MeshState } from "#registry/store/store.ts";
import type { Evidence } from "./evidence.ts";

export interface RecoveredRollout {
  /** `NAMESPACE/NAME` */
  readonly name: string;
  readonly stored: RolloutStatus;
  readonly onHosts: RolloutStatus;
  readonly finding: RestoreFinding;
}

/** The host with the newest version decides. A Rollout with another spec is a finding of its own. */
export function planRollouts(evidence: Evidence, state: MeshState): RecoveredRollout[] {
  const reported = new Map(
    evidence.newer
      .toReversed()
      .flatMap(({ resources = [] }) => resources.filter(({ kind }) => kind === "Rollout"))
      .map((document) => [refOf(document), document]),
  );
  return state.resources.flatMap(({ document }) => {
    const [found, { metadata }] = [reported.get(refOf(document)), document];
    const [stored, onHosts] = [rolloutStatusOf(document), rolloutStatusOf(found)];
    if (stored === undefined || onHosts === undefined || !replaces(onHosts, stored)) return [];
    if (canonicalJson(found?.spec) !== canonicalJson(document.spec)) return [];
    const finding = {
      subject: titleOf(document),
      found: `is ${onHosts.phase} at ${onHosts.weight} % on hosts`,
      effect: "the server stores this",
    };
    return { name: `${metadata.namespace}/${metadata.name}`, stored, onHosts, finding };
  });
}

/** A stored pause or abort gives way only to a rollback, or to a later step. */
function replaces(onHosts: RolloutStatus, stored: RolloutStatus): boolean {
  if (onHosts.phase === stored.phase && onHosts.step === stored.step) return false;
  const isStopped = stored.phase === "paused" || stored.phase === "rolled_back";
  return !isStopped || onHosts.phase === "rolled_back" || onHosts.sinceMs > stored.sinceMs;
}
