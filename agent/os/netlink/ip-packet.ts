// Parses the source and destination of a TCP packet (RFC 791, 8200, 9293).
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { readIpv4, readIpv6Address } from "#agent/os/loop/address.ts";

const TCP = 6;
const IPV4_BYTES = 20;
const IPV6_BYTES = 40;
const FLAGS_AT = 13;
const SYN = 2;
const ACK = 16;

export interface PacketEnds {
  readonly from: OriginalDestination;
  readonly to: OriginalDestination;
  /** The packet is a SYN that opens a connection. */
  readonly isFirst: boolean;
}

/** Parses bytes[start..end). Returns undefined if that is not TCP, or has IPv6 extension headers. */
export function readIpPacket(
  bytes: Uint8Array,
  start: number,
  end: number,
): PacketEnds | undefined {
  const first = bytes[start] as number;
  const isIpv6 = first >> 4 === 6;
  const tcp = start + (isIpv6 ? IPV6_BYTES : Math.max(IPV4_BYTES, (first & 15) * 4));
  if (tcp + FLAGS_AT >= end || bytes[start + (isIpv6 ? 6 : 9)] !== TCP) return undefined;
  const from = isIpv6 ? readIpv6Address(bytes, start + 8) : readIpv4(bytes, start + 12);
  const to = isIpv6 ? readIpv6Address(bytes, start + 24) : readIpv4(bytes, start + 16);
  return {
    from: { address: from, port: portAt(bytes, tcp) },
    to: { address: to, port: portAt(bytes, tcp + 2) },
    isFirst: ((bytes[tcp + FLAGS_AT] as number) & (SYN | ACK)) === SYN,
  };
}

const portAt = (bytes: Uint8Array, at: number): number =>
  ((bytes[at] as number) << 8) | (bytes[at + 1] as number);
