// The redirect's rules as data, independent of firewall syntax: matches and verdicts that both
// iptables and nft support. Also defines the fwmarks.

import type { PortRange } from "#agent/base/net/port-ranges.ts";
import type { Owner } from "#agent/os/host/cgroup.ts";
import type { Family } from "#agent/os/sys/marks.ts";

export type { PortRange };

/**
 * Kernel sets of address and port:
 *   endpoints  the mesh endpoints
 *   dns        the resolvers; entries expire unless the agent renews them
 *   callers    clients on whose behalf the agent recently sent datagrams to apps; filled by the rules
 */
export type SetName = "endpoints" | "dns" | "clients";

export type Match =
  | { readonly is: "protocol"; readonly protocol: "tcp" | "udp" }
  /**
   * A connection's first packet. Without this match, a session that predates conntrack's hooks
   * (SSH) would look new midway, be redirected and break.
   */
  | { readonly is: "syn" }
  /** The same, regardless of its other flags. */
  | { readonly is: "any_syn" }
  /** A listener's reply. */
  | { readonly is: "synack" }
  /** Neither a SYN nor a reset. */
  | { readonly is: "mid_connection" }
  /** A mid-connection packet without a conntrack entry. */
  | { readonly is: "unknown_flow" }
  /** A SYN or a SYN-ACK. */
  | { readonly is: "handshake" }
  | { readonly is: "owner"; readonly owner: Owner }
  /** Sent by a socket of another user; packets without a socket (SYN cookies) do not match. */
  | { readonly is: "not_uid"; readonly uid: number }
  | { readonly is: "to"; readonly cidr: string }
  | { readonly is: "to_local" }
  | { readonly is: "to_ports"; readonly ports: readonly PortRange[] }
  | { readonly is: "from_ports"; readonly ports: readonly PortRange[] }
  /**
   * Conntrack says that the connection is redirected to these loopback ports. The packet itself may
   * carry the dialled port (agent/redirect/guard/rules/host-firewall.ts).
   */
  | { readonly is: "redirected_to"; readonly range: PortRange }
  /** The same without the address, which another rule must match. */
  | { readonly is: "redirected_to_ports"; readonly range: PortRange }
  /** The destination is in the set; or the source, with `side`. */
  | { readonly is: "in_set"; readonly set: SetName; readonly side?: "from" }
  | { readonly is: "out_loopback" | "not_out_loopback" }
  | { readonly is: "in_loopback" }
  | { readonly is: "not_in_loopback" }
  | { readonly is: "in_interface"; readonly name: string }
  /** Reverse path filter: a reply would leave by the incoming interface. */
  | { readonly is: "reverse_path" }
  /** The mark equals `mark` in the bits of `mask`. The default mask is all bits. */
  | { readonly is: "marked"; readonly mark: number; readonly mask?: number }
  | { readonly is: "any_mark" }
  | { readonly is: "connection_marked"; readonly mark: number }
  /** Conntrack has seen no reply on this connection or flow. */
  | { readonly is: "new" }
  /** An earlier packet created the conntrack entry, so NAT rules do not see this one. */
  | { readonly is: "confirmed" }
  /** The packet is in conntrack's reply direction. */
  | { readonly is: "reply" }
  /** The packet is tracked, and in conntrack's original direction. */
  | { readonly is: "original_direction" }
  | { readonly is: "transparent_socket" };

export type Verdict =
  | { readonly is: "return" }
  | { readonly is: "redirect"; readonly port: number }
  /**
   * Like `redirect`, but keeps a local destination address. REDIRECT uses an address of the incoming
   * interface, and drops the packet if that has none, as with BGP unnumbered.
   */
  | { readonly is: "change_port"; readonly port: number }
  | { readonly is: "call"; readonly chain: ChainName }
  | { readonly is: "mark"; readonly mark: number }
  /** Assigns a conntrack zone. With `direction`, replies stay in the default zone. */
  | { readonly is: "zone"; readonly zone: number; readonly direction?: "original" }
  /** Sets the conntrack mark. */
  | { readonly is: "mark_connection"; readonly mark: number }
  /** Copies the packet's mark to conntrack. */
  | { readonly is: "save_mark" }
  /** Skips other programs' rules in the same table. */
  | { readonly is: "accept" }
  /**
   * Passes the packet to a transparent socket on loopback at that port. Drops it if there is none.
   */
  | { readonly is: "tproxy"; readonly port: number }
  /**
   * Adds or renews the packet's source or destination in `clients`. Evaluation continues with the
   * next rule.
   */
  | { readonly is: "remember"; readonly side: "from" | "to" }
  /** Rewrites the source to this host's address on the outgoing network. */
  | { readonly is: "masquerade" }
  /** Prevents other programs' NAT rules from changing the source, or the destination. */
  | { readonly is: "keep_source" | "keep_destination" }
  | { readonly is: "drop" }
  | { readonly is: "reset" }
  | { readonly is: "unreachable" }
  /** Queues the packet for the agent's verdict. Without an agent it passes, unless that is required. */
  | { readonly is: "hold"; readonly isRequired?: true };

export interface Rule {
  readonly matches: readonly Match[];
  readonly verdict: Verdict;
  /** Shown in the firewall's own listing; letters, digits and plain punctuation only. */
  readonly why: string;
  /**
   * Extra input for the rule's stamp that its text does not contain: the id of the cgroup that a
   * path refers to.
   */
  readonly meaning?: string;
}

export type ChainName =
  | "out"
  | "owner"
  | "in"
  | "containers"
  | "dns"
  | "dns_in"
  | "dns_containers"
  | "dns_bridged"
  | "dns_undelivered"
  | "udp_out"
  | "udp_owner"
  | "udp_in"
  | `udp_in_${string}`
  | "udp_bridged"
  | "udp_containers"
  | "udp_pin_dst_in"
  | "udp_pin_dst_out"
  | "app_zone"
  | "app_skip_snat"
  | "app_save_mark"
  | "published_zone"
  | "published_out"
  | "published_in"
  | "published_reply"
  | "published_local"
  | "published_masq"
  | "nfqueue"
  | "nfqueue_owner"
  | "nfqueue_required"
  | "connect_probe"
  | "nfqueue_out"
  | "nfqueue_in"
  | "tasks_out"
  | "tasks_in"
  | "nfqueue_containers"
  | "unknown_flow_in"
  | "unknown_flow_out"
  | `if_${string}`
  | "guard"
  | "guard_to_agent"
  | "guard_from_agent"
  | "clients";

export type Hook = "output" | "prerouting" | "input" | "forward" | "postrouting";

export const LOOPBACK = { ip: "127.0.0.1", ip6: "::1" } as const;

export interface Chain {
  readonly name: ChainName;
  /** `first` runs before everything else, which iptables cannot do. */
  readonly table: "first" | "raw" | "nat" | "mangle" | "filter";
  /**
   * Runs after other programs' rules of the same table, which may have changed the packet's mark.
   * With iptables all rules share one chain, so the verdicts achieve that instead.
   */
  readonly isLate?: boolean;
  /** The hook at which the kernel enters the chain. Undefined if only other chains call it. */
  readonly entry: { readonly hook: Hook; readonly matches: readonly Match[] } | undefined;
  readonly rules: readonly Rule[];
}

/**
 * Longer than a UDP flow's idle timeout (UdpBounds.flowIdleMs), because a later reply would leave
 * the host in plaintext.
 */
export const CALLERS_SECONDS = 180;
export const CALLERS_MAX = 262_144;

/** The smallest range that contains all these ports. Unlike a list, it needs no lookup. */
export const spanOf = (ranges: readonly (readonly number[])[]): PortRange => [
  Math.min(...ranges.flat()),
  Math.max(...ranges.flat()),
];

export const hex = (mark: number): string => `0x${mark.toString(16)}`;

/** The family of a rule that matches an address range, otherwise undefined. */
export function familyOf(rule: Rule): Family | undefined {
  for (const match of rule.matches) {
    if ("cidr" in match) return match.cidr.includes(":") ? "ip6" : "ip";
  }
  return undefined;
}
