// Requires a confirmation for a change of a host's record that takes Workloads from the host, if
// live calls would fail. Removals, grants, labels and a host's own leave share this check.

import type { Context } from "hono";
import { readWorkload } from "#agent/api/resource.ts";
import { accountOf } from "#agent/api/schema/spiffe.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import type { ComputeHosts } from "#registry/changes/host-changes.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { isConfirmed, refuseUnconfirmed } from "#registry/http/broken-calls.ts";
import { type ErrorResponse, noVersion } from "#registry/http/errors.ts";
import { withGroupMembers } from "#registry/model/group-members.ts";
import { withSelectedHosts } from "#registry/model/selected-hosts.ts";
import type { HostRecord, MeshState, Store } from "#registry/store/store.ts";

export interface LossCheckDeps {
  readonly mesh: Mesh;
  readonly store: Store;
  /** See registry/drain/lost-workloads.ts. */
  findBrokenCalls(current: Candidate, host: string, lost: readonly string[]): Promise<string[]>;
}

/** Returns the response that rejects the change. A confirmed request waits for no host. */
export async function checkLostWorkloads(
  c: Context,
  name: string,
  compute: ComputeHosts,
  deps: LossCheckDeps,
): Promise<ErrorResponse | undefined> {
  if (isConfirmed(c)) return undefined;
  const current = await deps.mesh.current();
  if (!current.ok) return noVersion(c);
  // Unlike the candidate's state, it has the Workloads' selectors.
  const stored = await deps.store.state();
  const change = compute(stored.hosts);
  if (change === undefined || change.actions.length === 0) return undefined;
  const lost = lostWorkloads(stored, current.value, name, change.putHosts[0]);
  const effects = await deps.findBrokenCalls(current.value, name, lost);
  return effects.length === 0 ? undefined : refuseUnconfirmed(c, effects);
}

/** `after` is undefined for a removal. */
function lostWorkloads(
  state: MeshState,
  { publication }: Candidate,
  host: string,
  after: HostRecord | undefined,
): string[] {
  const hosts = state.hosts.flatMap((one) => (one.name === host ? (after ?? []) : one));
  const [had, has] = [state, { ...state, hosts }].map(
    (one) => new Set(workloadsByHost(one).get(host)),
  );
  return [...publication.facts.workloads].flatMap(({ namespace, name, identity, hosts }) => {
    const title = `${namespace}/${name}`;
    // A platform's tasks are in neither set, and depend only on the grant.
    const stays =
      after?.serviceAccounts.includes(accountOf(identity) ?? "") &&
      had?.has(title) === has?.has(title);
    return hosts.has(host) && !stays ? title : [];
  });
}

/** Host name to `NAMESPACE/NAME` of its Workloads. */
export function workloadsByHost(state: MeshState): ReadonlyMap<string, readonly string[]> {
  const found = new Map<string, string[]>();
  for (const { document } of withGroupMembers(withSelectedHosts(state)).resources) {
    if (document.kind !== "Workload") continue;
    const { namespace, name } = document.metadata;
    for (const host of readWorkload(document).hosts) addTo(found, host, `${namespace}/${name}`);
  }
  return found;
}
