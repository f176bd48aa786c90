// Writes Kubernetes objects straight into the source's index, in any order, as late or hostile watch
// events would. The tests of test/e2e/istio/ use a real API server.
import { ClusterIndex } from "#registry/sources/kubernetes/cluster-index.ts";
import { KINDS, type Kind } from "#registry/sources/kubernetes/objects.ts";
import { ClusterServices } from "#registry/sources/kubernetes/services.ts";

export const AMBIENT = { annotations: { "ambient.istio.io/redirection": "enabled" } };
export const SIDECAR = { labels: { "security.istio.io/tlsMode": "istio" } };
export const USES_WAYPOINT = { labels: { "istio.io/use-waypoint": "waypoint" } };
export const CLUSTER_IP = "10.96.0.1";

/** An endpoint of a slice. Each pod is named after its address. */
export const listed = (address: string, fields: object = {}) => ({
  addresses: [address],
  targetRef: { kind: "Pod", name: address },
  ...fields,
});

/** Keys are `NAMESPACE/NAME`. */
export class ClusterObjects {
  readonly index = new ClusterIndex("istio-system");
  readonly services: ClusterServices;

  constructor(into?: string) {
    this.services = new ClusterServices(into, this.index);
  }

  get discovered() {
    return this.services.read().services.map((row) => ({ ...row, source: "k8s" }));
  }

  put(kind: Kind, key: string, metadata: object = {}, fields: object = {}): this {
    const [name, namespace] = key.split("/").reverse();
    this.write(kind, key, { metadata: { name, namespace, ...metadata }, ...fields });
    return this;
  }

  protected write(kind: Kind, key: string, object: object): void {
    this.index.set(kind, key, KINDS[kind].schema.parse(object));
  }

  service(
    key: string,
    metadata: object = {},
    spec: { clusterIP?: string; [field: string]: unknown } = {},
  ): this {
    const { clusterIP = CLUSTER_IP } = spec;
    const ports = [{ name: "http", port: 80 }];
    return this.put("services", key, metadata, {
      spec: { clusterIP, clusterIPs: [clusterIP], ports, ...spec },
    });
  }

  /** `key` is the Service's, or `SERVICE.SUFFIX` for a further slice. */
  slice(key: string, endpoints: readonly object[], fields: object = {}): this {
    const labels = { "kubernetes.io/service-name": key.split(/[/.]/)[1] };
    const ports = [{ name: "http", port: 8080 }];
    return this.put(
      "endpointslices",
      key,
      { labels },
      { addressType: "IPv4", ports, endpoints, ...fields },
    );
  }

  pod(key: string, metadata: object = {}, spec: object = {}, status: object = {}): this {
    return this.put("pods", key, metadata, {
      spec: { serviceAccountName: "api", ...spec },
      status: { podIPs: [{ ip: key.split("/")[1] }], ...status },
    });
  }

  /** The Gateway `waypoint` with its pods. */
  waypoint(
    namespace: string,
    addresses: readonly string[],
    traffic = "service",
    namespaces: object = {},
  ): this {
    const key = `${namespace}/waypoint`;
    for (const address of addresses)
      this.pod(`${namespace}/${address}`, {}, { serviceAccountName: "waypoint" });
    const listeners = [{ protocol: "HBONE", allowedRoutes: { namespaces } }];
    this.put(
      "gateways",
      key,
      { labels: { "istio.io/waypoint-for": traffic } },
      { spec: { listeners } },
    );
    return this.slice(
      key,
      addresses.map((address) => listed(address)),
    );
  }

  /**
   * Fills the namespace `shop` with ambient pods, in slices of up to 100 as in Kubernetes. Returns a
   * function that changes the readiness of one pod.
   */
  fill(serviceCount: number, podCount: number): (pod: number) => void {
    const perService = podCount / serviceCount;
    const perSlice = Math.min(100, perService);
    const unready = new Set<number>();
    const addressOf = (pod: number) => `10.1.${pod >> 8}.${pod & 255}`;
    const appOf = (pod: number) => `app-${Math.floor(pod / perService)}`;
    const writePod = (pod: number) => {
      const labels = { app: appOf(pod), version: "v1", "pod-template-hash": "5d8f7c9b64" };
      const conditions = [{ type: "Ready", status: unready.has(pod) ? "False" : "True" }];
      this.pod(`shop/${addressOf(pod)}`, { ...AMBIENT, labels }, {}, { conditions });
    };
    const writeSlice = (first: number) =>
      this.slice(
        `shop/${appOf(first)}.${first}`,
        Array.from({ length: perSlice }, (_, i) =>
          listed(addressOf(first + i), { conditions: { ready: !unready.has(first + i) } }),
        ),
      );
    this.put("namespaces", "shop");
    for (let pod = 0; pod < podCount; pod++) {
      writePod(pod);
      if (pod % perSlice === 0) writeSlice(pod);
      if (pod % perService === 0)
        this.service(`shop/${appOf(pod)}`, {}, { clusterIP: `10.96.${pod >> 8}.${pod & 255}` });
    }
    return (pod) => {
      if (!unready.delete(pod)) unready.add(pod);
      writePod(pod);
      writeSlice(pod - (pod % perSlice));
    };
  }
}

/** The Service `shop/api`, with a pod at each address. */
export function shopWith(
  metadata: object,
  addresses = ["10.1.0.1"],
  into?: string,
): ClusterObjects {
  const cluster = new ClusterObjects(into).put("namespaces", "shop").service("shop/api");
  for (const address of addresses) cluster.pod(`shop/${address}`, metadata);
  return cluster.slice(
    "shop/api",
    addresses.map((address) => listed(address)),
  );
}
