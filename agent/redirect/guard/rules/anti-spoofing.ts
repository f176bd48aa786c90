// Lets the mesh's own packets pass other programs' anti-spoofing rules (docs/design/redirect.md).
//
// Such a rule ties addresses to a device: Tailscale drops 100.64.0.0/10 unless it arrives by its
// tunnel. Between the agent and a local program, packets have those addresses on loopback. The guard
// therefore gives them loopback addresses while they pass the host's rules, and then restores the
// real ones from conntrack. The host's rules still see each connection where it enters or starts.

import {
  APP_MARK,
  DNS_MARK,
  REWRITTEN_PORT as PORT,
  REPLY_MARK,
  SELF_TEST_PRIORITY,
  UDP_MARK,
  UDP_MASK,
} from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { CALLERS_MAX, hex, LOOPBACK } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, priority, SHARED } from "./chain.ts";
import { LOCAL_LABEL } from "./egress.ts";

const FAMILIES = ["ip", "ip6"] as const;
/** Conntrack has the packet's real addresses. */
const TRACKED = "ct state new,established";
/** `lo` in this set enables the rewrite. The self-test fills it (agent/redirect/self-test.ts). */
const DEVICES = "antispoof_devices";
/** The addresses from which the host's rules have accepted packets on those devices. */
const clients = (ip: string): string => `antispoof_clients_${ip}`;

/** kube-proxy admits only loopback sources to an app on loopback, on output and on input. */
const TO_LOOPBACK_APP = `ip daddr 127.0.0.0/8 ip saddr != 127.0.0.0/8 ct direction original ct label ${LOCAL_LABEL}`;

export const antiSpoofingSets = (): string[] => [
  `set ${DEVICES} { type ifname; }`,
  ...Object.entries({ ip: "ipv4_addr", ip6: "ipv6_addr" }).map(
    ([ip, type]) =>
      `set ${clients(ip)} { type ${type}; size ${CALLERS_MAX}; flags dynamic,timeout; timeout 1h; }`,
  ),
];

/** One line of nft that adds `devices`. `replaces`: it first removes all devices and clients. */
export const antiSpoofingCommand = (
  table: string,
  devices: readonly string[],
  replaces: boolean,
): string =>
  [
    ...(replaces ? [DEVICES, ...FAMILIES.map(clients)] : []).map(
      (set) => `flush set ${table} ${set}`,
    ),
    ...devices.map((name) => `add element ${table} ${DEVICES} { "${name}" }`),
  ].join("; ");

/** Rules for the guard's other chains. */
export const ANTI_SPOOFING = {
  /** TPROXY and the guard need the real addresses of these datagrams until `input`. */
  toAgent: [hex(DNS_MARK), `& ${hex(UDP_MASK)} == ${hex(UDP_MARK)}`].map(
    (mark) =>
      `iif "lo" meta mark ${mark} iifname @${DEVICES} socket transparent 1 goto to_loopback`,
  ),
  output: `oif "lo" oifname @${DEVICES} jump antispoof_out`,
  /** NAT has already set the destination of a redirected packet again. */
  restore: (device: "iif" | "oif") => `th sport ${PORT} ${device} "lo" goto from_loopback`,
  learn: `iifname @${DEVICES} jump antispoof_learn`,
};

export function antiSpoofingChains({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] {
  const chain = (name: string, rules: readonly string[], hook = ""): GuardChain => ({
    name,
    hook,
    rules: rules.map((text) => rule(text, "")),
  });
  const toLoopback = (name: string, addresses: readonly string[]): GuardChain =>
    chain(name, [
      `${priority(SELF_TEST_PRIORITY.unchanged)} return`,
      ...eachProtocol((ip, ports) => {
        const sets = addresses.map((address) => `${ip} ${address} set ${LOOPBACK[ip]}`).join(" ");
        return `${TRACKED} ${sets} ${ports} sport set ${PORT} ${ports} dport set ${PORT} return`;
      }),
    ]);
  const ofApp = `meta mark ${hex(APP_MARK)}`;
  const redirected = [...guard.listenerPorts, [guard.dnsPort, guard.dnsPort]].map(
    ([first, last]) =>
      `ct status dnat meta l4proto tcp ct reply proto-src ${first === last ? first : `${first}-${last}`}`,
  );
  const ours = [
    `${ofApp} meta l4proto tcp ct direction reply`,
    ...redirected,
    `meta mark ${hex(REPLY_MARK)}`,
    `${ofApp} meta l4proto udp fib daddr type != local`,
    // The agent's other requests keep their addresses, so the host's rules can still deny a client.
    ...FAMILIES.map((ip) => `${ip} saddr @${clients(ip)} update @${clients(ip)} { ${ip} saddr }`),
    TO_LOOPBACK_APP,
  ];
  return [
    toLoopback("to_loopback", ["saddr", "daddr"]),
    toLoopback("source_to_loopback", ["saddr"]),
    // NAT in prerouting sets these destinations again. After a change, the kernel would route the
    // packet anew, and drop it for its loopback source.
    chain("antispoof_rewrite", [
      "ct status dnat ct direction original goto source_to_loopback",
      "ct status snat ct direction reply goto source_to_loopback",
      "goto to_loopback",
    ]),
    // On loopback all NAT is done, so a packet has the reverse of the other direction's addresses.
    chain(
      "from_loopback",
      Object.entries({ reply: "original", original: "reply" }).flatMap(([direction, other]) =>
        eachProtocol(
          (ip, ports) =>
            `ct direction ${direction} ${ip} saddr ${LOOPBACK[ip]} ${ip} saddr set ct ${other} ${ip} daddr ${ip} daddr set ct ${other} ${ip} saddr ${ports} sport set ct ${other} proto-dst ${ports} dport set ct ${other} proto-src return`,
        ),
      ),
    ),
    chain(
      "antispoof_learn",
      FAMILIES.map((ip) => `update @${clients(ip)} { ${ip} saddr }`),
    ),
    chain(
      "antispoof_select",
      ours.map((match) => `${match} goto antispoof_rewrite`),
    ),
    chain("antispoof_out", [
      // A VPN's kill switch rejects packets for other hosts that do not leave by its tunnel.
      `${ofApp} meta l4proto tcp ct direction reply goto to_loopback`,
      `${TO_LOOPBACK_APP} goto to_loopback`,
    ]),
    chain("antispoof_loopback", [
      `iifname @${DEVICES} goto antispoof_select`,
      `${priority(SELF_TEST_PRIORITY.rewritten)} goto antispoof_select`,
      // These do not wait for the self-test, because a lost response delays a lookup by 5 s.
      `meta mark ${hex(REPLY_MARK)} udp sport 53 goto antispoof_rewrite`,
    ]),
    chain(SHARED.beforeRaw.name, ['iif "lo" goto antispoof_loopback'], SHARED.beforeRaw.hook),
  ];
}

/**
 * `ports` is the header by which a rule sets ports. nft updates no checksum for `th`. That suits a
 * datagram, which may have none. But NFQUEUE completes a SYN's checksum, and NAT then updates it.
 */
const eachProtocol = (text: (ip: (typeof FAMILIES)[number], ports: string) => string): string[] =>
  Object.entries({ tcp: "tcp", udp: "th" }).flatMap(([protocol, ports]) =>
    FAMILIES.map((ip) => `meta l4proto ${protocol} ${text(ip, ports)}`),
  );
