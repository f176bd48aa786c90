// Lists the services that the mesh exports to one partner. The partner learns nothing else of the
// mesh: no host's name, no other service, and behind gateways no host's address. Pure.

import { networkOf } from "#agent/api/networks.ts";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import {
  carriesPartner,
  type PartnerEndpoint,
  type PartnerGateway,
  type PartnerService,
  partnerLabel,
} from "#agent/api/security/federation.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { preferReady } from "#agent/policy/compile/services/networks.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { StoredPartner } from "#registry/model/partners.ts";

export const ADDRESSES_MAX = 8;

export interface Exports {
  readonly services: readonly PartnerService[];
  /** One sentence for each export that is left out in whole or in part. */
  readonly notes: readonly string[];
}

/** `gateways` have their public addresses. */
export function exportsTo(
  { name: partner, spec, status }: StoredPartner,
  facts: MeshIndex,
  gateways: readonly PartnerGateway[],
): Exports {
  const carrying = gateways.filter(({ services }) => carriesPartner(services, partner));
  const notes: string[] = [];
  const services = [...new Set(spec.exports)].sort().flatMap((written): PartnerService[] => {
    const service = facts.services.get(`${written}.mesh`);
    const [name = "", namespace = ""] = written.split(".");
    const isOfApp = ({ hasAgent, workload, ...endpoint }: CatalogEndpoint): boolean =>
      hasAgent &&
      endpoint.namespace === namespace &&
      facts.workload(namespace, workload)?.isGateway === false;
    const ports = service?.ports.filter((port) => !isUdpPort(port)) ?? [];
    const all = facts.endpoints.get(`${written}.mesh`) ?? [];
    if (service?.isDiscovered || ports.length === 0 || (all.length > 0 && !all.some(isOfApp))) {
      notes.push(`${written} is not exported: no Workload of an app declares a TCP port for it`);
      return [];
    }
    const ready = all.filter((endpoint) => isOfApp(endpoint) && !endpoint.isUnready);
    const endpoints = ready.flatMap((endpoint) => endpointOf(endpoint, status.id, carrying) ?? []);
    if (endpoints.length < ready.length)
      notes.push(`${written} has endpoints in a network without a gateway for this partner`);
    return [{ name, namespace, ports, endpoints }];
  });
  return { services, notes };
}

/** Undefined: the partner has gateways, but none in the host's network. */
function endpointOf(
  { address, host, workload, serviceAccount, weight, labels, ports }: CatalogEndpoint,
  id: string,
  gateways: readonly PartnerGateway[],
): PartnerEndpoint | undefined {
  const near = preferReady(gateways.filter(({ network }) => network === networkOf(labels)));
  const addresses = gateways.length === 0 ? [{ address, port: MESH_PORT }] : near;
  if (addresses.length === 0) return undefined;
  const { app, version } = labels;
  return {
    workload,
    serviceAccount,
    host: partnerLabel(id, host),
    addresses: addresses.slice(0, ADDRESSES_MAX),
    weight,
    labels: { ...(app !== undefined && { app }), ...(version !== undefined && { version }) },
    ports: ports.filter(({ isUdp }) => !isUdp),
  };
}
