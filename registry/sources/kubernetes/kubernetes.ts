// Discovery source for Kubernetes. It only reads the cluster.
import type * as z from "zod";
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { Part, Source, SourceDeps } from "#registry/sources/source.ts";
import { cidrFilter } from "./cidrs.ts";
import { kubernetesClient } from "./client.ts";
import { ClusterBudget } from "./cluster-budget.ts";
import { ClusterIndex } from "./cluster-index.ts";
import { Collection } from "./collection.ts";
import { KINDS, type Kind, type ObjectOf, weightOf } from "./objects.ts";
import { ClusterServices } from "./services.ts";
import { TenantCollection } from "./tenant-collection.ts";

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
    listsConsistently: true,
    async run(sink, signal) {
      const { namespaces, labelSelector, istioNamespace = ROOT_NAMESPACE } = config;
      const index = new ClusterIndex(istioNamespace);
      const budget = new ClusterBudget();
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
            // An API server must not add services to namespaces that the admin has not listed.
            schema: schema.refine(({ metadata }) => metadata.namespace === (namespace ?? "")),
            optionalApi,
            weightOf: (object) => weightOf(kind, object),
            onObject: (name, object) => index.set(kind, prefix + name, object),
          },
          { client, budget, signal, timers: deps.timers },
        );
      };
      const shared = [
        follow("namespaces"),
        follow("nodes"),
        follow("peerauthentications", istioNamespace),
      ];
      const ofTenants = namespaces.flatMap((namespace) =>
        NAMESPACED.filter(
          (kind) => kind !== "peerauthentications" || namespace !== istioNamespace,
        ).map(
          (kind) =>
            new TenantCollection(
              { namespace, collection: follow(kind, namespace) },
              { ...deps, signal },
            ),
        ),
      );
      const all = [...shared, ...ofTenants];
      const services = new ClusterServices(config.meshNamespace, index);
      const withinCidrs = cidrFilter(config.cidrs);
      const exists = (namespace: string) => index.objects.namespaces.has(namespace);
      const read = (stored: Part): Part => {
        const failed = ofTenants.filter(({ failure }) => failure !== undefined);
        const part = withinCidrs(
          services.read(
            failed.map(({ namespace }) => namespace),
            stored.services,
          ),
        );
        const absent = namespaces.flatMap((name) =>
          exists(name) ? [] : `namespace ${name} does not exist`,
        );
        return {
          ...part,
          notes: [...absent, ...part.notes, ...all.flatMap(({ notes }) => notes)],
          failure: failed.find(({ namespace }) => exists(namespace))?.failure,
        };
      };
      // Nothing is reported before all lists have ended, so a restart changes no endpoint.
      await Promise.all(all.map((collection) => collection.list()));
      sink.changed(read);
      await Promise.all(all.map((collection) => collection.watch(() => sink.changed(read))));
    },
  };
}
