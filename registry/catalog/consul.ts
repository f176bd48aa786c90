// Starts publishing the mesh's services to Consul's catalog (consul-publisher.ts). The opposite
// direction is a source: registry/sources/consul.ts.
import { ConsulCatalogApi } from "#registry/consul/catalog-api.ts";
import type { ConsulClient } from "#registry/consul/client.ts";
import { ConsulPublisher, type PublisherDeps } from "./consul-publisher.ts";

export interface ConsulCatalogLink extends Pick<ConsulPublisher, "seenByOthers"> {
  /** Messages about the items that Consul rejects. Only the publishing server has any. */
  rejections(): readonly string[];
  end(): Promise<void>;
}

/**
 * Starts the publisher, which retries while Consul is unavailable. `prefix` is the KV path under
 * which servers list their connected hosts.
 */
export function publishToConsul(
  prefix: string,
  deps: Omit<PublisherDeps, "api"> & { readonly consul: ConsulClient },
): ConsulCatalogLink {
  const publisher = new ConsulPublisher(prefix, {
    ...deps,
    api: new ConsulCatalogApi(deps.consul),
  });
  publisher.start();
  return {
    seenByOthers: () => publisher.seenByOthers(),
    rejections: () => publisher.rejections,
    end: () => publisher.stop(),
  };
}
