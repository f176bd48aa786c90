// Converts between addresses and the names of their PTR records. RFC 1035 3.5, RFC 3596 2.5.
import { parseIpv6 } from "#agent/base/net/ip-text.ts";

export function reverseName(address: string): string {
  const groups = parseIpv6(address);
  if (groups === undefined) return `${address.split(".").reverse().join(".")}.in-addr.arpa`;
  const digits = groups.flatMap((group) => [...group.toString(16).padStart(4, "0")]);
  return `${digits.reverse().join(".")}.ip6.arpa`;
}

/** `name` is lower case. The result is neither validated nor canonical. Undefined: it is another name. */
export function addressOfReverseName(name: string): string | undefined {
  const labels = name.split(".").slice(0, -2).reverse();
  if (/^(?:\d+\.){4}in-addr\.arpa$/.test(name)) return labels.join(".");
  if (!/^(?:[0-9a-f]\.){32}ip6\.arpa$/.test(name)) return undefined;
  return labels.join("").replace(/.{4}(?!$)/g, "$&:");
}
