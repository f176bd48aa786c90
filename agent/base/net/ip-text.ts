// Strict parsing of IP addresses. Agrees with isIP() of node:net, but loading that module would add
// 7 ms to the agent's startup.

/**
 * Returns 4, 6, or 0 if the text is not an IP address. Rejects zones (`%eth0`), CIDR blocks and
 * spaces.
 */
export function ipFamily(text: string): 0 | 4 | 6 {
  if (parseIpv4(text) !== undefined) return 4;
  return parseIpv6(text) === undefined ? 0 : 6;
}

export const isIpv6Text = (text: string): boolean => text.includes(":") && ipFamily(text) === 6;

/**
 * Returns the four bytes, or undefined unless the text is four decimal numbers without leading
 * zeros.
 */
export function parseIpv4(text: string): readonly number[] | undefined {
  const octets = [0, 0, 0, 0];
  let at = 0;
  for (let i = 0; i < 4; i++) {
    if (i > 0 && text[at++] !== ".") return undefined;
    const start = at;
    let octet = 0;
    while (at < text.length && isDigit(text.charCodeAt(at)))
      octet = 10 * octet + text.charCodeAt(at++) - ZERO;
    const hasLeadingZero = at - start > 1 && text[start] === "0";
    if (at === start || hasLeadingZero || octet > 255) return undefined;
    octets[i] = octet;
  }
  return at === text.length ? octets : undefined;
}

const ZERO = 48;
const isDigit = (code: number): boolean => code >= ZERO && code <= ZERO + 9;

/**
 * Returns the eight groups, or undefined if invalid. The last two may be written as an IPv4 address
 * (RFC 4291 2.2).
 */
export function parseIpv6(text: string): readonly number[] | undefined {
  const [head = "", tail, ...more] = text.split("::");
  if (more.length > 0) return undefined;
  const left = groupsOf(head, tail === undefined);
  const right = tail === undefined ? [] : groupsOf(tail, true);
  if (left === undefined || right === undefined) return undefined;
  const missing = 8 - left.length - right.length;
  if (tail === undefined ? missing !== 0 : missing < 1) return undefined;
  return [...left, ...new Array<number>(missing).fill(0), ...right];
}

/**
 * The network that counts as one client: the address itself for IPv4, and its /64 for IPv6, where a
 * client can choose any address.
 */
export function networkOf(address: string): string {
  const groups = address.includes(":") ? parseIpv6(address) : undefined;
  if (groups === undefined) return address;
  const prefix = groups.slice(0, 4).map((group) => group.toString(16));
  return `${prefix.join(":")}::/64`;
}

function groupsOf(text: string, isLast: boolean): readonly number[] | undefined {
  if (text === "") return [];
  const parts = text.split(":");
  const dotted = isLast && parts.at(-1)?.includes(".") ? parseIpv4(parts.pop() ?? "") : [];
  if (dotted === undefined || !parts.every((part) => /^[0-9a-fA-F]{1,4}$/.test(part)))
    return undefined;
  const [a = 0, b = 0, c = 0, d = 0] = dotted;
  const end = dotted.length === 0 ? [] : [(a << 8) | b, (c << 8) | d];
  return [...parts.map((part) => Number.parseInt(part, 16)), ...end];
}

/**
 * Expects the kernel's canonical text form. A link-local address is meaningless without its
 * interface.
 */
export const isLinkLocal = (address: string): boolean => /^fe[89ab]/.test(address);

/** Expects the kernel's canonical text form. */
export const isLoopback = (address: string): boolean =>
  address === "::1" || address.startsWith("127.");

/**
 * True for a canonical address (RFC 5952) in the mesh's virtual IP ranges, 240.240.0.0/16 and
 * 2001:2::/48. Only services have such addresses.
 */
export const isVirtual = (address: string): boolean =>
  /^(?:240\.240\.|2001:2:(?::|0:))/.test(address);

/** Rewrites an IPv4-mapped IPv6 end in plain IPv4 notation. */
export const unmapped = (end: string): string => end.replace(/^\[::ffff:([\d.]+)\]/, "$1");
