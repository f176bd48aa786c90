// Resolves the backend references of Gateway API routes to clusters.
import type { BackendRefSpec } from "../../../api/schema/route-refs.ts";
import { isExportedTo } from "../../match/exported.ts";
import type { HostResolver } from "../../match/hosts.ts";
import type { ReferenceGrants, Referrer } from "../inputs/reference-grants.ts";
import type { ProblemList } from "../inputs/rule.ts";
import type { GatewayClient } from "../services/backend-tls.ts";
import type { Clusters } from "../services/clusters.ts";
import { type ServiceSource, sourceFor } from "../services/services.ts";

/** The client that calls a backend. */
export interface BackendClient {
  readonly clientNamespace: string;
  /** Absent for a client in the mesh. */
  readonly gateway?: GatewayClient | undefined;
  /** The route is a consumer route, so only clients of its own namespace use it. */
  readonly isConsumer?: boolean;
}

export interface BackendsDeps {
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly clusters: Clusters;
  readonly grants: ReferenceGrants;
  readonly problems: ProblemList;
}

export class Backends {
  readonly #deps: BackendsDeps;

  constructor(deps: BackendsDeps) {
    this.#deps = deps;
  }

  /**
   * Returns the cluster's index. Warns and returns undefined if the backend does not exist or is
   * not permitted.
   */
  find(
    from: Referrer,
    ref: BackendRefSpec,
    path: string,
    { clientNamespace, gateway, isConsumer = false }: BackendClient,
  ): number | undefined {
    const { clusters, services, problems } = this.#deps;
    const service = this.#serviceOf(from, ref, path, isConsumer);
    if (service === undefined) return undefined;
    const { port } = ref;
    const isUdp = from.kind === "UDPRoute";
    const found = clusters.find({
      service,
      port,
      isUdp,
      subset: undefined,
      clientNamespace,
      gateway,
      isGrpc: from.kind === "GRPCRoute",
    });
    const isThere = services[service]?.ports.some(
      (one) => one.port === port && (one.protocol === "udp") === isUdp,
    );
    if (isThere !== true) {
      const suiting = services[service]?.ports.filter((one) => (one.protocol === "udp") === isUdp);
      const ports = suiting?.map((one) => one.port).join(", ") || "none";
      const wanted = isUdp
        ? "which is not a UDP port of the service"
        : "which the service does not have";
      problems.warn(from.title, `${path}.port`, `is ${port}, ${wanted}: ${ports}`);
    }
    return found;
  }

  /** The cluster of a rule without backends, which is the called Service itself. */
  findParent(from: Referrer, service: number, port: number, { clientNamespace }: BackendClient) {
    const isGrpc = from.kind === "GRPCRoute";
    return this.#deps.clusters.find({
      service,
      port,
      isUdp: false,
      subset: undefined,
      clientNamespace,
      isGrpc,
    });
  }

  #serviceOf(
    from: Referrer,
    ref: BackendRefSpec,
    path: string,
    isConsumer: boolean,
  ): number | undefined {
    const { hosts, grants, problems, services } = this.#deps;
    const { group = "", kind = "Service", name, namespace = from.namespace } = ref;
    const warn = (field: string, reason: string): undefined => {
      problems.warn(from.title, `${path}.${field}`, reason);
    };
    const isHost = group === "networking.istio.io" && kind === "Hostname";
    if (!isHost && !(group === "" && kind === "Service"))
      return warn(
        "kind",
        `is ${kind} of group "${group}": only Service and Hostname can be backends`,
      );
    const found = hosts.find(name, isHost ? from.namespace : namespace);
    // GEP-1294: no grant is needed where the route exposes nothing. A consumer's clients could
    // connect to the service directly, with the same identity.
    const isReachable = isConsumer && isVisibleTo(from.namespace, services[found ?? -1]);
    if (!isHost && !isReachable && !grants.allow(from, "Service", namespace, name))
      return warn(
        "namespace",
        `is ${namespace}, where no ReferenceGrant lets ${from.kind}s of ${from.namespace} name Service ${name}`,
      );
    return found ?? warn("name", `means ${hosts.resolve(name, namespace)}, which does not exist`);
  }
}

/** Also true for a missing service, whose absence is then reported instead of a missing grant. */
function isVisibleTo(client: string, common: ServiceSource | undefined): boolean {
  const service = common && sourceFor(common, client);
  return service === undefined || isExportedTo(client, service.namespace, service.exportTo);
}
