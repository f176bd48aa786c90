// Closes each Workload on the hosts that lack its grant. A withdrawn grant removes no Workload from its
// host, because the ports would then be undeclared and open. Pure.
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { CLOSED_ANNOTATION } from "#agent/contracts/hosts/task-mark.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";

/** True if the host has the grant, or has lost it since this WorkloadGroup or TaskWorkload was created. */
export const isOrWasGranted = (host: HostRecord, account: string, { metadata }: ResourceDocument) =>
  host.serviceAccounts.includes(account) ||
  (host.withdrawnAtMs?.[account] ?? -1) >= (Date.parse(metadata.creationTimestamp ?? "") || 0);

export function withClosedWorkloads(state: MeshState): MeshState {
  const grants = new Map(state.hosts.map(({ name, serviceAccounts }) => [name, serviceAccounts]));
  const resources = state.resources.map((row) => {
    if (row.document.kind !== "Workload") return row;
    const { hosts, serviceAccount } = readWorkload(row.document);
    const account = `${row.document.metadata.namespace}/${serviceAccount}`;
    const closed = hosts.filter((host) => grants.get(host)?.includes(account) === false);
    return closed.length === 0 ? row : { ...row, document: closedOn(row.document, closed) };
  });
  return resources.every((row, i) => row === state.resources[i]) ? state : { ...state, resources };
}

export function closedOn(workload: ResourceDocument, hosts: readonly string[]): ResourceDocument {
  const annotations = { ...workload.metadata.annotations, [CLOSED_ANNOTATION]: hosts.join() };
  return { ...workload, metadata: { ...workload.metadata, annotations } };
}
