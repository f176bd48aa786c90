// The guard's nftables table: its names, its sets, and its conntrack labels.

import type { GuardForm } from "./chain.ts";
import { TPROXY_SETS } from "./tproxy.ts";
import { MEMBER_SETS } from "./udp-replies.ts";

export const GUARD_TABLE: Record<GuardForm, string> = {
  owned: "inet ironmesh_guard",
  copy: "inet ironmesh_guard_copy",
  plain: "inet ironmesh_guard",
};

export const GUARD_SETS = {
  tcp_ports: "type inet_service;",
  udp_ports: "type inet_service;",
  strict_udp_ports: "type inet_service;",
  broadcast_ports: "type inet_service;",
  unpublished_udp_ports: "type inet_service;",
  open_task_ports: "type inet_service;",
  closed_task_ports: "type inet_service;",
  endpoints_ip: "type ipv4_addr . inet_proto . inet_service; size 65536;",
  endpoints_ip6: "type ipv6_addr . inet_proto . inet_service; size 65536;",
  conflicts_ip: "type ipv4_addr . inet_proto . inet_service;",
  conflicts_ip6: "type ipv6_addr . inet_proto . inet_service;",
  ...TPROXY_SETS,
} as const;
export type GuardSet = keyof typeof GUARD_SETS;

/**
 * Recently rejected clients, by address and dialled port, for the agent's log. A full set evicts
 * nothing, and the guard still rejects.
 */
export const REFUSED_SETS = {
  refused_ip: "type ipv4_addr . inet_service;",
  refused_ip6: "type ipv6_addr . inet_service;",
} as const;
/**
 * The clients on whose behalf the agent sends datagrams to apps. The redirect routes the replies
 * back to the agent. Without its rules they would leave in plaintext.
 */
export const CALLER_SETS = {
  clients_ip: "type ipv4_addr . inet_service;",
  clients_ip6: "type ipv6_addr . inet_service;",
  ...MEMBER_SETS,
} as const;

/** Lifetime of an entry in REFUSED_SETS. */
export const REFUSED_SECONDS = 3_600;
export const REFUSED_MAX = 1_024;

/**
 * Conntrack label (one of 128) on connections to a declared port of this host, set before any
 * program's NAT rules. After those rules, a container's published port has a different address and
 * port.
 */
export const DECLARED_LABEL = 97;
