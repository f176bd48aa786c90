// The scope of a policy: all calls to a workload, those to some of its ports, or those of clients of some Gateways.
import { bareHost, wildcardMatches } from "./match/hosts.ts";

export interface PolicyScope {
  /** Ports of the app, of a policy with targets. Undefined: all. */
  readonly ports?: readonly number[] | undefined;
  /** Hosts of the services that have those ports; calls to other services there are not meant. Absent: all calls are. */
  readonly services?: readonly string[] | undefined;
  /** Beside those ports. */
  readonly clients?: readonly ListenerClients[] | undefined;
}

interface CalledPort {
  readonly port: number;
  /** A TCP port of the same number is another one. */
  readonly isUdp?: true | undefined;
  /** Host of the service that was called. Undefined: the caller has no agent that tells, so it could be any. */
  readonly service?: string | undefined;
}

/** Clients of some of the listeners that share a gateway's port: those whose host the listeners have, and no other listener has more exactly. */
export interface ListenerClients extends CalledPort {
  /** Lower case: names, `*.x` for all below x, `*` for all and for clients that ask for none. */
  readonly hosts: readonly string[];
  /** Hosts of the other listeners of the port. */
  readonly others: readonly string[];
}

/** `host`: Host or :authority as sent, or the name in a ClientHello. */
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

/** Length of the closest host; a name itself is closer than any wildcard. 0: none has it. */
const bestMatchLength = (hosts: readonly string[], name: string): number => {
  let found = 0;
  for (const host of hosts) {
    if (host === name) return Number.POSITIVE_INFINITY;
    if (host.length > found && wildcardMatches(host, name)) found = host.length;
  }
  return found;
};
