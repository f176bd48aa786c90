// The identities of the clusters' pods in one config version. Pods behind a Service are known by
// name. Any other account of a trusted namespace may be a client pod.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { clustersIn, trustedNamespacesIn } from "#agent/api/security/trusted-namespaces.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { isInNamespaces } from "#agent/io/trust-anchor.ts";
import type { PodIdentities } from "#agent/policy/explain/directory.ts";

/** Versions share their unchanged endpoint lists. */
const identitiesByList = new WeakMap<readonly CatalogEndpoint[], PodIdentities>();

export class PodIndex {
  readonly trustedNamespaces: readonly string[];
  readonly #endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
  readonly #trustDomain: string;
  #services: Map<string, string> | undefined;

  constructor(
    resources: readonly ResourceDocument[],
    endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>,
    trustDomain: string,
  ) {
    this.trustedNamespaces = trustedNamespacesIn(clustersIn(resources));
    this.#endpoints = endpoints;
    this.#trustDomain = trustDomain;
  }

  /** Whether agents accept this SPIFFE ID from a cluster. */
  isTrusted(identity: string): boolean {
    return (
      identity.startsWith(`spiffe://${this.#trustDomain}/`) &&
      isInNamespaces(identity, this.trustedNamespaces)
    );
  }

  /** `service` is the canonical host. */
  behind(service: string): PodIdentities {
    const endpoints = this.#endpoints.get(service) ?? [];
    return identitiesByList.getOrInsertComputed(endpoints, () => {
      const backends = new Set<string>();
      const waypoints = new Set<string>();
      const trustDomain = this.#trustDomain;
      for (const { istio } of endpoints)
        if (istio)
          (istio.tunnelTo ? waypoints : backends).add(spiffeIdOf({ ...istio, trustDomain }));
      return {
        backends: [...backends],
        dialled: [...(waypoints.size > 0 ? waypoints : backends)],
      };
    });
  }

  /** The only service whose pods all have this identity. An account such as `default` has several. */
  serviceOf(identity: string): string | undefined {
    if (this.#services === undefined) {
      this.#services = new Map();
      for (const service of this.#endpoints.keys()) {
        const { backends } = this.behind(service);
        for (const backend of backends)
          this.#services.set(
            backend,
            backends.length > 1 || this.#services.has(backend) ? "" : service,
          );
      }
    }
    return this.#services.get(identity) || undefined;
  }
}
