// The fields of Kubernetes objects that the source reads. All others are dropped, so that a change
// to them, such as a container's restart count, causes no work. Fields that reach the agents have
// Kubernetes' own limits, because a hostile API server need not enforce them.
import * as z from "zod";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { listOf } from "#registry/sources/go-json.ts";

const port = z.int().min(1).max(65_535);
/** Kubernetes accepts several forms of one IPv6 address. */
const address = z
  .string()
  .overwrite((text) => (text.includes(":") && canonicalAddress(text)) || text);
/** Also `None`, or empty. */
const clusterIp = z.string().max(45);
const labels = z.record(z.string(), z.string()).default({});
const metadata = z.object({
  name: z.string(),
  namespace: z.string().default(""),
  creationTimestamp: z.string().default(""),
  labels: z.record(z.string(), z.string().max(63)).default({}),
});

const service = z.object({
  metadata,
  spec: z.object({
    type: z.string().optional(),
    clusterIP: clusterIp.optional(),
    clusterIPs: listOf(clusterIp).refine(({ length }) => length <= 2),
    ipFamilies: listOf(z.string()),
    selector: labels,
    ports: listOf(
      z.object({
        port,
        name: z.string().default(""),
        protocol: z.string().default("TCP"),
        appProtocol: z.string().default(""),
      }),
    ),
  }),
});

const slice = z.object({
  metadata,
  addressType: z.string(),
  ports: listOf(z.object({ port: port.nullish(), name: z.string().default("") })),
  endpoints: listOf(
    z.object({
      addresses: listOf(address),
      hostname: z.string().max(63).optional(),
      zone: z.string().max(63).optional(),
      conditions: z
        .object({ ready: z.boolean().nullish(), serving: z.boolean().nullish() })
        .default({}),
      targetRef: z
        .object({ kind: z.string(), namespace: z.string(), name: z.string(), uid: z.string() })
        .partial()
        .optional(),
    }),
  ),
});

const pod = z.object({
  metadata: metadata.extend({
    uid: z.string().optional(),
    annotations: z
      .object({
        "ambient.istio.io/redirection": z.string(),
        "sidecar.istio.io/status": z.string().transform(() => true),
        "sidecar.istio.io/interceptionMode": z.string(),
        "traffic.sidecar.istio.io/includeInboundPorts": z.string(),
        "traffic.sidecar.istio.io/excludeInboundPorts": z.string(),
      })
      .partial()
      .default({}),
  }),
  spec: z.object({
    serviceAccountName: z.string().max(253).default("default"),
    nodeName: z.string().default(""),
    hostNetwork: z.boolean().default(false),
  }),
  status: z
    .object({ phase: z.string().default(""), podIPs: listOf(z.object({ ip: address })) })
    // A pod that has ended still shows its address, which another pod may have by now.
    .transform(({ phase, podIPs }) => ({
      addresses: phase === "Succeeded" || phase === "Failed" ? [] : podIPs.map(({ ip }) => ip),
    })),
});

const allowedNamespaces = z.object({
  from: z.enum(["All", "Same", "Selector"]).optional(),
  selector: z
    .object({
      matchLabels: labels,
      matchExpressions: listOf(
        z.object({
          key: z.string(),
          operator: z.enum(["In", "NotIn", "Exists", "DoesNotExist"]),
          values: listOf(z.string()),
        }),
      ),
    })
    .optional(),
});

const gateway = z.object({
  metadata,
  spec: z.object({
    listeners: listOf(
      z.object({
        protocol: z.string(),
        allowedRoutes: z.object({ namespaces: allowedNamespaces.optional() }).optional(),
      }),
    ),
  }),
  status: z.object({ addresses: listOf(z.object({ value: z.string() })) }).optional(),
});

const mtls = z.object({ mode: z.enum(["UNSET", "DISABLE", "PERMISSIVE", "STRICT"]).optional() });
const peerAuthentication = z.object({
  metadata,
  spec: z
    .object({
      selector: z.object({ matchLabels: labels }).optional(),
      mtls: mtls.optional(),
      portLevelMtls: z.record(z.string(), mtls).optional(),
    })
    .default({}),
});

/** By the plural in their URLs. */
export const KINDS = {
  services: { api: "/api/v1", schema: service },
  endpointslices: { api: "/apis/discovery.k8s.io/v1", schema: slice },
  pods: { api: "/api/v1", schema: pod },
  namespaces: { api: "/api/v1", schema: z.object({ metadata }) },
  nodes: { api: "/api/v1", schema: z.object({ metadata }) },
  gateways: { api: "/apis/gateway.networking.k8s.io/v1", schema: gateway },
  peerauthentications: { api: "/apis/security.istio.io/v1beta1", schema: peerAuthentication },
} as const;

export type Kind = keyof typeof KINDS;
export type ObjectOf<K extends Kind> = z.infer<(typeof KINDS)[K]["schema"]>;
export type Service = ObjectOf<"services">;
export type Slice = ObjectOf<"endpointslices">;
export type Pod = ObjectOf<"pods">;

/** How many objects this one counts as in a namespace's limit, by the work that it causes. */
export function weightOf(kind: Kind, object: ObjectOf<Kind>): number {
  if ("endpoints" in object) return object.endpoints.length * Math.max(1, object.ports.length);
  // Each port has an endpoint for each pod of a waypoint.
  if (kind === "services") return 10 * (object as Service).spec.ports.length;
  // Each is compared with every pod or Service.
  return kind === "peerauthentications" || kind === "gateways" ? 100 : 1;
}

type Named = { readonly metadata: z.infer<typeof metadata> };

/** `NAMESPACE/NAME`, or the name of an object outside namespaces. */
export const keyOf = ({ metadata: { namespace, name } }: Named): string =>
  namespace === "" ? name : `${namespace}/${name}`;

export function oldestFirst<T extends Named>(objects: Iterable<T>): T[] {
  const rankOf = (object: T) => `${object.metadata.creationTimestamp} ${keyOf(object)}`;
  return [...objects].sort((a, b) => (rankOf(a) < rankOf(b) ? -1 : 1));
}
