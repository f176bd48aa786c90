// Rejects addresses that DNS must not give a host name. The owner of a DNS name must not be able to
// direct the agent to the services that listen only on a host's loopback.
import { parseIpv4, parseIpv6 } from "#agent/base/net/ip-text.ts";

/** Returns why the address is forbidden, or undefined if it may be dialled. */
export function unusableAddress(address: string): string | undefined {
  const four = parseIpv4(address);
  const six = parseIpv6(address);
  return four !== undefined ? unusable4(four) : six !== undefined ? unusable6(six) : "no address";
}

/** A discovery source must not reach a cloud's metadata service either. Only a resource may name it. */
export const unusableForSource = (address: string): string | undefined =>
  address.startsWith("169.254.") ? "link-local" : unusableAddress(address);

function unusable4([first = 0]: readonly number[]): string | undefined {
  if (first === 0) return "no host";
  if (first === 127) return "loopback";
  if (first >= 224 && first < 240) return "multicast";
  // This range includes the mesh's virtual IPs. A resolver behind another agent would otherwise
  // cause a loop.
  return first >= 240 ? "reserved, or a virtual address of a mesh" : undefined;
}

function unusable6([a = 0, b = 0, c = 0, d = 0, e = 0, f = 0]: readonly number[]):
  | string
  | undefined {
  if ((a | b | c | d | e) === 0 && (f === 0 || f === 0xffff))
    return "loopback, or IPv4 within IPv6";
  if ((a & 0xffc0) === 0xfe80) return "link-local, without its interface";
  if (a >= 0xff00) return "multicast";
  return a === 0x2001 && b === 2 && c === 0 ? "a virtual address of a mesh" : undefined;
}
