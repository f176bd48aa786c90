// Requires a confirmation for a change of a host's record that takes Workloads from the host or adds
// some, if live calls would fail. Removals, grants, labels and a host's own leave share this check.

import type { Context } from "hono";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { qualifiedNameOf, readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { accountOf } from "#agent/api/schema/spiffe.ts";
import { isDrainedBy } from "#agent/api/session/drain.ts";
import { addTo } from "#agent/base/add-to.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import type { ComputeHosts } from "#registry/changes/host-changes.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import type { Refusal } from "#registry/changes/plan/change.ts";
import { isConfirmed, refuseUnconfirmed } from "#registry/http/broken-calls.ts";
import { type ErrorResponse, noVersion } from "#registry/http/errors.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { withGroupMembers } from "#registry/model/group-members.ts";
import { withSelectedHosts } from "#registry/model/selected-hosts.ts";
import type { HostRecord, MeshState, Store } from "#registry/store/store.ts";

export interface LossCheckDeps {
  readonly mesh: Mesh;
  readonly store: Store;
  /** See registry/drain/lost-workloads.ts. */
  findBrokenCalls(
    current: Candidate,
    host: string,
    lost: readonly string[],
    gained: readonly ResourceDocument[],
  ): Promise<string[]>;
}

const CHECKS_MAX = 8;

/**
 * Stores the change, or returns the response that rejects it. The check waits for agents, so it runs
 * before the transaction. It runs again if a host has changed meanwhile, as through another server.
 */
export async function changeHostChecked(
  c: Context<OperatorEnv>,
  name: string,
  compute: ComputeHosts,
  deps: LossCheckDeps,
): Promise<ErrorResponse | Result<ApplyResponse, Refusal>> {
  for (let check = 0; check < CHECKS_MAX; check++) {
    const checked = new Set(
      isConfirmed(c) ? [] : (await deps.store.state()).hosts.map(placementOf),
    );
    const unconfirmed = await checkLostWorkloads(c, name, compute, deps);
    if (unconfirmed !== undefined) return unconfirmed;
    let isCurrent = true;
    const stored = await deps.mesh.changeHosts(c.get("operator"), (hosts) => {
      isCurrent = checked.isSubsetOf(new Set(hosts.map(placementOf)));
      return isCurrent ? compute(hosts) : undefined;
    });
    if (isCurrent) return stored;
  }
  return err({ code: "conflict", problems: [] });
}

/** The parts of a host's record that decide which Workloads serve on it. */
const placementOf = ({ name, serviceAccounts, labels, drained }: HostRecord): string =>
  JSON.stringify([name, serviceAccounts, labels, drained]);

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
  const { lost, gained } = changedWorkloads(stored, current.value, name, change.putHosts[0]);
  const effects = await deps.findBrokenCalls(current.value, name, lost, gained);
  return effects.length === 0 ? undefined : refuseUnconfirmed(c, effects);
}

/** `after` is undefined for a removal. */
function changedWorkloads(
  state: MeshState,
  { publication: { facts } }: Candidate,
  host: string,
  after: HostRecord | undefined,
) {
  const hosts = state.hosts.flatMap((one) => (one.name === host ? (after ?? []) : one));
  const [had = [], has = []] = [state, { ...state, hosts }].map((one) =>
    workloadsIn(one).filter((document) => readWorkload(document).hosts.includes(host)),
  );
  const moved = new Set(had.map(qualifiedNameOf)).symmetricDifference(
    new Set(has.map(qualifiedNameOf)),
  );
  const isGranted = (account = "") => after?.serviceAccounts.includes(account) === true;
  const lost = [...facts.workloads].flatMap(({ namespace, name, identity, hosts }) => {
    const title = `${namespace}/${name}`;
    // A platform's tasks are in neither list, and depend only on the grant.
    return hosts.has(host) && (moved.has(title) || !isGranted(accountOf(identity))) ? title : [];
  });
  const gained = has.filter(
    (one) =>
      isGranted(`${one.metadata.namespace}/${readWorkload(one).serviceAccount}`) &&
      !facts.workloadNamed(qualifiedNameOf(one))?.hosts.has(host) &&
      !isDrainedBy(after?.drained, qualifiedNameOf(one)),
  );
  return { lost, gained };
}

const workloadsIn = (state: MeshState): ResourceDocument[] =>
  withGroupMembers(withSelectedHosts(state)).resources.flatMap(({ document }) =>
    document.kind === "Workload" ? document : [],
  );

/** Host name to `NAMESPACE/NAME` of its Workloads. */
export function workloadsByHost(state: MeshState): ReadonlyMap<string, readonly string[]> {
  const found = new Map<string, string[]>();
  for (const document of workloadsIn(state))
    for (const host of readWorkload(document).hosts) addTo(found, host, qualifiedNameOf(document));
  return found;
}
