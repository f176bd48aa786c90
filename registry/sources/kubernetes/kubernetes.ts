// Discovery source for Kubernetes. It only reads the cluster.
import type * as z from "zod";
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { Source, SourceDeps } from "#registry/sources/source.ts";
import { kubernetesClient } from "./client.ts";
import { ClusterIndex } from "./cluster-index.ts";
import { Collection } from "./collection.ts";
import { KINDS, type Kind, type ObjectOf } from "./objects.ts";
import { ClusterServices } from "./services.ts";

const NAMESPACED = [
  "services",
  "endpointslices",
  "pods",
  "gateways",
  "peerauthentications",
] as const;

type Config = ClusterCredentials &
  NonNullable<KubernetesClusterSpec["discovery"]> &
  Pick<KubernetesClusterSpec, "istioNamespace"> & { readonly name: string };

export function kubernetesSource(config: Config, deps: SourceDeps): Source {
  const client = kubernetesClient(
    config,
    `list and watch on ${Object.keys(KINDS).join(", ")}`,
    deps.timers,
  );
  return {
    name: config.name,
    type: "kubernetes",
    async run(sink, signal) {
      const { namespaces, labelSelector, istioNamespace = ROOT_NAMESPACE } = config;
      const index = new ClusterIndex(istioNamespace);
      const follow = (kind: Kind, namespace?: string) => {
        const { api } = KINDS[kind];
        const schema: z.ZodType<ObjectOf<Kind>> = KINDS[kind].schema;
        const prefix = namespace === undefined ? "" : `${namespace}/`;
        const url = new URL(`${api}/${prefix && `namespaces/${prefix}`}${kind}`, config.address);
        // Filter only Services: generated slices have their Service's labels, but hand-written
        // ones do not.
        if (kind === "services" && labelSelector !== undefined)
          url.searchParams.set("labelSelector", labelSelector);
        if (kind === "namespaces")
          url.searchParams.set("labelSelector", `kubernetes.io/metadata.name in (${namespaces})`);
        const optionalApi = kind === "gateways" || kind === "peerauthentications" ? api : undefined;
        return new Collection(
          {
            url,
            schema,
            optionalApi,
            onObject: (name, object) => index.set(kind, prefix + name, object),
          },
          { client, signal, timers: deps.timers },
        );
      };
      const all = [
        follow("namespaces"),
        follow("nodes"),
        ...NAMESPACED.flatMap((kind) => namespaces.map((namespace) => follow(kind, namespace))),
        ...(namespaces.includes(istioNamespace)
          ? []
          : [follow("peerauthentications", istioNamespace)]),
      ];
      const services = new ClusterServices(config.meshNamespace, index);
      const read = () => {
        const part = services.read();
        return { ...part, notes: [...part.notes, ...all.flatMap(({ notes }) => notes)] };
      };
      // Nothing is reported before all lists are complete, so a restart changes no endpoint.
      await Promise.all(all.map((collection) => collection.list()));
      sink.changed(read);
      await Promise.all(all.map((collection) => collection.watch(() => sink.changed(read))));
    },
  };
}
