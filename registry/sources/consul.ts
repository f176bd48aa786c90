// Discovery source for Consul's catalog. catalog/consul-discovery.ts validates the data and handles
// retries.
import { discoverServices } from "../catalog/consul-discovery.ts";
import { ConsulCatalogApi } from "../consul/catalog-api.ts";
import { type ConsulAccess, openConsulClient } from "../store/open-consul.ts";
import type { Source, SourceDeps } from "./source.ts";

type Config = ConsulAccess & { readonly name: string; readonly namespace?: string | undefined };

export const consulSource = ({ name, namespace, ...access }: Config, deps: SourceDeps): Source => ({
  name,
  type: "consul",
  async run(sink, signal) {
    const consul = openConsulClient(access);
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
