// Renders the plan in nft syntax (nft(8)): one table of our own, replaced in one transaction.
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type { Owner } from "#agent/os/host/cgroup.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import { type Family, HOLD_QUEUE, REQUIRED_QUEUE } from "#agent/os/sys/marks.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import {
  CALLERS_MAX,
  CALLERS_SECONDS,
  type Chain,
  type ChainName,
  familyOf,
  type Hook,
  hex,
  LOOPBACK,
  type Match,
  type PortRange,
  type Rule,
  type SetName,
  type Verdict,
} from "#agent/redirect/plan/rules.ts";
import { comment } from "#agent/redirect/plan/stamp.ts";

export const NFT_TABLE = "inet ironmesh";
export const nftSet = (set: SetName, family: Family): string => `${set}_${family}`;

/**
 * Just before iptables' priorities, so that Docker's rules for local addresses do not capture our
 * connections first.
 */
const PRIORITY = {
  first: -2_147_483_648,
  raw: -301,
  nat: -101,
  mangle: -151,
  filter: -1,
} as const;
/**
 * Source NAT priorities: last for incoming packets, first for outgoing ones. Once a chain has
 * decided a connection's source, the kernel consults no further chain.
 */
const NAT_PRIORITY: Partial<Record<Hook, number>> = { input: 101, postrouting: 99 };

/** Moves a chain from just before to just after iptables. */
const LATE = 2;

/**
 * True for every SYN and SYN-ACK, and by chance for other protocols, so an exact match must follow.
 * The kernel evaluates aligned words without a function call, five times as fast as `tcp flags`.
 */
export const SYN_BIT = "@th,96,32 & 0x20000 != 0";
/** True for every TCP packet that cannot open a connection. */
export const NOT_OPENING = "@th,96,32 & 0x120000 != 0x20000";
const NEEDS_SYN: readonly Match["is"][] = ["syn", "any_syn", "synack", "handshake"];

export interface NftChain {
  readonly name: string;
  readonly type: string;
  readonly lines: readonly string[];
}

/** nft before 1.0 treats `in` and `out` as keywords. */
const nftChainName = (name: ChainName): string =>
  name === "in" || name === "out" ? `${name}bound` : name;

export function nftChains(plan: Pick<RedirectPlan, "chains" | "families">): NftChain[] {
  const called = plan.chains.map((chain) => ({
    name: nftChainName(chain.name),
    type: "",
    lines: chain.rules.flatMap((rule) => ruleLines(rule, plan.families)),
  }));
  return [...called, ...baseChains(plan.chains, plan.families)];
}

/**
 * Builds one base chain for each hook and priority, because every packet pays for each base chain.
 * It calls the plan's last chain first, as the iptables backend does.
 */
function baseChains(chains: readonly Chain[], families: readonly Family[]): NftChain[] {
  const bases = new Map<string, NftChain>();
  for (const chain of chains) {
    if (chain.entry === undefined) continue;
    const { hook, matches } = chain.entry;
    const name = `${chain.table}_${hook}${chain.isLate === true ? "_late" : ""}`;
    const call: Rule = { matches, verdict: { is: "call", chain: chain.name }, why: "" };
    const first = matches.some(({ is }) => NEEDS_SYN.includes(is)) ? SYN_BIT : "";
    const lines = [...ruleLines(call, families, first), ...(bases.get(name)?.lines ?? [])];
    bases.set(name, { name, type: hookText(chain, hook), lines });
  }
  return [...bases.values()];
}

function hookText({ table, isLate }: Chain, hook: Hook): string {
  const kind =
    table === "nat" ? "nat" : table === "mangle" && hook === "output" ? "route" : "filter";
  const usual = (table === "nat" ? NAT_PRIORITY[hook] : undefined) ?? PRIORITY[table];
  const priority = isLate === true ? usual + LATE : usual;
  return `type ${kind} hook ${hook} priority ${priority}; policy accept;`;
}

/**
 * Sets and sockets belong to one address family, so a rule that uses either is written once per
 * family. `first` precedes its matches.
 */
function ruleLines(rule: Rule, families: readonly Family[], first = ""): string[] {
  const { verdict: to, matches } = rule;
  const isOfFamily = [
    "tproxy",
    "keep_source",
    "keep_destination",
    "change_port",
    "remember",
  ].includes(to.is);
  const only = familyOf(rule);
  if (only !== undefined && !families.includes(only)) return [];
  const written: readonly Family[] =
    isOfFamily || matches.some((match) => "set" in match || match.is === "redirected_to")
      ? families.filter((family) => only === undefined || family === only)
      : ["ip"];
  return written.flatMap((family) =>
    verdictTexts(rule.verdict, family).map((verdict) => {
      const text = [first, ...rule.matches.map((match) => matchText(match, family)), verdict]
        .filter((word) => word !== "")
        .join(" ");
      return `${text} comment "${comment(`${text}${rule.meaning ?? ""}`, rule.why)}"`;
    }),
  );
}

const endText = (family: Family, side: "from" | "to"): string =>
  side === "from"
    ? `${family} saddr . meta l4proto . th sport`
    : `${family} daddr . meta l4proto . th dport`;

function matchText(match: Match, family: Family): string {
  switch (match.is) {
    case "protocol":
      return `meta l4proto ${match.protocol}`;
    case "syn":
      return "tcp flags & (fin | syn | rst | ack) == syn";
    case "any_syn":
      return "tcp flags & (syn | ack) == syn";
    case "synack":
      return "tcp flags & (fin | syn | rst | ack) == (syn | ack)";
    case "mid_connection":
      return "tcp flags & (syn | rst) == 0";
    case "unknown_flow":
      return "tcp flags & (syn | rst) == 0 ct state new,invalid";
    case "handshake":
      return "tcp flags & (fin | syn | rst) == syn";
    case "owner":
      return ownerMatch(match.owner);
    case "not_uid":
      return `meta skuid != ${match.uid}`; // does not match if the packet has no socket
    case "to":
      return `${match.cidr.includes(":") ? "ip6" : "ip"} daddr ${match.cidr}`;
    case "confirmed":
      return "ct status confirmed";
    case "to_local":
      return "fib daddr type local";
    case "to_ports":
      return `th dport ${portsText(match.ports)}`;
    case "from_ports":
      return `th sport ${portsText(match.ports)}`;
    case "redirected_to":
      return `ct reply ${family} saddr ${LOOPBACK[family]} ct reply proto-src ${portsText([match.range])}`;
    case "redirected_to_ports":
      return `ct reply proto-src ${portsText([match.range])}`;
    case "in_set":
      return `${endText(family, match.side ?? "to")} @${nftSet(match.set, family)}`;
    case "out_loopback":
      return 'oif "lo"';
    case "not_out_loopback":
      return 'oif != "lo"';
    case "in_loopback":
      return 'iif "lo"';
    case "not_in_loopback":
      return 'iif != "lo"';
    case "in_interface":
      return `iifname "${match.name}"`;
    case "reverse_path":
      return "fib saddr . iif oif exists";
    case "marked":
      return `meta mark ${match.mask === undefined ? "" : `& ${hex(match.mask)} == `}${hex(match.mark)}`;
    case "any_mark":
      return "meta mark != 0";
    case "connection_marked":
      return `ct mark ${hex(match.mark)}`;
    case "new":
      return "ct state new";
    case "reply":
      return "ct direction reply";
    case "original_direction":
      return "ct direction original";
    case "transparent_socket":
      return "socket transparent 1";
  }
}

function ownerMatch(owner: Owner): string {
  if (owner.is === "uid") return `meta skuid ${owner.uid}`;
  if (owner.is === "gid") return `meta skgid ${owner.gid}`;
  if (owner.is === "class") return `meta cgroup ${owner.classId}`;
  const path = owner.is === "cgroup" ? owner.path : slicePath(owner.slice);
  return `socket cgroupv2 level ${path.split("/").length} "${path}"`;
}

/** nft before 1.0 rejects a range of one port. */
export const portsText = (ports: readonly PortRange[]): string =>
  `{ ${ports.map(([first, last]) => (first === last ? `${first}` : `${first}-${last}`)).join(", ")} }`;

export const toSocket = (family: Family, port: number): string =>
  family === "ip" ? `tproxy ip to 127.0.0.1:${port}` : `tproxy ip6 to [::1]:${port}`;
const ofFamily = (family: Family): string => `meta nfproto ipv${family === "ip" ? 4 : 6}`;

/**
 * A TPROXY rule that skips connected sockets. TPROXY prefers a socket connected to the sender,
 * which DTLS and QUIC servers have for each client, and then fails because it is not transparent.
 * No such socket has port 0, so the lookup uses that port. If no agent listens, the packet keeps
 * port 0 and a later rule drops it.
 */
export const tproxyPast = (
  family: Family,
  port: number,
  restoredPort: "original proto-dst" | "reply proto-src" = "original proto-dst",
): string =>
  `${ofFamily(family)} ct direction original th dport set 0 ${toSocket(family, port)} th dport set ct ${restoredPort}`;

/**
 * Without a socket, iptables' TPROXY drops the packet, but nft's continues with the next rule
 * (nft_tproxy.c). The last rule therefore drops.
 */
const verdictTexts = (verdict: Verdict, family: Family): string[] =>
  verdict.is === "tproxy"
    ? [
        `${ofFamily(family)} ${toSocket(family, verdict.port)} return`,
        `${tproxyPast(family, verdict.port)} return`,
        `${ofFamily(family)} drop`,
      ]
    : [verdictText(verdict, family)];

function verdictText(verdict: Exclude<Verdict, { readonly is: "tproxy" }>, family: Family): string {
  switch (verdict.is) {
    case "return":
      return "return";
    case "redirect":
      return `redirect to :${verdict.port}`;
    case "change_port":
      return `${ofFamily(family)} dnat ${family} to ${family} daddr : ${verdict.port}`;
    case "call":
      return `jump ${nftChainName(verdict.chain)}`;
    case "mark":
      return `meta mark set ${hex(verdict.mark)}`;
    case "zone":
      return `ct ${verdict.direction === undefined ? "" : "original "}zone set ${verdict.zone}`;
    case "mark_connection":
      return `ct mark set ${hex(verdict.mark)}`;
    case "save_mark":
      return "ct mark set meta mark";
    case "accept":
      return "return"; // other programs have base chains of their own, which no verdict skips
    case "masquerade":
      return "masquerade";
    case "keep_source":
      return `meta nfproto ipv${family === "ip" ? 4 : 6} snat ${family} to ${family} saddr`;
    case "keep_destination":
      return `meta nfproto ipv${family === "ip" ? 4 : 6} dnat ${family} to ${family} daddr`;
    case "remember":
      return `update @${nftSet("clients", family)} { ${endText(family, verdict.side)} }`;
    case "drop":
      return "drop";
    case "reset":
      return "reject with tcp reset";
    case "unreachable":
      return "reject with icmpx type host-unreachable";
    case "hold":
      return `queue num ${verdict.isRequired ? REQUIRED_QUEUE : `${HOLD_QUEUE} bypass`}`;
  }
}

export const nftElement = (address: string, protocol: "tcp" | "udp", port: number): string =>
  `${address} . ${protocol} . ${port}`;

export const nftElements = (endpoints: readonly AddressPort[], isIpv6: boolean): string[] =>
  endpoints
    .filter(([address]) => isIpv6Text(address) === isIpv6)
    .map(([address, port, protocol = "tcp"]) => nftElement(address, protocol, port));

function setText(plan: RedirectPlan, set: SetName, family: Family, leased: Leased): string {
  const name = nftSet(set, family);
  const type = `type ${family === "ip" ? "ipv4_addr" : "ipv6_addr"} . inet_proto . inet_service;`;
  if (set === "dns")
    return `  set ${name} { ${type} flags timeout; timeout 1s;${elementsText([...(leased.get(name) ?? [])])} }`;
  if (set === "clients")
    return `  set ${name} { ${type} size ${CALLERS_MAX}; flags dynamic,timeout; timeout ${CALLERS_SECONDS}s;${elementsText([...(leased.get(name) ?? [])])} }`;
  const members = nftElements(plan.endpoints, family === "ip6");
  return `  set ${name} { ${type} size 65536;${elementsText(members)} }`;
}

const elementsText = (elements: readonly string[]): string =>
  elements.length > 0 ? ` elements = { ${elements.join(", ")} }` : "";

/** Elements by set. */
type Leased = ReadonlyMap<string, ReadonlySet<string>>;
const NOTHING_LEASED: Leased = new Map();

/**
 * Renders one transaction that atomically replaces the old table, if any. `leased` carries over its
 * resolver entries (agent/redirect/dns-lease.ts) and client entries. Without them, DNS would not be
 * captured until the next renewal, and UDP replies would leave the host.
 */
export function nftText(plan: RedirectPlan, leased = NOTHING_LEASED): string {
  const sets: readonly SetName[] = [
    "endpoints",
    ...(plan.resolvers.length > 0 ? (["dns"] as const) : []),
    ...(plan.guard.udpPorts.length > 0 ? (["clients"] as const) : []),
  ];
  const called = nftChains(plan);
  return [
    `table ${NFT_TABLE}`,
    `delete table ${NFT_TABLE}`,
    `table ${NFT_TABLE} {`,
    ...sets.flatMap((set) => plan.families.map((family) => setText(plan, set, family, leased))),
    // A chain must be declared before another one refers to it.
    ...called.map((chain) => `  chain ${chain.name} { ${chain.type} }`),
    "}",
    `table ${NFT_TABLE} {`,
    ...called.flatMap((chain) => [
      `  chain ${chain.name} {`,
      ...chain.lines.map((line) => `    ${line}`),
      "  }",
    ]),
    "}",
    "",
  ].join("\n");
}
