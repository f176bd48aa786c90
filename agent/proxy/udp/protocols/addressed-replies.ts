// Replies that an app addresses to a port from the request's payload, as a SIP server does with the
// Via and Contact headers (RFC 3261 18.2.2). The app's agent selects the peer, and
// the client's agent selects the flow. See docs/design/mesh-protocol.md.
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination, SocketOwner } from "#agent/base/net/net.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { SipPorts } from "./sip-ports.ts";

/**
 * Added to the idle timeout of a SIP flow, because the server sends requests during a call or a
 * registration. An hour is a registration's default lifetime (RFC 3261 10.2.1.1).
 */
export const SIP_IDLE_MS = 3_600_000;
/** Bounds the socket lookups for one datagram. */
const OWNERS_COMPARED_MAX = 8;

export interface ProgramFlow {
  readonly lastMs: number;
  readonly sipPorts: SipPorts | undefined;
  /** Undefined for a container or a gateway's client, whose ports are not this host's. */
  readonly program:
    | { readonly from: OriginalDestination; readonly original: OriginalDestination }
    | undefined;
}

/**
 * Selects the flow whose program listens at `port`. The reply passes neither policies nor the
 * firewall. A socket other than the sender's must therefore have the same owner, and an undeclared
 * port that the client named.
 */
export function flowForPort<F extends ProgramFlow>(
  proxy: ProxyContext,
  flows: readonly F[],
  port: number,
): F | undefined {
  const newest = (isCandidate: (flow: F) => boolean): F[] =>
    flows.filter(isCandidate).sort((a, b) => b.lastMs - a.lastMs);
  const [sender] = newest(({ program }) => program?.from.port === port);
  if (sender !== undefined) return sender;
  const { view, deps } = proxy;
  return newest(({ program, sipPorts }) => program !== undefined && sipPorts?.has(port) === true)
    .slice(0, OWNERS_COMPARED_MAX)
    .find(({ program }) => {
      if (program === undefined) return false;
      const { from, original } = program;
      if (view?.tables.udpInboundAt(from.address, port) !== undefined) return false;
      const owner = deps.ownerOf(from, original, true);
      // A flow to a virtual IP can have a loopback source. Only a wildcard socket has both addresses.
      const addresses = isLoopback(from.address)
        ? [from.address, original.address]
        : [from.address];
      return (
        owner !== undefined &&
        addresses.every((address) =>
          isSameOwner(owner, deps.ownerOf({ address, port }, original, true)),
        )
      );
    });
}

export const isSameOwner = (a: SocketOwner, b: SocketOwner | undefined): boolean =>
  a.uid === b?.uid && a.cgroupId === b.cgroupId && a.classId === b.classId;
