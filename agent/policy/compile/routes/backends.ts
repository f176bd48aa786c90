// Resolves the backend references of Gateway API routes to clusters.
import type { RejectionReason } from "#agent/api/gateway-api/status.ts";
import type { BackendRefSpec } from "#agent/api/schema/route-refs.ts";
import type { ReferenceGrants, Referrer } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { GatewayClient } from "#agent/policy/compile/services/backend-tls.ts";
import type { Clusters } from "#agent/policy/compile/services/clusters.ts";
import { type ServiceSource, visibleSource } from "#agent/policy/compile/services/services.ts";
import type { HostResolver } from "#agent/policy/match/hosts.ts";

/** The client that calls a backend. */
export interface BackendClient {
  readonly clientNamespace: string;
  /** Absent for a client in the mesh. */
  readonly gateway?: GatewayClient | undefined;
  /** The route is a consumer route, so only clients of its own namespace use it. */
  readonly isConsumer?: boolean;
}

export interface ResolverDeps {
  readonly services: readonly ServiceSource[];
  readonly hosts: HostResolver;
  readonly grants: ReferenceGrants;
  readonly problems: ProblemList;
}
export type BackendsDeps = ResolverDeps & { readonly clusters: Clusters };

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
    isGrpc = from.kind === "GRPCRoute",
  ): number | undefined {
    const service = resolveBackend(from, ref, path, isConsumer, this.#deps);
    if (service === undefined) return undefined;
    return this.#deps.clusters.find({
      service,
      port: ref.port,
      isUdp: from.kind === "UDPRoute",
      subset: undefined,
      clientNamespace,
      gateway,
      isGrpc,
    });
  }

  hostOf(cluster: number): string {
    const { services, clusters } = this.#deps;
    return services[clusters.clusters[cluster]?.service ?? -1]?.host ?? "";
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
}

/**
 * Returns the index of the referenced service. Warns and returns undefined if it does not exist or
 * is not permitted. A missing port only warns, because a client's own ServiceEntry may have it.
 */
export function resolveBackend(
  from: Referrer,
  ref: BackendRefSpec,
  path: string,
  isConsumer: boolean,
  { hosts, grants, problems, services }: ResolverDeps,
): number | undefined {
  const { group = "", kind = "Service", name, namespace = from.namespace, port } = ref;
  const reject = (reason: RejectionReason, field: string, text: string): undefined => {
    problems.warn(from.title, `${path}.${field}`, text, { part: ref, reason });
  };
  const isHost = group === "networking.istio.io" && kind === "Hostname";
  if (!isHost && !(group === "" && kind === "Service"))
    return reject(
      "InvalidKind",
      "kind",
      `is ${kind} of group "${group}": only Service and Hostname can be backends`,
    );
  const found = hosts.find(name, isHost ? from.namespace : namespace);
  const service = services[found ?? -1];
  // GEP-1294: no grant is needed where the route exposes nothing. A consumer's clients could
  // connect to the service directly, with the same identity.
  const isReachable = isConsumer && isVisibleTo(from.namespace, service);
  if (!isHost && !isReachable && !grants.allow(from, "Service", namespace, name))
    return reject(
      "RefNotPermitted",
      "namespace",
      `is ${namespace}, where no ReferenceGrant lets ${from.kind}s of ${from.namespace} name Service ${name}`,
    );
  if (service === undefined)
    return reject(
      "BackendNotFound",
      "name",
      `means ${hosts.resolve(name, namespace)}, which does not exist`,
    );
  const missing = missingPortText(service, port, from.kind === "UDPRoute");
  if (missing !== undefined) reject("BackendNotFound", "port", missing);
  return found;
}

function missingPortText(
  { ports }: ServiceSource,
  port: number,
  isUdp: boolean,
): string | undefined {
  const suiting = ports.flatMap((one) => ((one.protocol === "udp") === isUdp ? one.port : []));
  if (suiting.includes(port)) return undefined;
  const wanted = isUdp
    ? "which is not a UDP port of the service"
    : "which the service does not have";
  return `is ${port}, ${wanted}: ${suiting.join(", ") || "none"}`;
}

/** Also true for a missing service, whose absence is then reported instead of a missing grant. */
function isVisibleTo(client: string, common: ServiceSource | undefined): boolean {
  return common === undefined || visibleSource(common, client) !== undefined;
}
