// Assigns each port of an address that several hosts have, or had, to one of them
// (docs/design/sources.md). Agents dial the address itself, so this selects only the identity that
// they require there. A wrong choice fails a handshake, and never leads to plaintext.

import { addTo } from "#agent/base/add-to.ts";
import { formatListenAddress } from "#agent/base/net/listen-address.ts";
import type { Problem } from "#agent/base/result.ts";
import { type CatalogHost, claimOf } from "./catalog.ts";

/** A port that a Workload declares on a host. */
export interface WorkloadPort {
  readonly port: number;
  readonly isUdp: boolean;
  /** The service's host name. */
  readonly service: string;
  /** `NAMESPACE/ACCOUNT` */
  readonly account: string;
  /** The Workload's title. */
  readonly document: string;
}

interface Claimant {
  readonly host: CatalogHost;
  readonly ports: readonly WorkloadPort[];
  readonly isPrimary: boolean;
  readonly isHeld: boolean;
  readonly firstProof: number;
  readonly lastProof: number;
}

/**
 * Returns the hosts as agents see them. Each has its released addresses too, and a port conflict
 * wherever another host has the port. Hosts without a change keep their object identity.
 */
export function withAddressOwners(
  hosts: readonly CatalogHost[],
  portsOf: (host: CatalogHost) => readonly WorkloadPort[],
  warnings: Problem[],
): ReadonlyMap<string, CatalogHost> {
  const result = new Map(hosts.map((host) => [host.name, withReleased(host)]));
  const byAddress = new Map<string, CatalogHost[]>();
  for (const host of result.values())
    for (const address of host.addresses) addTo(byAddress, address, host);
  for (const [address, sharing] of byAddress) {
    // Hosts behind one NAT address, and those that reuse a dead host's, share their primary address.
    if (sharing.length === 1 || sharing.every(({ addresses }) => addresses[0] === address))
      continue;
    const claimants = sharing
      .map((host) => claimantOf(host, address, portsOf(host)))
      .sort((a, b) => a.firstProof - b.firstProof || Number(b.isPrimary) - Number(a.isPrimary));
    for (const claimant of claimants) {
      const host = result.get(claimant.host.name) ?? claimant.host;
      result.set(host.name, withOwnPorts(host, address, claimant, claimants));
      warnings.push(...rejectionOf(address, claimant, claimants));
    }
  }
  return result;
}

function withReleased(host: CatalogHost): CatalogHost {
  const { addresses, claims = [] } = host;
  const released = claims.filter(({ address }) => !addresses.includes(address));
  if (released.length === 0 || addresses.length === 0) return host;
  return { ...host, addresses: [...addresses, ...released.map(({ address }) => address)] };
}

/** A host without a claim came last, because each proof gives the earlier hosts a claim. */
const claimantOf = (host: CatalogHost, address: string, ports: Claimant["ports"]): Claimant => ({
  host,
  ports,
  isPrimary: host.addresses[0] === address,
  isHeld: true,
  firstProof: Number.MAX_SAFE_INTEGER,
  lastProof: Number.MAX_SAFE_INTEGER,
  ...claimOf(host, address),
});

const isSamePort = (a: WorkloadPort, b: WorkloadPort): boolean =>
  a.port === b.port && a.isUdp === b.isUdp;

/** True if the clients of one port already trust the other. */
const isReplica = (a: WorkloadPort, b: WorkloadPort): boolean =>
  isSamePort(a, b) && (a.service === b.service || a.account === b.account);

const hasReplica = (ports: Claimant["ports"], of: Claimant["ports"]): boolean =>
  ports.some((port) => of.some((other) => isReplica(port, other)));

/** While the first claimant has the address, other hosts can get only the ports that it declares. */
function isAdmitted(
  claimant: Claimant,
  ports: Claimant["ports"],
  [first = claimant]: readonly Claimant[],
): boolean {
  if (first.isPrimary) return claimant.isPrimary;
  return claimant === first || !first.isHeld || hasReplica(ports, first.ports);
}

/** The first claimant that declares the port, and its replicas. The port's owner comes first. */
function candidatesFor(port: WorkloadPort, claimants: readonly Claimant[]): readonly CatalogHost[] {
  const declaring = claimants
    .filter((claimant) =>
      isAdmitted(
        claimant,
        claimant.ports.filter((other) => isSamePort(other, port)),
        claimants,
      ),
    )
    .map((claimant) => ({ ...claimant, ports: claimant.ports.filter((p) => isSamePort(p, port)) }))
    .filter(({ ports }) => ports.length > 0);
  return declaring
    .filter(({ ports }) => hasReplica(ports, declaring[0]?.ports ?? []))
    .sort((a, b) => Number(b.isHeld) - Number(a.isHeld) || b.lastProof - a.lastProof)
    .map(({ host }) => host);
}

function withOwnPorts(
  host: CatalogHost,
  address: string,
  claimant: Claimant,
  claimants: readonly Claimant[],
): CatalogHost {
  if (!claimant.isPrimary && !isAdmitted(claimant, claimant.ports, claimants))
    return { ...host, addresses: host.addresses.filter((other) => other !== address) };
  const defaultOwner = claimant.isPrimary ? claimant.host : undefined;
  const lost = claimant.ports
    .filter((port) => (candidatesFor(port, claimants)[0] ?? defaultOwner) !== claimant.host)
    .map(({ port, isUdp }) => formatListenAddress(address, port, isUdp));
  if (lost.length === 0) return host;
  return { ...host, portConflicts: [...new Set([...(host.portConflicts ?? []), ...lost])] };
}

function rejectionOf(
  address: string,
  { host, ports, isHeld }: Claimant,
  claimants: readonly Claimant[],
): readonly Problem[] {
  for (const port of isHeld ? ports : []) {
    const candidates = candidatesFor(port, claimants);
    if (candidates.length === 0 || candidates.includes(host)) continue;
    const reason = `host ${host.name} has the address ${address}, but clients of port ${port.port} expect the workload of host ${candidates[0]?.name} there: if the address was reassigned, run \`meshctl host forget-address ${address}\``;
    return [{ document: port.document, path: "", reason, severity: "warning" }];
  }
  return [];
}
