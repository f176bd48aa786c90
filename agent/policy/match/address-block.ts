// Parses CIDR blocks such as 10.0.0.0/8 once, and tests addresses against them.
import ipaddr from "ipaddr.js";

type Parsed = ReturnType<typeof ipaddr.parse>;

export interface AddressBlocks {
  has(address: string): boolean;
}

const NOWHERE: AddressBlocks = { has: () => false };

/**
 * Invalid blocks, which the parsers would have rejected, match nothing. A bare address is a block
 * of one.
 */
export function addressBlocks(texts: readonly string[]): AddressBlocks {
  const blocks = texts.map(parseBlock).filter((block) => block !== undefined);
  if (blocks.length === 0) return NOWHERE;
  return {
    has(address) {
      const parsed = parseAddress(address);
      if (parsed === undefined) return false;
      return blocks.some(
        ([base, bits]) => base.kind() === parsed.kind() && parsed.match(base, bits),
      );
    },
  };
}

export const isBlock = (text: string): boolean => parseBlock(text) !== undefined;

/**
 * Returns the canonical text form (RFC 5952), with IPv4-mapped addresses as IPv4. Undefined if the
 * text is not an IP address.
 */
export function canonicalAddress(text: string): string | undefined {
  return parseAddress(text)?.toString();
}

/** Strict, because ipaddr.js also accepts `10.1` and `0x7f.1`, as old C libraries did. */
const IPV4 = /^(?:(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)\.){3}(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)$/;

function parseAddress(text: string): Parsed | undefined {
  if (IPV4.test(text)) return new ipaddr.IPv4(text.split(".").map(Number));
  return text.includes(":") && ipaddr.IPv6.isValid(text) ? ipaddr.process(text) : undefined;
}

function parseBlock(text: string): readonly [Parsed, number] | undefined {
  const slash = text.indexOf("/");
  const base = parseAddress(slash < 0 ? text : text.slice(0, slash));
  if (base === undefined) return undefined;
  const width = base.kind() === "ipv4" ? 32 : 128;
  if (slash < 0) return [base, width];
  const bits = Number(text.slice(slash + 1));
  return Number.isInteger(bits) && bits >= 0 && bits <= width ? [base, bits] : undefined;
}
