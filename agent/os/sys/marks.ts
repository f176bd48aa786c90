// Numbers that the agent's sockets and the redirect rules must agree on: firewall marks, the conntrack
// zone, the NFQUEUE number and the routing table.

export type Family = "ip" | "ip6";

/**
 * Other programs test single bits of a mark, so ours leave these clear:
 *   0x80 AWS VPC CNI, 0xf00 Cilium, 0x2000 CNI portmap and netavark, 0xc000 kube-proxy,
 *   0xff0000 Tailscale, Weave and Calico
 * Each of ours has the bits of MESH_MARK, which set it apart from the numbers that operators choose.
 */
export const MESH_MARK = 0x4000_1000;

/** Set only on DNS packets of users other than the agent. */
export const DNS_MARK = MESH_MARK | 0x04;

/** Within UDP_MASK: set only on datagrams to declared UDP ports. Alone, it names no listener. */
export const UDP_MARK = MESH_MARK | 0x0800_0000;

/** All bits except the ten that name a listener. */
export const UDP_MASK = 0xf8ff_ff80;

/**
 * The mark of datagrams for the agent's listener at `port`, which identifies their workload. All
 * listeners must be within 1,023 consecutive ports.
 */
export function udpMark(port: number): number {
  const index = (port % 1_023) + 1;
  return UDP_MARK | ((index >> 7) << 24) | (index & 0x7f);
}

/**
 * Set on the agent's traffic to an app on a client's behalf. The kernel copies it to the app's
 * replies (tcp_fwmark_accept), which are addressed to the client but must stay on this host.
 */
export const APP_MARK = MESH_MARK | 0x08;

/**
 * Combined with the mark of containers' packets that are routed to this host. With src_valid_mark,
 * which wg-quick(8) sets, the kernel's reverse path check also uses the mark, and drops packets whose
 * source is then local. The routing rules for these marks therefore also match the bridge.
 */
export const CONTAINER_MARK = MESH_MARK | 0x1000_0000;

/** Matches a mark with and without CONTAINER_MARK. */
export const ANY_ORIGIN_MASK = 0xefff_ffff;

/** Replaces APP_MARK where a container may reply. No routing rule matches it. */
export const PUBLISHED_MARK = MESH_MARK | 0x0c;

/** The same, for clients that may be on the replying container's own bridge. */
export const NEIGHBOUR_MARK = PUBLISHED_MARK | 0x0100_0000;

/** Matches both, also with PROBE_BIT. */
export const PUBLISHED_MASK = 0xdeff_ffff;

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

/** Set only as the agent's verdict on a queued packet. */
export const REFUSED_MARK = MESH_MARK | 0x10;

export const UNREACHABLE_MARK = MESH_MARK | 0x14;

/** The agent's verdict on a queued SYN to a workload's dynamic port. */
export const DYNAMIC_MARK = MESH_MARK | 0x18;

/** Set on the agent's connection to a dynamic port if it needs no APP_MARK. */
export const DYNAMIC_APP_MARK = MESH_MARK | 0x1c;

/** The guard passed this datagram to the agent (agent/redirect/guard/rules/udp-sessions.ts). */
export const SESSION_MARK = MESH_MARK | 0x20;

/** A container's DNS query that a firewall would drop (agent/redirect/guard/rules/blocked-containers.ts). */
export const BYPASS_MARK = MESH_MARK | 0x24;

/**
 * Set on replies that the agent sends to local programs on a server's behalf
 * (agent/os/udp/raw-sender.ts).
 */
export const REPLY_MARK = MESH_MARK | 0x28;

/** Their SO_PRIORITY. Unlike the mark, it survives wg-quick(8), which restores that of the request. */
export const REPLY_PRIORITY = 0x494d_0004;

/** The guard's SO_PRIORITY for a DNS query above its user's rate (agent/redirect/guard/rules/dns.ts). */
export const RATE_LIMITED_PRIORITY = 0x494d_0005;

/** Set on the self-test's sockets, which the redirect then treats like a program's. */
export const SELF_TEST_MARK = MESH_MARK | 0x2c;

/**
 * SO_PRIORITY of the self-test's sockets, which their packets keep while their mark changes:
 *   unchanged  the guard does not rewrite them (agent/redirect/guard/rules/anti-spoofing.ts)
 *   rewritten  it rewrites them as on a host with anti-spoofing rules
 *   traced     it treats them as usual, and reports their path to `nft monitor trace`
 */
export const SELF_TEST_PRIORITY = {
  unchanged: 0x494d_0001,
  rewritten: 0x494d_0002,
  traced: 0x494d_0003,
} as const;

/**
 * A probe of the host's own firewall (agent/os/host/firewall-probe.ts): its SO_PRIORITY, the guard's
 * first chain for it, and the addresses of all hosts on a link.
 */
export const FIREWALL_PROBE = {
  priority: 0x494d_0010,
  chain: "probe_arrived",
  group: { ip: "224.0.0.1", ip6: "ff02::1" },
} as const;

/** Both ports of a packet that the guard has rewritten, so that it reaches no app in that state. */
export const REWRITTEN_PORT = 15_005;

/** Number of the NFQUEUE in which SYNs wait for the agent's verdict. */
export const HOLD_QUEUE = 15_006;
/** The same for SYNs that must not pass without a verdict. It drops them when it is full. */
export const REQUIRED_QUEUE = 15_007;

/**
 * Routing table and rule priority for packets with one of the marks: after `local`, before `main`.
 */
export const DNS_TABLE = 18_765;

/** Marks our routes and rules as ours (`ip route show proto 143`). */
export const ROUTE_PROTOCOL = 143;
