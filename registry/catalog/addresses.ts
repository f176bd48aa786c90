// Validates addresses that are advertised to other hosts. Such an address must mean the same on
// every host.
import { isIP } from "node:net";
import ipaddr from "ipaddr.js";

const UNADVERTISABLE_RANGES = new Set([
  "unspecified",
  "loopback",
  "linkLocal",
  "multicast",
  "broadcast",
]);
/**
 * The mesh's virtual IP ranges. An endpoint at another service's virtual IP would cause a
 * connection loop.
 */
const VIRTUAL4 = ipaddr.IPv4.parseCIDR("240.240.0.0/16");
const VIRTUAL6 = ipaddr.IPv6.parseCIDR("2001:2::/48");

/**
 * The canonical form of an address. Undefined: it is no IP address, or other hosts cannot use it.
 */
export function advertisableAddress(text: string): string | undefined {
  // Reject short forms such as `10.1`, which some parsers accept, and zone ids, which are local to
  // one host.
  if (isIP(text) === 0 || text.includes("%")) return undefined;
  // Converts an IPv4-mapped IPv6 address to IPv4.
  const address = ipaddr.process(text);
  if (UNADVERTISABLE_RANGES.has(address.range())) return undefined;
  const isVirtual =
    address instanceof ipaddr.IPv4 ? address.match(VIRTUAL4) : address.match(VIRTUAL6);
  return isVirtual ? undefined : address.toString();
}

/** The last label begins with a letter, so that no parser reads the name as an address. */
const HOST_NAME = /^(?:[a-z0-9_-]{1,63}\.)*[a-z][a-z0-9_-]{0,62}\.$/;

/** The name in lower case, with a trailing dot. Undefined: it is invalid, or means the local host. */
export function advertisableHostName(text: string): string | undefined {
  const name = text.toLowerCase().replace(/\.?$/, ".");
  const isValid = name.length <= 254 && HOST_NAME.test(name);
  return isValid && !`.${name}`.endsWith(".localhost.") ? name : undefined;
}
