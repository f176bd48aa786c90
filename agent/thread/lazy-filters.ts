// Loads the HTTP filters that few meshes use, before the first snapshot that needs them.
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { LazyFilter } from "#agent/proxy/filters/factory.ts";

/** A filter, and a function that imports its code and installs it. */
export type FilterLoader = readonly [filter: LazyFilter, install: () => Promise<void>];

/** Returns undefined if the snapshot can be served at once. */
export function loadFilters(
  loaders: readonly FilterLoader[],
  snapshot: Snapshot,
  proxy: ProxyContext,
): Promise<unknown> | undefined {
  const missing = loaders.filter(([filter]) => filter.isMissing(snapshot, proxy));
  return missing.length === 0 ? undefined : Promise.all(missing.map(([, install]) => install()));
}
