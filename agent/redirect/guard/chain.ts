// Shared parts for building the chains and rules of the guard's nft table.

export interface GuardChain {
  readonly name: string;
  readonly hook: string;
  readonly rules: readonly string[];
}

export type MakeRule = (text: string, why: string) => string;

/** Matches a SYN, regardless of its other flags. */
export const OPENS = "tcp flags & (syn | ack) == syn";

/** The key of the sets of connections. `ip` is "ip" or "ip6". */
export const connectionKey = (ip: string): string =>
  `${ip} saddr . ${ip} daddr . tcp sport . tcp dport`;

/** Matches a value of SO_PRIORITY. */
export const priority = (value: number): string =>
  `meta priority "${(value >> 16).toString(16)}:${value & 0xffff}"`;
