// Renders the plan as input for iptables-restore --noflush, one text per family (iptables(8),
// iptables-extensions(8)).
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type { Owner } from "#agent/os/host/cgroup.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import { type Family, HOLD_QUEUE, REQUIRED_QUEUE } from "#agent/os/sys/marks.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import { TASK_CHAINS } from "#agent/redirect/plan/new-tasks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import {
  CALLERS_MAX,
  CALLERS_SECONDS,
  type Chain,
  familyOf,
  hex,
  LOOPBACK,
  type Match,
  type PortRange,
  type Rule,
  type SetName,
  type Verdict,
} from "#agent/redirect/plan/rules.ts";
import { comment } from "#agent/redirect/plan/stamp.ts";

export const CHAIN_PREFIX = "IRONMESH_";
export const chainName = (name: string): string => `${CHAIN_PREFIX}${name.toUpperCase()}`;
export const setName = (set: SetName, family: Family): string => `ironmesh_${set}_${family}`;
export const TABLES = ["raw", "mangle", "nat", "filter", "security"] as const;
export type Table = (typeof TABLES)[number];
const HOOKS = {
  output: "OUTPUT",
  prerouting: "PREROUTING",
  input: "INPUT",
  forward: "FORWARD",
  postrouting: "POSTROUTING",
} as const;

/** Maximum ports in one multiport match; a range counts twice. */
const MULTIPORT_SLOTS = 15;

/** Our desired content of one table in one family. Lines omit `-A CHAIN`. */
export interface TableText {
  readonly table: Table;
  readonly chains: readonly { readonly name: string; readonly lines: readonly string[] }[];
  readonly jumps: readonly { readonly from: string; readonly line: string }[];
}

export function tablesOf(plan: RedirectPlan, family: Family): TableText[] {
  return TABLES.flatMap((table) => {
    const chains = plan.chains.filter((chain) => chain.table === table);
    if (chains.length === 0) return [];
    return [
      {
        table,
        chains: chains.map((chain) => ({
          name: chainName(chain.name),
          lines: chainLines(chain, family),
        })),
        jumps: chains.flatMap((chain) => jumpOf(chain, family)),
      },
    ];
  });
}

function jumpOf(chain: Chain, family: Family): { from: string; line: string }[] {
  if (chain.entry === undefined) return [];
  const rule: Rule = {
    matches: chain.entry.matches.filter((match) => !isDeferred(chain, match)),
    verdict: { is: "call", chain: chain.name },
    why: "",
  };
  return ruleLines(rule, family).map((line) => ({
    from: HOOKS[chain.entry?.hook ?? "output"],
    line,
  }));
}

/**
 * iptables compares a device's name before all other matches, and copies it for that. The chain
 * therefore tests the device itself, if other matches keep most packets out of it.
 */
const isDeferred = ({ entry }: Chain, { is }: Match): boolean =>
  is in OTHER_DEVICES && entry?.matches.some((match) => match.is === "protocol") === true;
const OTHER_DEVICES: Partial<Record<Match["is"], Match>> = {
  not_in_loopback: { is: "in_loopback" },
  out_loopback: { is: "not_out_loopback" },
};

const deferredRules = (chain: Chain): Rule[] =>
  (chain.entry?.matches ?? []).flatMap((match) => {
    const other = OTHER_DEVICES[match.is];
    return other !== undefined && isDeferred(chain, match)
      ? { matches: [other], verdict: { is: "return" }, why: "other devices" }
      : [];
  });

/** The command that adds a jump. Nearly all precede other programs' rules. */
export const jumpCommand = ({ from, line }: TableText["jumps"][number]): string =>
  TASK_CHAINS.some((name) => line.endsWith(chainName(name)))
    ? `-A ${from} ${line}`
    : `-I ${from} 1 ${line}`;

const chainLines = (chain: Chain, family: Family): string[] =>
  [...deferredRules(chain), ...chain.rules]
    .filter((rule) => (familyOf(rule) ?? family) === family)
    .flatMap((rule) => ruleLines(rule, family));

function ruleLines(rule: Rule, family: Family): string[] {
  return splitPorts(rule.matches).map((matches) => {
    const args = [
      ...matches.map((match) => matchText(match, family)),
      verdictText(rule.verdict, family),
    ].filter((arg) => arg !== "");
    const text = args.join(" ");
    const at = args.length - 1;
    const why = `-m comment --comment "${comment(`${text}${rule.meaning ?? ""}`, rule.why)}"`;
    return [...args.slice(0, at), why, args[at]].join(" ");
  });
}

/** Splits a rule that lists more ports than one multiport match allows. */
function splitPorts(matches: readonly Match[]): (readonly Match[])[] {
  const i = matches.findIndex((match) => match.is === "to_ports" || match.is === "from_ports");
  const match = matches[i];
  if (match === undefined || !("ports" in match)) return [matches];
  return chunksOf(match.ports).map((ports) => matches.with(i, { is: match.is, ports }));
}

function chunksOf(ports: readonly PortRange[]): PortRange[][] {
  const chunks: PortRange[][] = [];
  let capacity = 0;
  for (const range of ports) {
    const slots = range[0] === range[1] ? 1 : 2;
    if (capacity < slots) {
      chunks.push([]);
      capacity = MULTIPORT_SLOTS;
    }
    chunks.at(-1)?.push(range);
    capacity -= slots;
  }
  return chunks;
}

function matchText(match: Match, family: Family): string {
  switch (match.is) {
    case "protocol":
      return `-p ${match.protocol}`;
    case "syn":
      return "-m tcp --tcp-flags FIN,SYN,RST,ACK SYN";
    case "any_syn":
      return "-m tcp --tcp-flags SYN,ACK SYN";
    case "synack":
      return "-m tcp --tcp-flags FIN,SYN,RST,ACK SYN,ACK";
    case "mid_connection":
      return "-m tcp --tcp-flags SYN,RST NONE";
    case "unknown_flow":
      return "-m tcp --tcp-flags SYN,RST NONE -m conntrack --ctstate INVALID,NEW";
    case "handshake":
      return "-m tcp --tcp-flags FIN,SYN,RST SYN";
    case "owner":
      return ownerMatch(match.owner);
    case "not_uid":
      return `-m owner --socket-exists ! --uid-owner ${match.uid}`;
    case "to":
      return `-d ${match.cidr}`;
    case "confirmed":
      return "-m conntrack --ctstatus CONFIRMED";
    case "to_local":
      return "-m addrtype --dst-type LOCAL";
    case "to_ports":
      return portsText("d", match.ports);
    case "from_ports":
      return portsText("s", match.ports);
    case "redirected_to":
      return `-m conntrack --ctreplsrc ${LOOPBACK[family]} --ctreplsrcport ${match.range.join(":")}`;
    case "redirected_to_ports":
      return `-m conntrack --ctreplsrcport ${rangeText(match.range)}`;
    case "in_set":
      return `-m set --match-set ${setName(match.set, family)} ${match.side === "from" ? "src,src" : "dst,dst"}`;
    case "out_loopback":
      return "-o lo";
    case "not_out_loopback":
      return "! -o lo";
    case "in_loopback":
      return "-i lo";
    case "not_in_loopback":
      return "! -i lo";
    case "in_interface":
      return `-i ${match.name}`;
    case "reverse_path":
      return "-m rpfilter";
    case "marked":
      return `-m mark --mark ${hex(match.mark)}${match.mask === undefined ? "" : `/${hex(match.mask)}`}`;
    case "any_mark":
      return "-m mark ! --mark 0x0";
    case "connection_marked":
      return `-m connmark --mark ${hex(match.mark)}`;
    case "new":
      return "-m conntrack --ctstate NEW";
    case "reply":
      return "-m conntrack --ctdir REPLY";
    case "original_direction":
      return "-m conntrack --ctdir ORIGINAL";
    case "transparent_socket":
      return "-m socket --transparent";
  }
}

function ownerMatch(owner: Owner): string {
  if (owner.is === "slice") return `-m cgroup --path ${slicePath(owner.slice)}`;
  if (owner.is === "cgroup") return `-m cgroup --path ${owner.path}`;
  if (owner.is === "class") return `-m cgroup --cgroup ${owner.classId}`;
  return owner.is === "uid"
    ? `-m owner --uid-owner ${owner.uid}`
    : `-m owner --gid-owner ${owner.gid}`;
}

const rangeText = ([first, last]: PortRange): string =>
  first === last ? `${first}` : `${first}:${last}`;

const portsText = (side: "s" | "d", ports: readonly PortRange[]): string =>
  `-m multiport --${side}ports ${ports.map(rangeText).join(",")}`;

function verdictText(verdict: Verdict, family: Family): string {
  switch (verdict.is) {
    case "return":
      return "-j RETURN";
    case "redirect":
      return `-j REDIRECT --to-ports ${verdict.port}`;
    case "change_port":
      return `-j DNAT --to-destination :${verdict.port}`;
    case "call":
      return `-j ${chainName(verdict.chain)}`;
    case "mark":
      return `-j MARK --set-xmark ${hex(verdict.mark)}/0xffffffff`;
    case "zone":
      return `-j CT --zone${verdict.direction === undefined ? "" : "-orig"} ${verdict.zone}`;
    case "mark_connection":
      return `-j CONNMARK --set-xmark ${hex(verdict.mark)}/0xffffffff`;
    case "save_mark":
      return "-j CONNMARK --save-mark";
    case "accept":
      return "-j ACCEPT";
    case "masquerade":
      return "-j MASQUERADE";
    case "keep_source":
    case "keep_destination":
      return "-j ACCEPT"; // ends the table's chain
    case "tproxy":
      return `-j TPROXY --on-port ${verdict.port} --on-ip ${family === "ip" ? "127.0.0.1" : "::1"} --tproxy-mark 0x0/0x0`;
    case "remember":
      return `-j SET --add-set ${setName("clients", family)} ${verdict.side === "from" ? "src,src" : "dst,dst"} --exist`;
    case "drop":
      return "-j DROP";
    case "reset":
      return "-j REJECT --reject-with tcp-reset";
    case "unreachable":
      return `-j REJECT --reject-with ${family === "ip" ? "icmp-host" : "icmp6-addr"}-unreachable`;
    case "hold":
      return `-j NFQUEUE --queue-num ${verdict.isRequired ? REQUIRED_QUEUE : `${HOLD_QUEUE} --queue-bypass`}`;
  }
}

/** The whole plan as text that an operator can read or paste. */
export function iptablesText(plan: RedirectPlan): string {
  return plan.families
    .map((family) => {
      const tables = tablesOf(plan, family).map((table) =>
        [
          `*${table.table}`,
          ...table.chains.map(({ name }) => `:${name} - [0:0]`),
          ...table.jumps.map(jumpCommand),
          ...table.chains.flatMap(({ name, lines }) => lines.map((line) => `-A ${name} ${line}`)),
          "COMMIT",
        ].join("\n"),
      );
      const sets = setsText(plan, family).join("\n");
      return `# ipset restore\n${sets}\n# ${family === "ip" ? "iptables" : "ip6tables"}-restore --noflush\n${tables.join("\n")}`;
    })
    .join("\n");
}

/**
 * The size options of a set that rules add to. The kernel grows the hash table only for additions
 * from user space. A rule's addition fails if its bucket has 12 elements, so the table starts at its
 * full size. An empty bucket costs 8 bytes.
 */
const dynamicSize = (elements: number): string => `hashsize ${elements} maxelem ${elements}`;

export const createSets = (plan: RedirectPlan, family: Family): string[] => {
  const inet = family === "ip" ? "inet" : "inet6";
  const endpoints = `create ${setName("endpoints", family)} hash:ip,port family ${inet} maxelem 65536`;
  const dns = `create ${setName("dns", family)} hash:ip,port family ${inet} timeout 1`;
  const callers = `create ${setName("clients", family)} hash:ip,port family ${inet} timeout ${CALLERS_SECONDS} ${dynamicSize(CALLERS_MAX)}`;
  return [
    endpoints,
    ...(plan.resolvers.length > 0 ? [dns] : []),
    ...(plan.guard.udpPorts.length > 0 ? [callers] : []),
  ];
};

export const endpointElement = ([address, port, protocol = "tcp"]: AddressPort): string =>
  `${address},${protocol}:${port}`;

export const plannedMembers = (plan: RedirectPlan, family: Family): string[] =>
  plan.endpoints
    .filter(([address]) => isIpv6Text(address) === (family === "ip6"))
    .map(endpointElement);

function setsText(plan: RedirectPlan, family: Family): string[] {
  const name = setName("endpoints", family);
  const members = plannedMembers(plan, family).map((element) => `add ${name} ${element}`);
  return [...createSets(plan, family), ...members];
}
