// A stand-in for Kubernetes' EndpointSlice controller. It writes one slice for each Service with a selector.
import type { ApiServer, KubeObject } from "./api-server.ts";
import type { Labels } from "./pod.ts";

interface Metadata {
  readonly name: string;
  readonly namespace: string;
  readonly uid: string;
  readonly labels?: Labels;
  readonly deletionTimestamp?: string;
}
interface Service {
  readonly metadata: Metadata;
  readonly spec: {
    readonly selector?: Labels;
    readonly clusterIP?: string;
    readonly publishNotReadyAddresses?: boolean;
    readonly ports?: {
      name?: string;
      protocol: string;
      appProtocol?: string;
      targetPort: number | string;
    }[];
  };
}
interface ListedPod {
  readonly metadata: Metadata;
  readonly spec: {
    readonly nodeName?: string;
    readonly containers: { ports?: { name?: string; containerPort: number }[] }[];
  };
  readonly status: {
    phase: string;
    podIP?: string;
    conditions?: { type: string; status: string }[];
  };
}

export class EndpointSlices {
  readonly #api: ApiServer;
  /** By the Service's namespace and name. */
  readonly #written = new Map<string, KubeObject>();
  #lastRun: Promise<void> = Promise.resolve();

  constructor(api: ApiServer) {
    this.#api = api;
  }

  /** Resolves when the slices match the Services and Pods. Runs never overlap. */
  reconcile(): Promise<void> {
    const run = () => this.#run();
    this.#lastRun = this.#lastRun.then(run, run);
    return this.#lastRun;
  }

  async #run(): Promise<void> {
    const services = await this.#api.request<{ items: Service[] }>("GET", "/api/v1/services");
    const pods = await this.#api.request<{ items: ListedPod[] }>("GET", "/api/v1/pods");
    const obsolete = new Map(this.#written);
    for (const service of services.items.filter(({ spec }) => spec.selector)) {
      const key = `${service.metadata.namespace}/${service.metadata.name}`;
      const slice = buildSlice(
        service,
        pods.items.filter((pod) => selects(service, pod)),
      );
      if (!Bun.deepEquals(slice, this.#written.get(key))) await this.#api.apply(slice);
      this.#written.set(key, slice);
      obsolete.delete(key);
    }
    await this.#api.delete([...obsolete.values()]);
    for (const key of obsolete.keys()) this.#written.delete(key);
  }
}

const selects = (service: Service, { metadata, status }: ListedPod): boolean =>
  metadata.namespace === service.metadata.namespace &&
  status.phase === "Running" &&
  Object.entries(service.spec.selector ?? {}).every(
    ([key, value]) => metadata.labels?.[key] === value,
  );

function buildSlice({ metadata, spec }: Service, pods: readonly ListedPod[]): KubeObject {
  const labels = {
    ...metadata.labels,
    "kubernetes.io/service-name": metadata.name,
    "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
    ...(spec.clusterIP === "None" && { "service.kubernetes.io/headless": "" }),
  };
  const podPorts = pods[0]?.spec.containers.flatMap(({ ports }) => ports ?? []);
  const ports = spec.ports?.flatMap(({ name, protocol, appProtocol, targetPort }) => {
    const port = podPorts?.find((named) => named.name === targetPort)?.containerPort ?? targetPort;
    return typeof port === "number" ? { name, protocol, appProtocol, port } : [];
  });
  const endpoints = pods.map((pod) => {
    const { name, namespace, uid, deletionTimestamp } = pod.metadata;
    const serving = pod.status.conditions?.find(({ type }) => type === "Ready")?.status === "True";
    const terminating = deletionTimestamp !== undefined;
    const ready = spec.publishNotReadyAddresses === true || (serving && !terminating);
    return {
      addresses: [pod.status.podIP],
      conditions: { ready, serving, terminating },
      nodeName: pod.spec.nodeName,
      targetRef: { kind: "Pod", name, namespace, uid },
    };
  });
  return {
    apiVersion: "discovery.k8s.io/v1",
    kind: "EndpointSlice",
    metadata: { name: `${metadata.name}-slice`, namespace: metadata.namespace, labels },
    addressType: "IPv4",
    ...(pods.length > 0 && { ports, endpoints }),
  };
}
