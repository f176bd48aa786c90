// Compiles the TrustDomains: the partners' roots, the ports that the mesh exports to them, and the
// endpoints of the services that it imports (docs/design/federation.md).

import { trustDomainStatusOf } from "#agent/api/schema/document.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import {
  importedHost,
  type PartnerEndpoint,
  type PartnerService,
  partnerLabel,
  type TrustDomainStatus,
} from "#agent/api/security/federation.ts";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import type { Partner } from "#agent/contracts/mesh/partner.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";

export type TrustDomain = Sources["TrustDomain"][number];

/** A partner's endpoint has this instead of an agent that the mesh knows. */
export interface PartnerOrigin {
  readonly name: string;
  readonly identity: string;
  /** The host's label. */
  readonly host: string;
  readonly addresses: readonly GatewayAddress[];
  serverNameAt(targetPort: number): string;
}

/** A resource that no server has stored has no status. */
const statusOf = (domain: TrustDomain): Omit<TrustDomainStatus, "rootsSinceMs"> =>
  trustDomainStatusOf(domain) ?? { id: "", roots: domain.spec.roots ?? [] };

/** A host's label for this partner. Undefined: the partner has no agents. */
export const labelFor = (domain: TrustDomain, host: string): string | undefined =>
  domain.spec.servers && partnerLabel(statusOf(domain).id, host);

export function compilePartners(domains: readonly TrustDomain[], host: string) {
  const partners = domains.map(
    (domain): Partner => ({
      name: domain.name,
      trustDomain: domain.spec.trustDomain ?? domain.name,
      roots: statusOf(domain).roots,
      label: labelFor(domain, host),
    }),
  );
  return partners.length === 0 ? {} : { partners };
}

/** `service` is a canonical host. */
export const isExportedBy = ({ spec }: TrustDomain, service: string): boolean =>
  service.endsWith(".mesh") && spec.exports?.includes(service.slice(0, -".mesh".length)) === true;

/** `services` are the canonical hosts that a TCP port of an app backs. */
export function compileExports(
  domains: readonly TrustDomain[],
  services: readonly string[],
): Pick<InboundPort, "exports"> {
  const exports = domains.flatMap((domain) =>
    [...new Set(services)]
      .filter((service) => isExportedBy(domain, service))
      .map((service) => ({ partner: domain.name, service })),
  );
  return exports.length === 0 ? {} : { exports };
}

type ImportedEndpoint = CatalogEndpoint & { readonly partner: PartnerOrigin };

/** By the host of each imported service. */
export const importedEndpoints = (
  domains: readonly TrustDomain[],
): ReadonlyMap<string, readonly ImportedEndpoint[]> =>
  new Map(
    domains.flatMap((domain) =>
      (statusOf(domain).imported?.services ?? []).map((service) => [
        importedHost(service, domain.name),
        service.endpoints.map((endpoint) => importedEndpoint(domain, service, endpoint)),
      ]),
    ),
  );

/** It has no workload and the resource's namespace, so that no selector of the mesh picks it. */
const importedEndpoint = (
  domain: TrustDomain,
  { name: service, namespace }: PartnerService,
  { workload, serviceAccount, host, addresses, weight, labels, ports }: PartnerEndpoint,
): ImportedEndpoint => ({
  address: addresses[0]?.address ?? "",
  host: "",
  workload: "",
  namespace: domain.namespace,
  serviceAccount: "",
  labels,
  weight,
  ports,
  hasAgent: false,
  partner: {
    name: domain.name,
    identity: spiffeIdOf({ trustDomain: domain.name, namespace, serviceAccount }),
    host,
    addresses,
    serverNameAt: (port) => writeServerName({ port, service, workload, namespace, host }),
  },
});
