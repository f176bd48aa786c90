// Numbers that the agent's sockets and the redirect rules must agree on: firewall marks, the conntrack
// zone, the NFQUEUE number and the routing table.

export type Family = "ip" | "ip6";

/** "IM": set only on DNS packets of users other than the agent. */
export const DNS_MARK = 0x494d;

/**
 * "UM" plus the outbound listener's port: set only on datagrams to declared UDP ports. The port
 * identifies their workload.
 */
export const UDP_MARK = 0x554d_0000;

export const UDP_MASK = 0xffff_0000;

/**
 * "IA": set on the agent's traffic to an app on a client's behalf. The kernel copies it to the
 * app's replies (tcp_fwmark_accept), which are addressed to the client but must stay on this host.
 */
export const APP_MARK = 0x4941;

/**
 * "IC": upper half of the mark on containers' packets that are routed to this host; the other marks
 * fill the lower half. With src_valid_mark, which wg-quick(8) sets, the kernel's reverse path check
 * also uses the mark, and drops packets whose source is then local. The routing rules for these
 * marks therefore also match the bridge.
 */
export const CONTAINER_MARK = 0x4943_0000;

/** "IP": replaces APP_MARK where a container may reply. No routing rule matches it. */
export const PUBLISHED_MARK = 0x4950;

/** The same, for clients that may be on the replying container's own bridge. */
export const NEIGHBOUR_MARK = 0x1_4950;

export const PUBLISHED_MASK = 0xffff;

/** A bit in the mark of a connect check's probe, whose handshake the rules keep from completing. */
export const PROBE_BIT = 0x2000_0000;

/**
 * Conntrack zone of the agent's traffic to apps, because the client may use the same ports towards
 * the redirect.
 */
export const APP_ZONE = 18_765;

/**
 * The source address that an app sees if the host cannot preserve the client's. It is the last
 * address of each virtual range: local, in no real network, and never a service's
 * (registry/catalog/virtual-addresses.ts).
 */
export const RESERVED_CALLER = { ip: "240.240.255.254", ip6: "2001:2::fffe" } as const;

/** "IR" and "IU": set only as the agent's verdict on a queued packet. */
export const REFUSED_MARK = 0x4952;

export const UNREACHABLE_MARK = 0x4955;

/** "IY": the agent's verdict on a queued SYN to a workload's dynamic port. */
export const DYNAMIC_MARK = 0x4959;

/** "IZ": set on the agent's connection to a dynamic port if it needs no APP_MARK. */
export const DYNAMIC_APP_MARK = 0x495a;

/** "IS": the guard passed this datagram to the agent (agent/redirect/guard/udp-sessions.ts). */
export const SESSION_MARK = 0x4953;

/**
 * "IB": the redirect has left this container's packet alone, because a firewall blocks its way to
 * the agent. The guard lets it pass.
 */
export const BYPASS_MARK = 0x4942;

/**
 * "IT": set on replies that the agent sends to local programs on a server's behalf
 * (agent/os/udp/raw-sender.ts).
 */
export const REPLY_MARK = 0x4954;

/** Number of the NFQUEUE in which SYNs wait for the agent's verdict. */
export const HOLD_QUEUE = 15_006;

/**
 * Routing table and rule priority for packets with one of the marks: after `local`, before `main`.
 */
export const DNS_TABLE = 18_765;

/** Marks our routes and rules as ours (`ip route show proto 143`). */
export const ROUTE_PROTOCOL = 143;
