// The scope of a policy: all calls to a workload, those to some of its ports, or those of clients of some Gateways.
import { bareHost, wildcardMatches } from "./match/hosts.ts";

export interface PolicyScope {
  /** The app ports of a policy with targetRefs. Undefined: all ports. */
  readonly ports?: readonly number[] | undefined;
  /**
   * Hosts of the targeted services. Calls to other services on the same ports are in scope too,
   * because the client chooses the name, and the app gets the same bytes.
   */
  readonly services?: readonly string[] | undefined;
  /** Gateway clients that are in scope in addition to those ports. */
  readonly clients?: readonly ListenerClients[] | undefined;
}

interface Port {
  readonly port: number;
  /** A TCP port with the same number is a different port. */
  readonly isUdp?: true | undefined;
}

export interface CalledPort extends Port {
  /** A dynamic port counts as a port of every service of its workload. */
  readonly isDynamic?: true | undefined;
  /** The routes of the gateway server that has accepted the connection. */
  readonly routes?: GatewayLookup | undefined;
  /** A service's host or a Gateway. Policies that target only others are out of scope. */
  readonly onlyTarget?: string | undefined;
}

export interface GatewayLookup {
  /** `NAMESPACE/NAME` of the Gateway API Gateways whose routes serve a host, which is as sent. */
  gatewaysFor(host: string | undefined): readonly string[];
}

/**
 * The clients of some of the Gateways that share a port: those that their routes serve. Where the
 * routes are unknown, as in the review of a change, the most specific listener stands for them.
 */
export interface ListenerClients extends Port {
  /** `NAMESPACE/NAME`. */
  readonly gateways: readonly string[];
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
  { port, isUdp, isDynamic, routes, onlyTarget }: CalledPort,
  host: string | undefined,
): boolean {
  if (ports === undefined) return true;
  const isTargeted = onlyTarget === undefined || services?.includes(onlyTarget) !== false;
  if (isTargeted && (isDynamic || ports.includes(port))) return true;
  const targeted = clients?.find((listener) => listener.port === port && listener.isUdp === isUdp);
  if (targeted === undefined) return false;
  if (onlyTarget !== undefined) return targeted.gateways.includes(onlyTarget);
  if (routes !== undefined)
    return routes.gatewaysFor(host).some((gateway) => targeted.gateways.includes(gateway));
  const name = host === undefined ? "" : bareHost(host);
  const own = bestMatchLength(targeted.hosts, name);
  return own > 0 && own >= bestMatchLength(targeted.others, name);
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
