// Discovery source for Consul's catalog. catalog/consul-discovery.ts validates the data and handles
// retries.

import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import type { ConsulAccess, SettingNames } from "#agent/io/consul/access.ts";
import { discoverServices } from "#registry/catalog/consul-discovery.ts";
import { ConsulCatalogApi } from "#registry/consul/catalog-api.ts";
import { openConsulClient } from "#registry/store/open-consul.ts";
import type { Source, SourceDeps } from "./source.ts";

type Config = ConsulAccess & { readonly name: string; readonly namespace?: string | undefined };

/** The fields in sources-file.ts. */
const FIELDS: SettingNames = {
  url: "the source's address",
  tokenFile: "the source's tokenFile",
  caFile: "the source's caFile",
  certFile: "the source's certFile",
  keyFile: "keyFile",
  serverName: "the source's serverName",
};

export const consulSource = ({ name, namespace, ...access }: Config, deps: SourceDeps): Source => ({
  name,
  type: "consul",
  async run(sink, signal) {
    const consul = openConsulClient(access, name === REGISTRY_SOURCE ? undefined : FIELDS);
    const stop = discoverServices({
      ...deps,
      api: new ConsulCatalogApi(consul),
      known: async () => (await sink.stored()).services,
      discover: (found, notes) => {
        const services = found.map((one) =>
          namespace === undefined ? one : { ...one, namespace },
        );
        sink.changed(() => ({ services, tasks: [], notes }));
        return Promise.resolve();
      },
      onFailure: sink.unavailable,
    });
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    stop();
    consul.close();
  },
});
