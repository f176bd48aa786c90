// Replies that an app addresses to a port from the request's payload, as a SIP server does with the
// Via and Contact headers (RFC 3261 18.2.2). The app's agent knows only the client's address, so
// the client's agent selects the flow. See docs/design/mesh-protocol.md.
import type { OriginalDestination, SocketOwner } from "#agent/base/net/net.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

/**
 * Added to the idle timeout of a SIP flow, because the server sends requests during a call or a
 * registration. An hour is a registration's default lifetime (RFC 3261 10.2.1.1).
 */
export const SIP_IDLE_MS = 3_600_000;
const START_LINE_BYTES_MAX = 512;
/** Bounds the socket lookups for one datagram. */
const OWNERS_COMPARED_MAX = 8;

/** True if the datagram begins with a request line or status line (RFC 3261 7.1, 7.2). */
export function isSipMessage(bytes: Uint8Array, start: number, end: number): boolean {
  const head = bytes.subarray(start, Math.min(end, start + START_LINE_BYTES_MAX));
  const line = head.subarray(0, Math.max(0, head.indexOf(13)));
  return /^SIP\/2\.0 | SIP\/2\.0$/.test(String.fromCharCode(...line));
}

export interface ProgramFlow {
  readonly lastMs: number;
  /** Undefined for a container or a gateway's client, whose ports are not this host's. */
  readonly program:
    | { readonly from: OriginalDestination; readonly original: OriginalDestination }
    | undefined;
}

/**
 * Selects the flow whose program listens at `port`. A server must reach no other program of this
 * host, and no declared port, because the reply passes neither policies nor the firewall.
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
  return newest(({ program }) => program !== undefined)
    .slice(0, OWNERS_COMPARED_MAX)
    .find(({ program }) => {
      if (program === undefined) return false;
      const { from, original } = program;
      if (view?.tables.udpInboundAt(from.address, port) !== undefined) return false;
      const listener = deps.ownerOf({ address: from.address, port }, original, true);
      return listener !== undefined && isSameOwner(listener, deps.ownerOf(from, original, true));
    });
}

export const isSameOwner = (a: SocketOwner, b: SocketOwner | undefined): boolean =>
  a.uid === b?.uid && a.cgroupId === b.cgroupId && a.classId === b.classId;
