// Connects the latest version of the mesh to Consul's catalog. The Consul code is loaded only if it
// is needed.
import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import type { ConsulCatalogLink } from "#registry/catalog/consul.ts";
import { memo } from "#registry/model/incremental.ts";
import { EMPTY_MESH_INDEX } from "#registry/model/mesh-index.ts";
import type { Hub } from "#registry/push/hub.ts";
import { storedPart } from "#registry/sources/part-change.ts";
import type { Store } from "#registry/store/store.ts";

/** Publishes the mesh's services to Consul's catalog. Undefined: Consul is not the registry. */
export async function startCatalogSync(
  access: ConsulAccess | undefined,
  { clock, timers, log }: RuntimeDeps,
  { store, hub }: { readonly store: Store; readonly hub: Hub },
): Promise<ConsulCatalogLink | undefined> {
  if (access === undefined) return undefined;
  const { publishToConsul } = await import("#registry/catalog/consul.ts");
  const { openConsulClient } = await import("#registry/store/open-consul.ts");
  const { PREFIX_DEFAULT } = await import("#registry/store/consul.ts");
  const consul = openConsulClient(access);
  const facts = () => hub.latest?.facts ?? EMPTY_MESH_INDEX;
  // A changed policy or route keeps the catalog, and then needs no comparison with Consul.
  const versionOf = memo((_catalog: object) => crypto.randomUUID());
  const link = publishToConsul(PREFIX_DEFAULT, {
    consul,
    clock,
    timers,
    random: new SeededRandom(clock.wallMs()),
    log,
    services: () => facts().services.values(),
    endpointsOf: (host) => facts().endpointsOf(host),
    version: () => versionOf(facts().catalog),
    connectedHosts: () => hub.connectedHosts,
    known: async () => storedPart(REGISTRY_SOURCE, await store.state()).services,
  });
  return {
    ...link,
    end: async () => {
      await link.end();
      consul.close();
    },
  };
}
