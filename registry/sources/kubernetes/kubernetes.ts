// Discovery source for Kubernetes. It only reads the cluster.
import type * as z from "zod";
import type { Source, SourceDeps } from "#registry/sources/source.ts";
import type { KubernetesConfig } from "#registry/sources/sources-file.ts";
import { kubernetesClient } from "./client.ts";
import { Collection } from "./collection.ts";
import { endpointSlice, kubernetesService, partOfCluster } from "./services.ts";

type Config = KubernetesConfig & { readonly name: string; readonly namespace: string | undefined };

export function kubernetesSource(config: Config, deps: SourceDeps): Source {
  const client = kubernetesClient(
    config,
    "list and watch on services and endpointslices",
    deps.timers,
  );
  return {
    name: config.name,
    type: "kubernetes",
    async run(sink, signal) {
      const follow = <T>(api: string, plural: string, schema: z.ZodType<T>): Collection<T>[] =>
        config.namespaces.map((namespace) => {
          const url = new URL(`${api}/namespaces/${namespace}/${plural}`, config.address);
          // Filter only Services: generated slices have their Service's labels, but hand-written
          // ones do not.
          if (plural === "services" && config.labelSelector !== undefined)
            url.searchParams.set("labelSelector", config.labelSelector);
          return new Collection({ url, schema }, { client, signal, timers: deps.timers });
        });
      const services = follow("/api/v1", "services", kubernetesService);
      const slices = follow("/apis/discovery.k8s.io/v1", "endpointslices", endpointSlice);
      const all = [...services, ...slices];
      const read = () => {
        const objects = <T>(of: Collection<T>[]): T[] => of.flatMap((one) => one.objects);
        const part = partOfCluster(objects(services), objects(slices), config.namespace);
        return { ...part, notes: [...part.notes, ...all.flatMap((one) => one.notes)] };
      };
      await Promise.all(all.map((one) => one.list()));
      sink.changed(read);
      await Promise.all(all.map((one) => one.watch(() => sink.changed(read))));
    },
  };
}
