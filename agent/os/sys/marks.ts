// Numbers that the agent's sockets and the redirect rules must agree on: firewall marks, the conntrack
// zone, the NFQUEUE number and the routing table.

export type Family = "ip" | "ip6";

/** "IM": on DNS packets of other users, and only there. */
export const DNS_MARK = 0x494d;

/** "UM" and the outbound listener's port: on datagrams to declared UDP ports, and only there. The port says whose they are. */
export const UDP_MARK = 0x554d_0000;

export const UDP_MASK = 0xffff_0000;

/** "IA": on what the agent sends to an app in its caller's name, and on the app's answers, which the kernel gives the same mark
 *  (tcp_fwmark_accept): they go to somebody else's address, and belong to this host. */
export const APP_MARK = 0x4941;

/** "IC": more on what arrives from containers and is brought to this host, behind the other marks' lower half. Where src_valid_mark is on, as wg-quick(8)
 *  sets it, the kernel also looks for the way back to a sender by the mark, and drops what comes from a local address. So the routing rules for these
 *  ask for the bridge as well. */
export const CONTAINER_MARK = 0x4943_0000;

/** "IP": on the same where a container may answer, for which no routing rule asks. */
export const PUBLISHED_MARK = 0x4950;

/** The same for callers that may be on the answering container's own bridge. */
export const NEIGHBOUR_MARK = 0x1_4950;

export const PUBLISHED_MASK = 0xffff;

/** Of that traffic: its caller may use the same ports towards the redirect. */
export const APP_ZONE = 18_765;

/** Whom an app sees where the host does not let it see its caller: the last address of each virtual range, which is local, in nobody's network, and no service's
 *  (registry/catalog/virtual-addresses.ts). */
export const RESERVED_CALLER = { ip: "240.240.255.254", ip6: "2001:2::fffe" } as const;

/** "IR" and "IU": the agent's answer to a packet that it was asked about, and only there. */
export const REFUSED_MARK = 0x4952;

export const UNREACHABLE_MARK = 0x4955;

/** "IS": the guard gave this datagram to the agent (agent/redirect/guard/udp-sessions.ts). */
export const SESSION_MARK = 0x4953;

/** "IT": on answers that the agent sends to local programs in a server's name (agent/os/udp/raw-sender.ts). */
export const REPLY_MARK = 0x4954;

/** Number of the queue in which such packets wait (NFQUEUE). */
export const HOLD_QUEUE = 15_006;

/** Routing table and rule priority of what carries one of the marks: after `local`, before `main`. */
export const DNS_TABLE = 18_765;

/** Marks our routes and rules as ours (`ip route show proto 143`). */
export const ROUTE_PROTOCOL = 143;
