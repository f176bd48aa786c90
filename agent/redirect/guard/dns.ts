// Captures local DNS queries while a flush has removed the redirect. The host's resolver would
// respond to a mesh name with NXDOMAIN, which clients cache and do not retry.
//
// This capture must also end with the agent, so it has a lease like the redirect's (dns-lease.ts).
// Only its owner can change the guard's table through netlink. The agent therefore renews the lease
// by an empty datagram to each resolver, which the guard records and drops.
import { DNS_MARK, SELF_TEST_MARK } from "#agent/os/sys/marks.ts";
import { toSocket } from "#agent/redirect/backends/nft.ts";
import { GUARD_LEASE_PORTS, LIFETIMES } from "#agent/redirect/dns-lease.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, SHARED } from "./chain.ts";

export const DNS_CAPTURE_CHAIN = "dns_capture_out";

export const dnsCaptureSets = ({ families }: RedirectPlan): string[] =>
  families.map(
    (ip) =>
      `set resolvers_${ip} { type ${ip === "ip" ? "ipv4_addr" : "ipv6_addr"}; size 1024; flags dynamic,timeout; }`,
  );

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
      rules: families.map((ip) =>
        rule(
          `${unmarked} ${ip} daddr @resolvers_${ip} meta mark set ${mark} ct mark set ${mark}`,
          "not redirected",
        ),
      ),
    },
    {
      name: "dns_capture_in",
      hook: "",
      rules: families.map((ip) => rule(`meta l4proto udp ${toSocket(ip, guard.dnsPort)}`, "")),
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
      rules: [rule(`th dport 53 meta mark ${mark} iif "lo" jump dns_capture_in`, "")],
    },
  ];
}
