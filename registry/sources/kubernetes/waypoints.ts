// Finds the waypoint of a Service or pod, as istiod does for ztunnel. Pure. Unlike there, a waypoint
// that is missing or not ready still counts, so that its policies are never bypassed. See
// https://istio.io/latest/docs/ambient/usage/waypoint/
import type { WaypointPod } from "#agent/api/operator/discovered.ts";
import { selectsNamespace } from "#agent/policy/compile/inputs/namespace-selector.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { addressOf, type ClusterIndex } from "./cluster-index.ts";
import { keyOf, type ObjectOf, type Pod, type Service } from "./objects.ts";

const USE_WAYPOINT = "istio.io/use-waypoint";
/** Each of a waypoint's services lists all its pods. */
const WAYPOINT_PODS_MAX = 64;

/** The Gateway's `NAMESPACE/NAME`. Undefined: clients dial the pods directly. */
export function waypointOf(
  { metadata }: Service | Pod,
  traffic: "service" | "workload",
  index: ClusterIndex,
): string | undefined {
  if (metadata.labels["gateway.istio.io/managed"] === "istio.io-mesh-controller") return undefined;
  const labels =
    USE_WAYPOINT in metadata.labels ? metadata.labels : index.namespaceLabels(metadata.namespace);
  const name = labels?.[USE_WAYPOINT] ?? "none";
  if (name === "none") return undefined;
  const key = `${labels?.["istio.io/use-waypoint-namespace"] ?? metadata.namespace}/${name}`;
  const gateway = index.objects.gateways.get(key);
  if (gateway === undefined) return key;
  const isFor = ["all", traffic].includes(
    gateway.metadata.labels["istio.io/waypoint-for"] ?? "service",
  );
  return isFor && admits(gateway, metadata.namespace, index) ? key : undefined;
}

function admits(
  { metadata, spec }: ObjectOf<"gateways">,
  namespace: string,
  index: ClusterIndex,
): boolean {
  const listener = spec.listeners.find(({ protocol }) => protocol === "HBONE");
  const allowed = listener?.allowedRoutes?.namespaces ?? {};
  return selectsNamespace(
    allowed,
    metadata.namespace,
    namespace,
    (name) => index.namespaceLabels(name) ?? {},
  );
}

/** The Service of a Gateway's pods: the one that its address names, or else that of its own name. */
export function serviceOfWaypoint(gateway: ObjectOf<"gateways">): string {
  const [, name, namespace] =
    /^([^.]+)\.([^.]+)\.svc\./.exec(gateway.status?.addresses[0]?.value ?? "") ?? [];
  return namespace === gateway.metadata.namespace ? `${namespace}/${name}` : keyOf(gateway);
}

export interface ReadyWaypoint {
  readonly pod: Pod;
  readonly peer: WaypointPod;
}

/** The Gateway's ready pods. If there are none, the terminating ones that still serve. */
export function readyWaypoints(
  gateway: ObjectOf<"gateways">,
  index: ClusterIndex,
): ReadyWaypoint[] {
  const { namespace } = gateway.metadata;
  const all = index.slicesOf(serviceOfWaypoint(gateway)).flatMap(({ endpoints }) =>
    endpoints.flatMap((listed) => {
      const pod = index.podOf(listed, namespace);
      const address = advertisableAddress(addressOf(listed));
      if (typeof pod !== "object" || pod.metadata.namespace !== namespace || address === undefined)
        return [];
      const peer = { address, namespace, serviceAccount: pod.spec.serviceAccountName };
      return { pod, peer, ...listed.conditions };
    }),
  );
  const ready = all.filter((waypoint) => waypoint.ready !== false);
  const usable = ready.length > 0 ? ready : all.filter(({ serving }) => serving);
  const byPod = new Map(usable.map((waypoint) => [waypoint.pod, waypoint]));
  return [...byPod.values()].slice(0, WAYPOINT_PODS_MAX);
}
