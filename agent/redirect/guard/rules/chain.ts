// Shared parts for building the chains and rules of the guard's nft table.
//
// Every packet of the host passes the base chains. Their rules therefore begin with a cheap match
// that other traffic fails, and all further work is in called chains (docs/design/redirect.md).
import { REASSEMBLY_CHAIN } from "#agent/os/udp/loopback-mtu.ts";
import { SYN_BIT } from "#agent/redirect/backends/nft.ts";
import { hex, spanOf } from "#agent/redirect/plan/rules.ts";

/**
 * The forms of the guard table:
 *   owned  belongs to the process that created it (`flags owner`, Linux 5.12), so `nft flush ruleset` does not remove it
 *   copy   a backup in case that process dies; checks inbound connections only at their first tracked packet
 *   plain  replaces both if the kernel or nft does not support owned tables
 */
export type GuardForm = "owned" | "copy" | "plain";

export const ALL: readonly GuardForm[] = ["owned", "plain", "copy"];
/** The forms with filter chains, which see every packet. */
export const MAIN: readonly GuardForm[] = ["owned", "plain"];
export const COPY: readonly GuardForm[] = ["copy"];
export const OWNED: readonly GuardForm[] = ["owned"];

export interface GuardChain {
  readonly name: string;
  readonly hook: string;
  readonly rules: readonly string[];
  /** Default: all forms that have its part. */
  readonly forms?: readonly GuardForm[];
}

/**
 * The base chains that several features share. Each feature adds rules that `jump`, because a
 * `return` or `goto` would skip the next feature.
 */
export const SHARED = {
  /** After the redirect's chains and mesh-names.ts have set their marks, and before NAT. */
  beforeNat: {
    name: "before_nat_out",
    hook: "type route hook output priority -140; policy accept;",
  },
  /** The datagrams of `beforeNat`. */
  udpBeforeNat: { name: "before_nat_udp", hook: "" },
  /** TPROXY must find the socket by the translated destination. */
  afterNat: {
    name: "after_nat_in",
    hook: "type filter hook prerouting priority -99; policy accept;",
  },
  /** A connection's first packet, before the redirect and other programs' NAT rules. */
  newOut: { name: "new_out", hook: "type nat hook output priority -102; policy accept;" },
  newIn: { name: "new_in", hook: "type nat hook prerouting priority -102; policy accept;" },
  /** Also before other programs can overwrite the mark, as wg-quick(8) does. */
  beforeDefrag: {
    name: REASSEMBLY_CHAIN.name,
    hook: "type filter hook prerouting priority -410; policy accept;",
  },
  /** After defragmentation, and before the raw table. */
  beforeRaw: {
    name: "antispoof_in",
    hook: "type filter hook prerouting priority -390; policy accept;",
  },
  /** Before br_netfilter's own hook, see planBridged() in agent/redirect/plan/udp.ts. */
  first: {
    name: "first_prerouting",
    hook: "type filter hook prerouting priority -2147483648; policy accept;",
  },
} as const;

/** Joins the parts of each shared chain, in their order. Each chain follows the chains that it calls. */
export const joinChains = (chains: readonly GuardChain[]): GuardChain[] =>
  [...Map.groupBy(chains.toReversed(), ({ name }) => name)]
    .reverse()
    .map(([name, parts]) => ({
      name,
      hook: parts[0]?.hook ?? "",
      rules: parts.toReversed().flatMap(({ rules }) => rules.filter(Boolean)),
    }))
    .sort((a, b) => Number(a.hook !== "") - Number(b.hook !== ""));

/** In a form that `forms` does not list, the rule is empty, and joinChains() drops it. */
export type MakeRule = (text: string, why: string, forms?: readonly GuardForm[]) => string;

/** Matches a SYN, regardless of its other flags. */
export const OPENS = `${SYN_BIT} tcp flags & (syn | ack) == syn`;

/** The key of the sets of connections. `ip` is "ip" or "ip6". */
export const connectionKey = (ip: string): string =>
  `${ip} saddr . ${ip} daddr . tcp sport . tcp dport`;

export const priorityText = (value: number): string =>
  `"${(value >> 16).toString(16)}:${(value & 0xffff).toString(16)}"`;

/** Matches a value of SO_PRIORITY. */
export const priority = (value: number): string => `meta priority ${priorityText(value)}`;

export const spanText = (ports: readonly (readonly number[])[]): string => spanOf(ports).join("-");

/**
 * Matches the leading bits that these source ports share, so an exact match must follow. Like
 * SYN_BIT, it needs no function call.
 */
export function nearSourcePorts(ports: readonly (readonly number[])[]): string {
  const [first, last] = spanOf(ports);
  const mask = 2 ** 32 - 2 ** (48 - Math.clz32(first ^ last));
  return `@th,0,32 & ${hex(mask)} == ${hex(((first << 16) & mask) >>> 0)}`;
}

/**
 * Builds the chain `name`, which passes a packet to `rules` only if it has one of `matches`. Each
 * rule with an effect must imply one of them.
 */
export const selectedChains = (
  name: string,
  matches: readonly string[],
  rules: readonly string[],
  rule: MakeRule,
  hook = "",
): GuardChain[] => [
  { name: `${name}_selected`, hook: "", rules },
  { name, hook, rules: matches.map((match) => rule(`${match} goto ${name}_selected`, "")) },
];
