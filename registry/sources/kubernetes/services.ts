// Converts Kubernetes Services and EndpointSlices to discovered services. Pure. A Service has the
// ports that clients use; its slices have the addresses and target ports, joined by port name. See
// https://kubernetes.io/docs/concepts/services-networking/endpoint-slices/
import * as z from "zod";
import type { DiscoveredEndpoint, DiscoveredService } from "#agent/api/operator/discovered.ts";
import { listOf } from "#registry/sources/go-json.ts";
import type { Part } from "#registry/sources/source.ts";
import { describePort, validLabels } from "#registry/sources/task-services.ts";

const SERVICE_OF_SLICE = "kubernetes.io/service-name";
const ZONE = "topology.kubernetes.io/zone";
/** Standard values of `appProtocol`. Other values are read as the mesh's protocol names. */
const APP_PROTOCOLS = new Map([
  ["kubernetes.io/h2c", "HTTP2"],
  ["kubernetes.io/ws", "HTTP"],
  ["kubernetes.io/wss", "TLS"],
]);

const port = z.int().min(1).max(65_535);
const metadata = z.object({
  name: z.string(),
  namespace: z.string(),
  labels: z.record(z.string(), z.string()).default({}),
});

export const kubernetesService = z.object({
  metadata,
  spec: z.object({
    type: z.string().optional(),
    clusterIP: z.string().optional(),
    ipFamilies: listOf(z.string()),
    selector: z.record(z.string(), z.string()).default({}),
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

export const endpointSlice = z.object({
  metadata,
  addressType: z.string(),
  ports: listOf(z.object({ port: port.nullish(), name: z.string().default("") })),
  endpoints: listOf(
    z.object({
      addresses: listOf(z.string()),
      zone: z.string().max(63).optional(),
      conditions: z
        .object({ ready: z.boolean().nullish(), serving: z.boolean().nullish() })
        .default({}),
    }),
  ),
});

export type KubernetesService = z.infer<typeof kubernetesService>;
export type EndpointSlice = z.infer<typeof endpointSlice>;

/**
 * `into` is the mesh namespace for all services. Undefined: each retains its Kubernetes namespace.
 */
export function partOfCluster(
  services: readonly KubernetesService[],
  slices: readonly EndpointSlice[],
  into: string | undefined,
): Part {
  const slicesOf = Map.groupBy(
    slices,
    ({ metadata: { namespace, labels } }) => `${namespace}/${labels[SERVICE_OF_SLICE]}`,
  );
  const titleOf = ({ metadata: one }: KubernetesService) => `${one.namespace}/${one.name}`;
  const found = new Map<string, DiscoveredService>();
  const notes: string[] = [];
  for (const service of [...services].sort((a, b) => (titleOf(a) < titleOf(b) ? -1 : 1))) {
    const title = titleOf(service);
    if (title === "default/kubernetes") continue; // the API server itself
    const made = serviceOf(service, slicesOf.get(title) ?? [], into);
    const key = `${made.namespace}/${made.name}`;
    const leaveOut = (why: string) => notes.push(`service ${title} is left out: ${why}`);
    if (service.spec.type === "ExternalName") leaveOut("write a ServiceEntry for an ExternalName");
    else if (made.ports?.length === 0) leaveOut("it has no TCP or UDP port");
    else if (found.has(key)) leaveOut(`another namespace has ${made.name} too`);
    else found.set(key, made);
  }
  return { services: [...found.values()], tasks: [], notes };
}

function serviceOf(
  { metadata: { name, namespace }, spec }: KubernetesService,
  slices: readonly EndpointSlice[],
  into: string | undefined,
): DiscoveredService {
  const ports = spec.ports.filter(({ protocol }) => protocol === "TCP" || protocol === "UDP");
  // A dual-stack Service lists each pod once for each family.
  const [family = slices.some((one) => one.addressType === "IPv4") ? "IPv4" : "IPv6"] =
    spec.ipFamilies;
  const own = slices.filter(({ addressType }) => addressType === family);
  // Slices do not show the labels of pods, but every pod has those of the selector.
  const labels = validLabels(Object.entries(spec.selector));
  return {
    name,
    namespace: into ?? namespace,
    protocol: "",
    ...(spec.clusterIP === "None" ? { isHeadless: true } : {}),
    ports: ports.map(({ port: number, name: portName, protocol, appProtocol }) =>
      describePort(number, {
        name: portName,
        protocol: APP_PROTOCOLS.get(appProtocol) ?? appProtocol,
        isUdp: protocol === "UDP",
      }),
    ),
    endpoints: ports.flatMap((one) => endpointsOf(one, own, labels)),
  };
}

/**
 * The ready endpoints. If there are none, the terminating ones that still serve, as in kube-proxy.
 * An absent `ready` means true.
 */
function endpointsOf(
  { port: servicePort, name, protocol }: KubernetesService["spec"]["ports"][number],
  slices: readonly EndpointSlice[],
  labels: DiscoveredEndpoint["labels"],
): DiscoveredEndpoint[] {
  const all = slices.flatMap((slice) => {
    const target = slice.ports.find((one) => one.name === name)?.port;
    return target ? slice.endpoints.map((endpoint) => ({ ...endpoint, target })) : [];
  });
  const ready = all.filter(({ conditions }) => conditions.ready !== false);
  const used =
    ready.length > 0 ? ready : all.filter(({ conditions }) => conditions.serving === true);
  return used.flatMap(({ addresses, target, zone }) =>
    addresses.slice(0, 1).map((address) => ({
      address,
      port: target,
      servicePort,
      weight: 1,
      labels: zone === undefined ? labels : { ...labels, [ZONE]: zone },
      ...(protocol === "UDP" ? { isUdp: true as const } : {}),
    })),
  );
}
