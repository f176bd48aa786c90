// Turns a service's instances in Consul into endpoints. They lead where Consul's DNS leads, because
// the mesh answers for `NAME.service.consul` in its place.
import { isIPv4 } from "node:net";
import type { DiscoveredEndpoint, DiscoveredService } from "#agent/api/operator/discovered.ts";
import type { Instance } from "#registry/consul/catalog-api.ts";
import { advertisableAddress, advertisableHostName } from "./addresses.ts";
import { ANY_PORT, DISCOVERED_PORTS_MAX, portsOf } from "./discovered.ts";

/** Limit on the healthy instances of one service. The excess is dropped. */
export const DISCOVERED_INSTANCES_MAX = 1_000;

/**
 * Builds a service from its healthy instances, sorted. If there are none, it keeps those of
 * `previous` that only fail their checks. Identity claims of the instances are discarded.
 */
export function serviceOf(
  name: string,
  instances: readonly Instance[],
  previous?: DiscoveredService,
): DiscoveredService {
  const candidates = instances.filter(
    (instance) => !instance.isInMaintenance && isDialable(instance),
  );
  const healthy = preferred(candidates.filter(({ status }) => status !== "critical"));
  if (healthy.length === 0 && previous !== undefined) {
    const failing = new Set(candidates.flatMap(endpointsOf).map(keyOf));
    return withOnly(
      previous,
      previous.endpoints.filter((endpoint) => failing.has(keyOf(endpoint))),
    );
  }
  const used = healthy.slice(0, DISCOVERED_INSTANCES_MAX);
  const endpoints = new Map(
    used.flatMap(endpointsOf).map((endpoint) => [keyOf(endpoint), endpoint]),
  );
  const protocols = new Set(used.map(({ meta }) => protocolOf(meta["protocol"])));
  const [protocol = ""] = protocols.size === 1 ? protocols : [];
  return {
    name,
    protocol,
    endpoints: [...endpoints].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, endpoint]) => endpoint),
  };
}

/** False for a host-local address, with which a registration could make every host dial itself. */
export const isDialable = (instance: Instance): boolean => locationOf(instance) !== undefined;

/** Without endpoints the service keeps its ports, so that its HTTP clients get 503. */
export const withOnly = (
  service: DiscoveredService,
  endpoints: readonly DiscoveredEndpoint[],
): DiscoveredService =>
  endpoints.length === 0
    ? { ...service, ports: portsOf(service), endpoints }
    : { ...service, endpoints };

/**
 * An instance with weight 0 or without a port gets traffic only if there is no other. So does a host
 * name beside IPv4 addresses, because Consul's DNS sends a CNAME only if it has no A record.
 */
function preferred(healthy: readonly Instance[]): readonly Instance[] {
  const prefer = (all: readonly Instance[], isPreferred: (instance: Instance) => boolean) =>
    all.some(isPreferred) ? all.filter(isPreferred) : all;
  const weighted = prefer(healthy, ({ weight }) => weight !== 0);
  const found = prefer(weighted, ({ ports }) => ports.length > 0);
  return found.some(({ address }) => isIPv4(address))
    ? found.filter((instance) => !locationOf(instance)?.isHostName)
    : found;
}

function locationOf({
  address,
}: Instance): Pick<DiscoveredEndpoint, "address" | "isHostName"> | undefined {
  const ip = advertisableAddress(address);
  if (ip !== undefined) return { address: ip };
  const name = advertisableHostName(address);
  return name === undefined ? undefined : { address: name, isHostName: true };
}

/**
 * One endpoint for each port. ANY_PORT leads to the default port, unless the instance has that port
 * itself. An instance without a port keeps all its port numbers, because undeclared ports pass through.
 */
function endpointsOf(instance: Instance): DiscoveredEndpoint[] {
  const location = locationOf(instance);
  if (location === undefined) return [];
  const {
    weight,
    meta: { version },
  } = instance;
  const ports =
    instance.ports.length === 0 ? [ANY_PORT] : instance.ports.slice(0, DISCOVERED_PORTS_MAX);
  const behindAnyPort = ports.includes(ANY_PORT) ? ANY_PORT : ports[0];
  return ports.map((port) => ({
    ...location,
    port,
    ...(port === behindAnyPort ? {} : { servicePort: port }),
    weight: Number.isInteger(weight) && weight >= 1 && weight <= 65_535 ? weight : 1,
    labels: version === undefined ? {} : { version: version.slice(0, 63) },
  }));
}

const keyOf = ({ address, port }: DiscoveredEndpoint): string =>
  `${address} ${String(port).padStart(5, "0")}`;

function protocolOf(meta: string | undefined): DiscoveredService["protocol"] {
  const word = meta?.toUpperCase();
  return word === "HTTP" || word === "TCP" ? word : "";
}
