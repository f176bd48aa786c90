// Grants the accounts of delegated Workloads to their hosts, and takes them back when no Workload
// there uses them. It never touches an admin's grant, and never renews one that an admin withdrew. Pure.

import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { HOST_ACCOUNTS_MAX } from "#registry/ca/join-tokens.ts";
import { documentsOf, ofKind } from "#registry/model/document-index.ts";
import { indexer } from "#registry/model/incremental.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { type PendingTransition, withOverlay } from "#registry/pending/pending-change.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import { isPlacedOn } from "./claims.ts";
import { isDelegated } from "./limits.ts";

/** By `NAMESPACE HOST`. Those with a selector are also under `NAMESPACE *`. */
const byPlace = indexer((document: ResourceDocument) => {
  if (document.kind !== "Workload") return [];
  const { hosts, hostSelector } = readWorkload(document);
  const places = new Set(hostSelector === undefined ? hosts : [...hosts, "*"]);
  return places.values().map((place) => `${document.metadata.namespace} ${place}`);
});

export const hasDelegations = ({ resources }: MeshState): boolean =>
  ofKind(documentsOf(resources), "Delegation").length > 0;

/** Adds the grants that follow from the change. `after` returns the state with the change. */
export function withDelegatedGrants<T extends PendingTransition>(
  before: MeshState,
  change: T,
  after: () => MeshState,
): T {
  const isUnused = () =>
    !hasDelegations(before) &&
    !change.put.some(({ kind }) => kind === "Delegation") &&
    !before.hosts.some(({ delegatedAccounts }) => delegatedAccounts);
  if (change.actions.length === 0 || isUnused()) return change;
  const state = after();
  const [old, now] = [pendingOf(before), pendingOf(state)];
  const startedOrEnded = [...old, ...now].filter(
    ({ record: { id } }) => ![old, now].every((all) => all.some(({ record }) => record.id === id)),
  );
  const namespaces = [change, ...startedOrEnded.map(({ record }) => record)]
    .flatMap(({ put, remove }) => [
      ...put.map(({ kind, metadata }) => ({ kind, ...metadata })),
      ...remove,
    ])
    .filter(({ kind }) => ["Workload", "Delegation", "ServiceEntry", "Sidecar"].includes(kind))
    .map(({ namespace }) => namespace);
  const hosts = new Set(change.putHosts.map(({ name }) => name));
  const { putHosts, actions } = delegatedGrants(state, { hosts, namespaces }, before);
  if (putHosts.length === 0) return change;
  const byName = new Map([...change.putHosts, ...putHosts].map((host) => [host.name, host]));
  return { ...change, putHosts: [...byName.values()], actions: [...change.actions, ...actions] };
}

/** Examines all namespaces on the given hosts, and the given namespaces on all hosts. */
export function delegatedGrants(
  state: MeshState,
  changed: { readonly hosts: ReadonlySet<string>; readonly namespaces: readonly string[] },
  before = state,
): PendingTransition {
  // Hosts run a pending change's Workloads before those are stored.
  const views = [...new Set([state, withOverlay(state, pendingOf(state))])].map(({ resources }) =>
    documentsOf(resources),
  );
  const teams = views.flatMap((all) =>
    ofKind(all, "Delegation").map(({ metadata }) => metadata.namespace),
  );
  const verdicts = views.map(() => new Map<ResourceDocument, boolean>());
  const accountsOn = (host: HostRecord, namespace: string) =>
    views.flatMap((all, at) =>
      [host.name, "*"]
        .flatMap((place) => byPlace(all)(`${namespace} ${place}`))
        .filter((one) => isPlacedOn(readWorkload(one), host))
        .map((one) => ({
          account: `${namespace}/${readWorkload(one).serviceAccount}`,
          isWanted: verdicts[at]?.getOrInsertComputed(one, () => isDelegated(one, all)) === true,
        })),
    );
  const held = new Map(before.hosts.map((host) => [host.name, host.serviceAccounts]));
  const touched = new Set(changed.namespaces);
  const changes = state.hosts.flatMap((host) => {
    const known = new Set([...teams, ...(host.delegatedAccounts ?? []).map(namespaceOf)]);
    const namespaces = changed.hosts.has(host.name) ? known : known.intersection(touched);
    if (namespaces.size === 0) return [];
    const used = [...namespaces].flatMap((namespace) => accountsOn(host, namespace));
    return regranted(host, held.get(host.name) ?? [], namespaces, used) ?? [];
  });
  const putHosts = changes.map(({ host }) => host);
  return { put: [], remove: [], putHosts, actions: changes.flatMap(({ actions }) => actions) };
}

const namespaceOf = (account: string): string => account.split("/")[0] ?? "";

/** `had`: the host's accounts before the change, which may be an admin's withdrawal of one. */
function regranted(
  { delegatedAccounts: marks = [], ...host }: HostRecord,
  had: readonly string[],
  namespaces: ReadonlySet<string>,
  used: readonly { readonly account: string; readonly isWanted: boolean }[],
) {
  const { name, serviceAccounts: has, withdrawnAtMs = {} } = host;
  const own = marks.filter((one) => had.includes(one));
  const taken = own.filter(
    (one) =>
      has.includes(one) &&
      namespaces.has(namespaceOf(one)) &&
      !used.some(({ account }) => account === one),
  );
  const kept = has.filter((one) => !taken.includes(one));
  const added = [...new Set(used.flatMap(({ account, isWanted }) => (isWanted ? account : [])))]
    .filter((one) => !has.includes(one) && !had.includes(one) && withdrawnAtMs[one] === undefined)
    .slice(0, Math.max(0, HOST_ACCOUNTS_MAX - kept.length));
  if (added.length + taken.length === 0 && own.length === marks.length) return undefined;
  const delegatedAccounts = [...own.filter((one) => !taken.includes(one)), ...added];
  const marked = delegatedAccounts.length === 0 ? {} : { delegatedAccounts };
  return {
    host: { ...host, ...marked, serviceAccounts: [...kept, ...added] },
    actions: [
      ...added.map((one) => `grant ${one} to host ${name} by its Delegation`),
      ...taken.map((one) => `take ${one} from host ${name}, where no Workload uses it`),
    ],
  };
}
