// The redirect's rules as values, before any firewall's syntax: a handful of matches and verdicts that iptables and nft both have.
import type { Owner } from "../../os/host/cgroup.ts";
import type { Family } from "../../os/sys/marks.ts";

/** First and last port, both included. */
export type PortRange = readonly [first: number, last: number];

/** Kernel sets of address and port: `endpoints` of the mesh; `dns`, whose entries die unless the agent renews them; `callers`, in whose names
 *  the agent sent datagrams to apps lately, and `up`, where somebody listened less than a second ago: the rules add them by themselves. */
export type SetName = "endpoints" | "dns" | "callers" | "up";

/** Kernel sets of networks (of an IPv4 address its /24, of IPv6 its /64) that rules themselves fill, by what they send: whether it arrives here
 *  is known, or was tried. */
export type DynamicSetName = `${"arrives" | "tried"}_${"tcp" | "udp" | "datagrams"}`;
/** How long each is remembered after its last packet. A firewall that was opened or closed is noticed by then. */
export const REMEMBERED_SECONDS = { arrives: 10, tried: 600 } as const;

export type Match =
  | { readonly is: "protocol"; readonly protocol: "tcp" | "udp" }
  /** A connection's first packet. Without it a session that is older than conntrack's hooks (SSH) would look new in the middle
   *  and be redirected to death. */
  | { readonly is: "syn" }
  /** The same, whatever other flags it carries. */
  | { readonly is: "opens" }
  /** A listener's answer. */
  | { readonly is: "synack" }
  /** A packet in the middle of a connection that conntrack does not know, or not any more. */
  | { readonly is: "forgotten" }
  /** Either of them: what begins a connection or accepts one. */
  | { readonly is: "handshake" }
  | { readonly is: "owner"; readonly owner: Owner }
  /** Sent by a socket of another user; packets without a socket (SYN cookies) do not match. */
  | { readonly is: "socket_of_another"; readonly uid: number }
  | { readonly is: "to"; readonly cidr: string }
  | { readonly is: "to_local" }
  | { readonly is: "to_ports"; readonly ports: readonly PortRange[] }
  | { readonly is: "from_ports"; readonly ports: readonly PortRange[] }
  /** By conntrack's word, to these ports of loopback. The packet itself may show the port that its caller asked for (agent/redirect/guard/host-firewall.ts). */
  | { readonly is: "led_to"; readonly range: PortRange }
  /** The destination is; or, with `side`, the sender. */
  | { readonly is: "in_set"; readonly set: SetName; readonly side?: "from" }
  | { readonly is: "from_remembered"; readonly set: DynamicSetName }
  | { readonly is: "out_loopback" }
  | { readonly is: "in_loopback" }
  | { readonly is: "not_in_loopback" }
  | { readonly is: "in_interface"; readonly name: string }
  /** An answer would leave by the interface that it came by. */
  | { readonly is: "comes_back" }
  /** Carries exactly this mark, in the bits of `mask`; without one, in all. */
  | { readonly is: "marked"; readonly mark: number; readonly mask?: number }
  | { readonly is: "connection_marked"; readonly mark: number }
  /** Of a connection or flow that nobody has answered yet, as conntrack remembers it. */
  | { readonly is: "new" }
  /** Answers something that this host sent, as conntrack remembers it. */
  | { readonly is: "reply" }
  /** Conntrack has seen it by now, and it answers nothing. */
  | { readonly is: "asks" }
  | { readonly is: "transparent_socket" }
  /** A socket takes it that is bound to this very address, not to all. */
  | { readonly is: "bound_socket" };

export type Verdict =
  | { readonly is: "return" }
  | { readonly is: "redirect"; readonly port: number }
  | { readonly is: "call"; readonly chain: ChainName }
  | { readonly is: "mark"; readonly mark: number }
  /** Conntrack remembers the connection apart from those of other zones; with a direction, its answers as everybody's. */
  | { readonly is: "zone"; readonly zone: number; readonly direction?: "original" }
  /** Conntrack keeps the mark. */
  | { readonly is: "mark_connection"; readonly mark: number }
  /** Conntrack keeps the mark that the packet has. */
  | { readonly is: "save_mark" }
  /** Other programs' rules in the same table are not asked. */
  | { readonly is: "accept" }
  /** Adds the sender's network, or renews it, or takes it away; the next rule follows. */
  | { readonly is: "learn" | "forget"; readonly set: DynamicSetName }
  /** To a transparent socket on loopback at that port; dropped where there is none. */
  | { readonly is: "tproxy"; readonly port: number }
  /** Adds the packet's sender or destination to `callers`, or renews it; the next rule follows. */
  | { readonly is: "remember"; readonly side: "from" | "to" }
  /** It comes from this host's address on the network to which it leaves. */
  | { readonly is: "masquerade" }
  /** No program's nat rules change where it comes from, or where it goes. */
  | { readonly is: "keep_source" | "keep_destination" }
  | { readonly is: "drop" }
  | { readonly is: "reset" }
  | { readonly is: "unreachable" }
  /** The agent decides, if one runs. */
  | { readonly is: "hold" }
  /** Where it goes is in the set `up` for a second. The chain goes on. */
  | { readonly is: "note_up" };

export interface Rule {
  readonly matches: readonly Match[];
  readonly verdict: Verdict;
  /** Shown in the firewall's own listing; letters, digits and plain punctuation only. */
  readonly why: string;
  /** What its text does not show, and by which it is yet another rule than it was: the cgroup that a path means. */
  readonly meaning?: string;
}

export type ChainName =
  | "out"
  | "owner"
  | "in"
  | "containers"
  | "containers_in"
  | "arrivals"
  | "dns"
  | "dns_in"
  | "dns_containers"
  | "dns_containers_in"
  | "dns_bridged"
  | "udp_out"
  | "udp_owner"
  | "udp_in"
  | "udp_bridged"
  | "udp_containers"
  | "udp_kept_in"
  | "udp_kept_out"
  | "udp_containers_in"
  | "udp_arrivals"
  | "dials"
  | "dials_past_nat"
  | "dials_marked"
  | "published_dials"
  | "published_out"
  | "published_in"
  | "published_back"
  | "published_here"
  | "published_near"
  | "held"
  | "hold_out"
  | "hold_in"
  | "hold_containers"
  | "forgotten_in"
  | "forgotten_out"
  | "guard"
  | "callers"
  | "refuse_out"
  | "refuse_in"
  | "refuse_udp_out"
  | "refuse_udp_in";

/** The memories that these chains fill. */
export function dynamicSetsOf({ chains }: { readonly chains: readonly Chain[] }): {
  readonly set: DynamicSetName;
  readonly seconds: number;
}[] {
  const verdicts = chains.flatMap(({ rules }) => rules.map(({ verdict }) => verdict));
  const sets = verdicts.flatMap((verdict) => (verdict.is === "learn" ? [verdict.set] : []));
  return [...new Set(sets)].map((set) => ({
    set,
    seconds: REMEMBERED_SECONDS[set.startsWith("tried") ? "tried" : "arrives"],
  }));
}

export type Hook = "output" | "prerouting" | "input" | "postrouting";

export const LOOPBACK = { ip: "127.0.0.1", ip6: "::1" } as const;

export interface Chain {
  readonly name: ChainName;
  /** `first` and `last`: before and behind everything else, which iptables cannot. */
  readonly table: "first" | "raw" | "nat" | "mangle" | "filter" | "last";
  /** Behind other programs' rules of the same table, which may have changed the packet's mark. With iptables all rules share a chain, so there the
   *  verdicts see to that. */
  readonly isLate?: boolean;
  /** Where the kernel enters it; undefined: only called by another chain. */
  readonly entry: { readonly hook: Hook; readonly matches: readonly Match[] } | undefined;
  readonly rules: readonly Rule[];
}

/** Longer than any flow of datagrams is silent (UdpBounds.flowIdleMs): a later answer would leave the host in plaintext. */
export const CALLERS_SECONDS = 180;
export const CALLERS_MAX = 262_144;

export const hex = (mark: number): string => `0x${mark.toString(16)}`;

/** An IPv4 or an IPv6 range in it ties a rule to one family. */
export function familyOf(rule: Rule): Family | undefined {
  for (const match of rule.matches) {
    if (match.is === "to") return match.cidr.includes(":") ? "ip6" : "ip";
  }
  return undefined;
}
