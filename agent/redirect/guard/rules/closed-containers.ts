// Keeps this host's programs from a container's own address, where no policy would see their calls.
// This applies only if its workload has STRICT or a policy to enforce.
//
// The mesh does not know which of the container's ports is behind a published one, so all are closed.
// Root passes, because the runtime's proxy and health checks need that address. Containers come and
// go without a config version, so their addresses are not a part of the plan.
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { type GuardChain, type MakeRule, SHARED } from "./chain.ts";

const FAMILIES = { ip: "ipv4_addr", ip6: "ipv6_addr" };
const KINDS = ["doubtful", "closed", "open"] as const;
const SETS = KINDS.flatMap((kind) =>
  Object.entries(FAMILIES).map(([ip, type]) => ({
    kind,
    ip,
    type,
    name: `${kind}_containers_${ip}`,
  })),
);

/** Addresses and networks. A `doubtful` address gets no packet until it is listed as `open`. */
export type ContainerAddresses = Record<(typeof KINDS)[number], readonly string[]>;

export const closedContainerSets = (): string[] =>
  SETS.map(({ name, type }) => `set ${name} { type ${type}; flags interval; auto-merge; }`);

/** The commands that replace the sets' elements. */
export const closedContainerCommands = (table: string, addresses: ContainerAddresses): string[] => [
  ...SETS.map(({ name }) => `flush set ${table} ${name}`),
  ...SETS.flatMap(({ kind, ip, name }) =>
    addresses[kind]
      .filter((one) => one.includes(":") === (ip === "ip6"))
      .map((one) => `add element ${table} ${name} { ${one} }`),
  ),
];

/** The sets' elements, for a table that replaces this one. */
export const keptContainers = (sets?: ReadonlyMap<string, ReadonlySet<string>>) =>
  SETS.map(({ name }) => [name, [...(sets?.get(name) ?? [])]] as const);

/** They see a flow's first packet before NAT, so a call to a published port does not match. */
export const closedContainerChains = ({ guard }: RedirectPlan, rule: MakeRule): GuardChain[] => [
  {
    name: "to_container",
    hook: "",
    rules: [
      `meta skuid { 0, ${guard.agentUid} } return`,
      ...Object.keys(FAMILIES).flatMap((ip) => [
        `${ip} daddr . meta l4proto . th dport @endpoints_${ip} return`,
        `meta l4proto { tcp, udp } ${ip} daddr @closed_containers_${ip} goto reject_packet`,
        // After a drop, the client of a new container connects with its next SYN.
        `meta l4proto { tcp, udp } ${ip} daddr @doubtful_containers_${ip} ${ip} daddr != @open_containers_${ip} drop`,
      ]),
    ].map((text) => rule(text, "own addresses of containers")),
  },
  { ...SHARED.newOut, rules: [rule("oifname @bridges jump to_container", "")] },
];
