// The scope of a policy: all calls to a workload, those to some of its ports, or those of clients of some Gateways.
import { bareHost, wildcardMatches } from "./match/hosts.ts";

export interface PolicyScope {
  /** The app ports of a policy with targetRefs. Undefined: all ports. */
  readonly ports?: readonly number[] | undefined;
  /**
   * Hosts of the targeted services. Calls to other services on the same ports are out of scope.
   * Absent: all calls are in scope.
   */
  readonly services?: readonly string[] | undefined;
  /** Gateway clients that are in scope in addition to those ports. */
  readonly clients?: readonly ListenerClients[] | undefined;
}

interface CalledPort {
  readonly port: number;
  /** A TCP port with the same number is a different port. */
  readonly isUdp?: true | undefined;
  /**
   * Host of the called service. Undefined: the client has no agent to name it, so it could be any
   * service.
   */
  readonly service?: string | undefined;
}

/**
 * The clients of some of the listeners that share a gateway port. A client belongs to them if its
 * host matches, and no other listener matches more specifically.
 */
export interface ListenerClients extends CalledPort {
  /**
   * Lower case: exact names, `*.x` for all subdomains of x, or `*` for all, including clients that
   * send no host.
   */
  readonly hosts: readonly string[];
  /** Hosts of the other listeners of the port. */
  readonly others: readonly string[];
}

/** True if the policy applies to the call. `host` is Host or :authority as sent, or the SNI. */
export function isInScope(
  { ports, services, clients }: PolicyScope,
  { port, isUdp, service }: CalledPort,
  host: string | undefined,
): boolean {
  if (ports === undefined) return true;
  const isTargeted = service === undefined || services === undefined || services.includes(service);
  if (isTargeted && ports.includes(port)) return true;
  if (clients === undefined) return false;
  const name = host === undefined ? "" : bareHost(host);
  return clients.some((one) => {
    if (one.port !== port || one.isUdp !== isUdp) return false;
    const own = bestMatchLength(one.hosts, name);
    return own > 0 && own >= bestMatchLength(one.others, name);
  });
}

/**
 * Returns the length of the most specific matching host, or 0 without a match. An exact match beats
 * any wildcard.
 */
const bestMatchLength = (hosts: readonly string[], name: string): number => {
  let found = 0;
  for (const host of hosts) {
    if (host === name) return Number.POSITIVE_INFINITY;
    if (host.length > found && wildcardMatches(host, name)) found = host.length;
  }
  return found;
};
