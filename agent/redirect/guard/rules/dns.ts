// Captures local DNS queries while a flush has removed the redirect. The host's resolver would
// respond to a mesh name with NXDOMAIN, which clients cache and do not retry.
//
// This capture must also end with the agent, so it has a lease like the redirect's (dns-lease.ts).
// Only its owner can change the guard's table through netlink. The agent therefore renews the lease
// by an empty datagram to each resolver, which the guard records and drops.
//
// It also limits each user and each container, because all queries share one socket. A flood would
// fill its queue, and the kernel would then drop the other senders' queries too.
import {
  ANY_ORIGIN_MASK,
  CONTAINER_MARK,
  DNS_MARK,
  RATE_LIMITED_PRIORITY,
  SELF_TEST_MARK,
} from "#agent/os/sys/marks.ts";
import { toSocket } from "#agent/redirect/backends/nft.ts";
import { GUARD_LEASE_PORTS, LIFETIMES } from "#agent/redirect/dns-lease.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, priority, priorityText, SHARED } from "./chain.ts";

export const DNS_CAPTURE_CHAIN = "dns_capture_out";

/** A busy thread still reads at this rate, and the socket's queue holds such a burst. */
const OVER_LIMIT = "limit rate over 20000/second burst 2048 packets";
/** Longer queries are rare, so all senders share their limit. A few would fill the queue. */
const LONG_OVER_LIMIT = "udp length > 520 limit rate over 2 mbytes/second";
/** Further senders have no limit. */
const SENDERS = "size 4096; flags dynamic,timeout; timeout 1s;";

export const dnsCaptureSets = ({ families }: RedirectPlan): string[] => [
  `set dns_users { type uid; ${SENDERS} }`,
  ...families.flatMap((ip) => {
    const type = ip === "ip" ? "ipv4_addr" : "ipv6_addr";
    return [
      `set resolvers_${ip} { type ${type}; size 1024; flags dynamic,timeout; }`,
      `set dns_containers_${ip} { type ${type}; ${SENDERS} }`,
    ];
  }),
];

export function dnsCaptureChains(
  { backend, families, guard, resolvers }: RedirectPlan,
  rule: MakeRule,
): GuardChain[] {
  if (resolvers.length === 0) return [];
  const mark = hex(DNS_MARK);
  const { add, delete: remove } = GUARD_LEASE_PORTS;
  const timeout = `timeout ${LIFETIMES[backend].lifetimeMs}ms`;
  const unmarked = `meta mark 0 meta skuid != ${guard.agentUid}`;
  return [
    {
      name: "dns_lease",
      hook: "",
      rules: [
        ...families.flatMap((ip) => [
          rule(`udp dport ${add} update @resolvers_${ip} { ${ip} daddr ${timeout} }`, "renewal"),
          rule(`udp dport ${remove} delete @resolvers_${ip} { ${ip} daddr }`, "the agent stops"),
        ]),
        rule("drop", ""),
      ],
    },
    {
      name: "dns_marked",
      hook: "",
      rules: [
        rule(`meta mark ${mark} meta skuid ${guard.agentUid} udp dport != 53 goto dns_lease`, ""),
        rule(`meta mark ${hex(SELF_TEST_MARK)} drop`, "not redirected"),
      ],
    },
    {
      name: DNS_CAPTURE_CHAIN,
      hook: "",
      rules: [
        ...families.map((ip) =>
          rule(
            `${unmarked} ${ip} daddr @resolvers_${ip} meta mark set ${mark} ct mark set ${mark}`,
            "not redirected",
          ),
        ),
        // A drop in output would make sendto() fail.
        rule(
          `meta mark ${mark} update @dns_users { meta skuid ${OVER_LIMIT} } meta priority set ${priorityText(RATE_LIMITED_PRIORITY)}`,
          "DNS rate limit",
        ),
      ],
    },
    {
      name: "dns_capture_local",
      hook: "",
      rules: [
        rule(`${priority(RATE_LIMITED_PRIORITY)} drop`, "DNS rate limit"),
        ...families.map((ip) => rule(`meta l4proto udp ${toSocket(ip, guard.dnsPort)}`, "")),
      ],
    },
    {
      name: "dns_capture_in",
      hook: "",
      rules: [
        rule(
          `meta mark & ${hex(ANY_ORIGIN_MASK)} == ${mark} ${LONG_OVER_LIMIT} drop`,
          "DNS rate limit",
        ),
        rule(`meta mark ${mark} iif "lo" goto dns_capture_local`, ""),
        ...families.map((ip) =>
          rule(
            `meta mark ${hex(CONTAINER_MARK | DNS_MARK)} update @dns_containers_${ip} { ${ip} saddr ${OVER_LIMIT} } drop`,
            "DNS rate limit",
          ),
        ),
      ],
    },
    {
      ...SHARED.udpBeforeNat,
      rules: [
        rule("meta mark != 0 jump dns_marked", ""),
        rule(`th dport 53 jump ${DNS_CAPTURE_CHAIN}`, ""),
      ],
    },
    {
      ...SHARED.afterNat,
      rules: [rule("th dport 53 jump dns_capture_in", "")],
    },
  ];
}
