// Generates the nftables rules that count connections for `meshctl adopt --observe`. They have no
// verdict and change no packet. Each text is one line, because nft reads commands line by line. No
// payload is stored: the rules compare a connection's first bytes with constants, and count the
// port in the matching protocol's set.
import { OPENINGS, type Opening } from "#agent/api/operator/observation.ts";

/** Capacity of one set. Further clients are not recorded. */
const SIZE = 65_535;
/** The first ephemeral port (ip_local_port_range). */
export const EPHEMERAL_FIRST = 32_768;
const FAMILIES = [
  { digit: "4", ip: "ip", type: "ipv4_addr" },
  { digit: "6", ip: "ip6", type: "ipv6_addr" },
] as const;
type Family = (typeof FAMILIES)[number];
const SYN = "tcp flags & (syn | ack) == syn";
/**
 * TCP header lengths in 32-bit words: without options, and with timestamps. Data packets rarely
 * have another length.
 */
const HEADER_WORDS = [5, 8];

const BEGINS_WITH: readonly (readonly [Opening, string])[] = [
  ...["GET", "POST", "PUT", "HEAD", "DELETE", "PATCH", "OPTIONS"].map(
    (method) => ["http", `${method} /`] as const,
  ),
  ["http2", "PRI * HTTP/2"],
  ["tls", "\x16\x03"], // a handshake record (RFC 8446 5.1)
];

const counted = (name: string, key: string): string =>
  `set ${name} { typeof ${key}; size ${SIZE}; flags dynamic; };`;
const each = (rules: (family: Family) => readonly string[]): string =>
  FAMILIES.flatMap(rules).join(" ");
const chain = (name: string, hook: string, priority: number, rules: string): string =>
  `chain ${name} { type filter hook ${hook} priority ${priority}; policy accept; ${rules} };`;

/** `ip` is nft's keyword for the address family. */
const KEYS = {
  out: (ip: string) => `meta skuid . ${ip} daddr . tcp dport`,
  sent: (ip: string) => `meta skuid . ${ip} daddr . udp dport`,
  in: (ip: string) => `${ip} saddr . meta l4proto . th dport`,
  boxout: (ip: string) => `${ip} saddr . ${ip} daddr . meta l4proto . th dport`,
  boxin: (ip: string) => `${ip} saddr . ${ip} daddr . meta l4proto . ct original proto-dst`,
  heldin: (ip: string) => `${ip} saddr . ${ip} daddr . meta l4proto . ct original proto-dst`,
  heldout: (ip: string) =>
    `${ip} saddr . ct original ${ip} daddr . meta l4proto . ct original proto-dst`,
};
const count = (set: keyof typeof KEYS, { digit, ip }: Family): string =>
  `add @${set}${digit} { ${KEYS[set](ip)} counter };`;

/**
 * Counts outbound calls before any NAT rule and inbound calls after all rules, so a client that the
 * firewall drops does not count.
 */
export const tableText = (table: string): string =>
  [
    `table inet ${table} { flags owner;`,
    "set datagrams { type inet_service; };",
    each(({ digit, ip, type }) => [
      ...(["out", "sent", "in", "boxout"] as const).map((set) =>
        counted(set + digit, KEYS[set](ip)),
      ),
      `set boxes${digit} { type ${type}; };`,
      `set fresh${digit} { type ${type} . inet_service . inet_service; size ${SIZE}; flags dynamic, timeout; timeout 30s; };`,
    ]),
    ...OPENINGS.map((opening) => counted(`began_${opening}`, "tcp dport")),
    `chain opening { ${openingRules()} };`,
    chain("out", "output", -310, each(outboundRules)),
    chain(
      "in",
      "input",
      310,
      each((family) => [SYN, "udp dport @datagrams"].map((one) => `${one} ${count("in", family)}`)),
    ),
    chain("arriving", "prerouting", -310, each(arrivingRules)),
    chain("leaving", "postrouting", 310, each(leavingRules)),
    "}",
  ].join(" ");

/** UDP to an ephemeral port is a server's reply, not a call. */
const outboundRules = (family: Family): readonly string[] => [
  `${SYN} ${count("out", family)}`,
  `udp dport < ${EPHEMERAL_FIRST} ${count("sent", family)}`,
];

/**
 * Matches packets with payload, because a load beyond the end of the packet makes the rule fail.
 */
const withData = (words: number): string => `tcp doff ${words} @th,${words * 32},8 <= 255`;

/** A connection is in `fresh` from its first packet until either end sends data. */
function arrivingRules(family: Family): readonly string[] {
  const { digit, ip } = family;
  const key = `${ip} saddr . tcp sport . tcp dport`;
  const fromContainer = `${ip} saddr @boxes${digit}`;
  return [
    `${fromContainer} ${SYN} ${count("boxout", family)}`,
    `${fromContainer} udp dport < ${EPHEMERAL_FIRST} ${count("boxout", family)}`,
    `${SYN} fib daddr type local add @fresh${digit} { ${key} };`,
    ...HEADER_WORDS.map(
      (words) =>
        `${withData(words)} ${key} @fresh${digit} delete @fresh${digit} { ${key} } jump opening;`,
    ),
  ];
}

function leavingRules({ digit, ip }: Family): readonly string[] {
  const key = `${ip} daddr . tcp dport . tcp sport`;
  const count = (opening: string): string =>
    `${key} @fresh${digit} delete @fresh${digit} { ${key} } add @began_${opening} { tcp sport counter };`;
  return HEADER_WORDS.flatMap((words) => [
    // An HTTP/2 server may send its SETTINGS first: a length, the type 4, no flags and the stream 0.
    `tcp doff ${words} @th,${words * 32 + 24},48 0x040000000000 ${count("http2")}`,
    `${withData(words)} ${count("greeting")}`,
  ]);
}

function openingRules(): string {
  const rules = HEADER_WORDS.flatMap((words) =>
    BEGINS_WITH.map(([opening, text]) => {
      const bytes = Buffer.from(text, "latin1");
      const match = `@th,${words * 32},${bytes.length * 8} 0x${bytes.toString("hex")}`;
      return `tcp doff ${words} ${match} add @began_${opening} { tcp dport counter } return;`;
    }),
  );
  return [...rules, "add @began_other { tcp dport counter };"].join(" ");
}

/**
 * Counts calls that NAT forwards to a container. The sets `heldin` and `heldout` record connections
 * older than the observation, which the host's socket list omits. These rules would enable
 * conntrack, so only hosts with containers get them.
 */
export const publishedText = (table: string): string =>
  [
    `table inet ${table} { flags owner;`,
    each(({ digit, type }) =>
      ["boxin", "heldin", "heldout"].map(
        (set) =>
          `set ${set}${digit} { type ${type} . ${type} . inet_proto . inet_service; size ${SIZE}; flags dynamic; };`,
      ),
    ),
    chain("published", "postrouting", 90, each(publishedRules)),
    "}",
  ].join(" ");

function publishedRules(family: Family): readonly string[] {
  const { digit, ip } = family;
  const toContainer = `${ip} daddr @boxes${digit} ct status dnat ct direction original`;
  const fromContainer = `${ip} saddr @boxes${digit} ct direction original`;
  return [
    `${toContainer} ${SYN} ${count("boxin", family)}`,
    `${toContainer} meta l4proto udp ${count("boxin", family)}`,
    `${toContainer} meta l4proto tcp ${count("heldin", family)}`,
    `${fromContainer} meta l4proto tcp ${count("heldout", family)}`,
  ];
}
