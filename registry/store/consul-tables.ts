// Converts the rows of all buckets to the tables of the Store interface, in the same order as the
// embedded store.
import type { DiscoveredService, DiscoveredTask } from "#agent/api/operator/discovered.ts";
import type { Revocation } from "#agent/api/session/revocations.ts";
import type { Bucket } from "./consul-pages.ts";
import type {
  Allocation,
  HostRecord,
  OperatorRecord,
  SealedSecret,
  StagedRecord,
  StoredResource,
  TokenRecord,
} from "./store.ts";

export interface MeshTables {
  readonly resources: readonly StoredResource[];
  readonly hosts: readonly HostRecord[];
  readonly hostsByName: ReadonlyMap<string, HostRecord>;
  readonly allocations: readonly Allocation[];
  readonly discovered: readonly DiscoveredService[];
  readonly tasks: readonly DiscoveredTask[];
  readonly revocations: readonly Revocation[];
  readonly staged: readonly StagedRecord[];
  readonly operators: readonly OperatorRecord[];
  /** By the hash of its secret. */
  readonly tokens: ReadonlyMap<string, TokenRecord>;
  readonly secrets: readonly SealedSecret[];
}

/**
 * Rows are not validated: the sealed head has their pages' hashes, so one of the mesh's servers
 * wrote them.
 */
export function tablesOf(buckets: Iterable<Bucket>): MeshTables {
  const rows = [...buckets].flatMap((bucket) => [...bucket.values()]);
  const all = <T>(...tables: string[]): readonly (readonly [key: string, value: T])[] =>
    rows
      .filter(([of]) => tables.includes(of))
      .map(([, key, value]) => [key, value as T] as const)
      .sort(([a], [b]) => (a < b ? -1 : 1));
  const values = <T>(...tables: string[]): readonly T[] =>
    all<T>(...tables).map(([, value]) => value);
  const hosts = values<HostRecord>("host");
  return {
    resources: values<StoredResource>("resource"),
    hosts,
    hostsByName: new Map(hosts.map((host) => [host.name, host])),
    allocations: [...values<Allocation>("allocation")].sort((a, b) => a.index - b.index),
    discovered: values<DiscoveredService>("discovered"),
    tasks: values<DiscoveredTask>("task"),
    revocations: values<Revocation>("revocation"),
    staged: values<StagedRecord>("staged"),
    operators: values<OperatorRecord>("operator"),
    tokens: new Map(all<TokenRecord>("token")),
    secrets: values<SealedSecret>("secret"),
  };
}
