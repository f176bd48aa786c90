// Adds discovered services to the catalog. Each one that no resource declares becomes NAME in its
// namespace. Only operators decide which identity is behind a name:
// - An instance at a port that a Workload declares is that workload. It is dialled over mTLS with
//   the Workload's identity.
// - Any other instance is dialled in plaintext, and only under an undeclared name. A source cannot
//   add endpoints to a declared service.

import {
  type DiscoveredEndpoint,
  type DiscoveredPort,
  type DiscoveredService,
  sourceOf,
} from "#agent/api/operator/discovered.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import type { CatalogHost } from "./catalog.ts";
import { type Draft, type Gathered, serviceHostOf } from "./draft.ts";

const NAMESPACE = "default";
/**
 * A service port that reaches each instance at its own port, so that clients need not know that
 * port.
 */
export const ANY_PORT = 80;
/** Limit on the instance ports of one service that clients can address by number. */
export const DISCOVERED_PORTS_MAX = 32;

interface Declared {
  readonly endpoint: CatalogEndpoint;
  readonly service: string;
}

export function addDiscovered(
  { drafts, warnings }: Gathered,
  discovered: readonly DiscoveredService[],
  hosts: readonly CatalogHost[],
): void {
  if (discovered.length === 0) return;
  const declared = declaredAddresses(drafts.values(), hosts);
  for (const service of discovered) {
    const { name, namespace = NAMESPACE } = service;
    const host = serviceHostOf(name, namespace);
    const alias = namespace === NAMESPACE ? drafts.get(`${name}.service.consul`) : undefined;
    const known = drafts.get(host) ?? alias;
    if (known === undefined) drafts.set(host, draftOf(host, service, declared));
    else {
      const undeclared = service.endpoints.filter((one) => !declared.has(keyOf(one)));
      if (undeclared.length === 0) continue;
      const some = undeclared.slice(0, 3).map(({ address, port }) => `${address}:${port}`);
      warnings.push({
        document: titleOf(service),
        path: "",
        reason: `has ${undeclared.length} instances (${some.join(", ")}) that belong to no Workload, and ${known.host} is declared: they get no traffic; declare them in a Workload, or in a ServiceEntry with another host`,
        severity: "warning",
      });
    }
  }
}

/** Indexes every declared workload port by address and port, over all addresses of its host. */
function declaredAddresses(
  drafts: Iterable<Draft>,
  hosts: readonly CatalogHost[],
): ReadonlyMap<string, Declared> {
  const addressesOf = new Map(hosts.map(({ name, addresses }) => [name, addresses]));
  const found = new Map<string, Declared>();
  for (const { name, endpoints } of drafts) {
    for (const endpoint of endpoints) {
      const addresses = new Set([endpoint.address, ...(addressesOf.get(endpoint.host) ?? [])]);
      const listenAddresses = [...addresses].flatMap((address) =>
        endpoint.ports.flatMap(({ targetPort: port, isUdp }) => [
          { address, port },
          ...(isUdp === true ? [{ address, port, isUdp }] : []),
        ]),
      );
      for (const listenAddress of listenAddresses)
        if (
          endpoint.portConflicts?.includes(
            formatListenAddress(listenAddress.address, listenAddress.port),
          ) !== true &&
          !(endpoint.isUnready && found.has(keyOf(listenAddress)))
        )
          found.set(keyOf(listenAddress), { endpoint, service: name });
    }
  }
  return found;
}

function draftOf(
  host: string,
  service: DiscoveredService,
  declared: ReadonlyMap<string, Declared>,
): Draft {
  const { name, namespace = NAMESPACE } = service;
  const ports = new Map(
    portsOf(service).map((one) => [
      isUdpPort(one) ? `${one.port}/udp` : one.port,
      { ...one, from: titleOf(service) },
    ]),
  );
  return {
    host,
    name,
    namespace,
    isDiscovered: true,
    source: sourceOf(service),
    ...(service.source === undefined ? {} : { isForeign: true }),
    ...(service.isHeadless === undefined ? {} : { isHeadless: true }),
    ports,
    endpoints: service.endpoints.map((one) => endpointOf(one, namespace, declared.get(keyOf(one)))),
  };
}

/** The service's ports: those that it lists, or else those that its endpoints imply. */
export function portsOf({
  ports,
  endpoints,
  protocol,
}: DiscoveredService): readonly DiscoveredPort[] {
  if (ports !== undefined) return ports;
  const numbers = [...new Set(endpoints.map(({ port }) => port))].sort((a, b) => a - b);
  const implied = new Set([ANY_PORT, ...numbers.slice(0, DISCOVERED_PORTS_MAX)]);
  // The service's protocol is that of the port behind ANY_PORT. Further ports may have any other.
  const further = new Set(endpoints.map(({ servicePort }) => servicePort));
  return [...implied].map((port) => ({
    port,
    name: "",
    protocol: further.has(port) ? "" : protocol,
  }));
}

function endpointOf(
  found: DiscoveredEndpoint,
  namespace: string,
  declared: Declared | undefined,
): CatalogEndpoint {
  const { address, port, weight, labels, servicePort, isUdp } = found;
  const servicePorts = servicePort === undefined ? [...new Set([ANY_PORT, port])] : [servicePort];
  const targets = servicePorts.map((number) => ({
    port: number,
    targetPort: port,
    ...(isUdp === undefined ? {} : { isUdp }),
  }));
  if (declared !== undefined)
    return { ...declared.endpoint, ports: targets, calledAs: declared.service };
  return {
    address,
    host: "",
    workload: "",
    namespace,
    serviceAccount: "",
    labels,
    weight,
    ports: targets,
    hasAgent: false,
  };
}

const keyOf = ({
  address,
  port,
  isUdp,
}: Pick<DiscoveredEndpoint, "address" | "port" | "isUdp">): string =>
  formatListenAddress(address, port, isUdp);

const titleOf = (service: DiscoveredService): string =>
  `service ${service.name} of source ${sourceOf(service)}`;
