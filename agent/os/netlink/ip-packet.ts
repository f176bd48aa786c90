// Parses the source and destination of a TCP packet (RFC 791, 8200, 9293).
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { readAddress, SOCKADDR_BYTES } from "#agent/os/loop/address.ts";
import { AF_INET, AF_INET6 } from "#agent/os/sys/libc.ts";

const TCP = 6;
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

/** Returns undefined if the packet is not TCP, or has IPv6 extension headers. */
export function readIpPacket(packet: Uint8Array): PacketEnds | undefined {
  const first = packet[0] ?? 0;
  const isIpv6 = first >> 4 === 6;
  const [protocol, source, size, tcp] = isIpv6
    ? [packet[6], 8, 16, IPV6_BYTES]
    : [packet[9], 12, 4, (first & 15) * 4];
  const flags = packet[tcp + FLAGS_AT];
  if (protocol !== TCP || flags === undefined) return undefined;
  const end = (addressAt: number, portAt: number): OriginalDestination => {
    const sockaddr = new Uint8Array(SOCKADDR_BYTES);
    sockaddr[0] = isIpv6 ? AF_INET6 : AF_INET;
    sockaddr.set(packet.subarray(addressAt, addressAt + size), isIpv6 ? 8 : 4);
    const port = ((packet[portAt] ?? 0) << 8) | (packet[portAt + 1] ?? 0);
    return { address: readAddress(sockaddr, 0), port };
  };
  const isFirst = (flags & (SYN | ACK)) === SYN;
  return { from: end(source, tcp), to: end(source + size, tcp + 2), isFirst };
}
