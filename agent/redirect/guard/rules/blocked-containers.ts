// Finds the containers' calls that the host's firewall drops. The redirect turns forwarded traffic
// into input, which ufw denies. Such a call fails, and the self-test reports it.
//
// A flow's first packet is recorded before the host's rules, by bridge, protocol and port. It is
// deleted after them. A record that outlasts a packet's way through the kernel proves a drop.
//
// A host must not lose its containers' DNS by joining. After such a drop, queries for outside names
// therefore go to the resolver. Mesh names never do (mesh-names.ts), so they end that state as soon
// as one passes.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { BYPASS_MARK, CONTAINER_MARK, DNS_MARK } from "#agent/os/sys/marks.ts";
import { toSocket } from "#agent/redirect/backends/nft.ts";
import { readSet } from "#agent/redirect/backends/nft-kernel.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex } from "#agent/redirect/plan/rules.ts";
import { type GuardChain, type MakeRule, SHARED } from "./chain.ts";

/** `sent` may still be on its way. `lost` has the calls that were repeated after a drop. */
const TIMEOUTS = { container_sent: "250ms", container_dropped: "10m", container_lost: "5m" };
const REPORTED_MAX = 4;
const KEY = "iifname . meta l4proto . th dport";
const WAS_DROPPED = `${KEY} @container_dropped ${KEY} != @container_sent`;
const FIRST_PACKET = "ct status & confirmed == 0";

/** The verdict for a packet to another host, once it has the port that the host's rules will see. */
export const RECORD_CONTAINER_CALL = "goto container_call";

export const blockedContainerSets = (): string[] =>
  Object.entries(TIMEOUTS).map(
    ([name, timeout]) =>
      `set ${name} { type ifname . inet_proto . inet_service; size 4096; flags dynamic,timeout; timeout ${timeout}; }`,
  );

export function blockedContainerChains(
  { families, guard }: RedirectPlan,
  rule: MakeRule,
): GuardChain[] {
  const chain = (name: string, rules: readonly string[], hook = ""): GuardChain => ({
    name,
    hook,
    rules: rules.map((text) => rule(text, "blocked containers")),
  });
  const [direct, captured] = [hex(BYPASS_MARK), hex(CONTAINER_MARK | DNS_MARK)];
  const call = chain("container_call", [
    "ct status confirmed return",
    `${WAS_DROPPED} update @container_lost { ${KEY} }`,
    `${KEY} != @container_dropped update @container_sent { ${KEY} }`,
    `update @container_dropped { ${KEY} }`,
  ]);
  if (!guard.hasBridges) return [call];
  const toOthers = [`ip daddr ${guard.vip4}`, `ip6 daddr ${guard.vip6}`, "fib daddr type != local"];
  return [
    call,
    chain(
      "container_datagram",
      toOthers.map((to) => `${to} socket transparent 1 ${RECORD_CONTAINER_CALL}`),
    ),
    chain("udp_arrived", [
      `meta mark { ${hex(CONTAINER_MARK)}, ${captured} } ${FIRST_PACKET} jump container_datagram`,
    ]),
    chain(
      "container_passed",
      ["dropped", "lost"].map((set) => `delete @container_${set} { ${KEY} }`),
    ),
    chain(
      SHARED.beforeRaw.name,
      [`udp dport 53 ${WAS_DROPPED} meta mark set ${direct}`],
      SHARED.beforeRaw.hook,
    ),
    chain("container_query", [
      `meta mark ${direct} meta mark set 0`,
      ...families.map(
        (ip) => `meta mark ${captured} meta l4proto udp ${toSocket(ip, guard.dnsPort)}`,
      ),
    ]),
    chain(SHARED.afterNat.name, ["th dport 53 jump container_query"], SHARED.afterNat.hook),
  ];
}

/** For packets that have passed the host's rules. */
export const CONTAINER_PASSED = `${FIRST_PACKET} iifname @bridges jump container_passed`;

/** Describes the calls that were lost recently. `table` is the guard's. */
export async function findBlockedContainers(
  table: string,
  runner: Runner,
): Promise<AgentWarning | undefined> {
  const lost = await readSet(runner, table, "container_lost");
  if (!lost.ok || lost.value.size === 0) return undefined;
  const calls = [...lost.value]
    .sort()
    .slice(0, REPORTED_MAX)
    .map((one) => one.replaceAll('"', "").split(" . "));
  const paths = calls.map(([bridge, protocol, port]) => `${port}/${protocol} on ${bridge}`);
  // ufw drops a packet for another host's address before any rule of `ufw allow`.
  const rules = calls.map(
    ([bridge, protocol, port]) =>
      `-A ufw-before-input -i ${bridge} -p ${protocol} --dport ${port} -j ACCEPT`,
  );
  return {
    code: "local_path_blocked",
    unavailable: "container traffic",
    message: `the host's firewall drops containers' calls to the mesh: input to ${paths.join(", ")}`,
    hint: `accept that input; with ufw, add \`${rules.join("`, `")}\` to /etc/ufw/before.rules above the jump to ufw-not-local, and run \`ufw reload\``,
  };
}
