// The nft commands that turn the kernel's guard into the planned one.

import { nftElements } from "#agent/redirect/backends/nft.ts";
import { hookDifferences } from "#agent/redirect/backends/nft-hooks.ts";
import { type TableView, unplannedSets } from "#agent/redirect/backends/nft-kernel.ts";
import { antiSpoofingSets } from "#agent/redirect/guard/rules/anti-spoofing.ts";
import { blockedContainerSets } from "#agent/redirect/guard/rules/blocked-containers.ts";
import type { GuardChain, GuardForm } from "#agent/redirect/guard/rules/chain.ts";
import {
  closedContainerSets,
  keptContainers,
} from "#agent/redirect/guard/rules/closed-containers.ts";
import { dnsCaptureSets } from "#agent/redirect/guard/rules/dns.ts";
import { dynamicSets } from "#agent/redirect/guard/rules/dynamic-ports.ts";
import { connectionSets } from "#agent/redirect/guard/rules/egress.ts";
import { NOTIFY_QUOTA } from "#agent/redirect/guard/rules/reject.ts";
import { guardChains } from "#agent/redirect/guard/rules/ruleset.ts";
import type { GuardSet } from "#agent/redirect/guard/rules/table.ts";
import {
  CALLER_SETS,
  GUARD_SETS,
  GUARD_TABLE,
  REFUSED_MAX,
  REFUSED_SECONDS,
  REFUSED_SETS,
} from "#agent/redirect/guard/rules/table.ts";
import { tproxyClientSets } from "#agent/redirect/guard/rules/tproxy.ts";
import { MASQUERADED_SET } from "#agent/redirect/guard/rules/udp-masquerade.ts";
import { memberHostSets, publishedSets } from "#agent/redirect/guard/rules/udp-replies.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { CALLERS_MAX, CALLERS_SECONDS } from "#agent/redirect/plan/rules.ts";
import { readStamp } from "#agent/redirect/plan/stamp.ts";

/**
 * The size of an atomic pipe write (PIPE_BUF), because the owner process reads its commands from a
 * pipe. Only the rules themselves, which must change in one command, are longer.
 */
export const COMMAND_BYTES_MAX = 4_096;

/** Open connections need these base chains to pass the host's firewall (host-firewall.ts). */
const REWRITING_CHAINS = ["hook_in", "hook_out", "orig_dst_in_end", "orig_dst_out_end"];

/**
 * Recreates the guard with empty sets. The first line replaces REWRITING_CHAINS atomically, and the
 * later lines add the other base chains. The copy protects meanwhile.
 */
function skeleton(plan: RedirectPlan, form: GuardForm, exists: boolean): string[] {
  const table = GUARD_TABLE[form];
  const flags = form === "owned" ? ["flags owner"] : [];
  // A chain must be declared before another one refers to it.
  const chains = guardChains(plan, form);
  const isEntered = ({ name, hook }: GuardChain): boolean =>
    hook !== "" && !REWRITING_CHAINS.includes(name);
  const textOf = ({ name, hook, rules }: GuardChain): string =>
    `chain ${name} { ${hook} ${rules.join("; ")}; }`;
  const called = [
    ...[
      "counter refused { }",
      "counter unknown_flow { }",
      `quota ${NOTIFY_QUOTA} { over 1 bytes }`,
    ],
    ...Object.entries(GUARD_SETS).map(([name, type]) => `set ${name} { ${type} }`),
    ...Object.entries(REFUSED_SETS).map(
      ([name, type]) =>
        `set ${name} { ${type} size ${REFUSED_MAX}; flags dynamic,timeout; timeout ${REFUSED_SECONDS}s; }`,
    ),
    ...Object.entries(CALLER_SETS).map(
      ([name, type]) =>
        `set ${name} { ${type} size ${CALLERS_MAX}; flags dynamic,timeout; timeout ${CALLERS_SECONDS}s; }`,
    ),
    ...tproxyClientSets(),
    ...(form === "copy" ? [] : [...antiSpoofingSets(), ...blockedContainerSets(), MASQUERADED_SET]),
    ...memberHostSets(),
    ...publishedSets(),
    ...connectionSets(),
    ...closedContainerSets(),
    ...dynamicSets(plan),
    ...(form === "owned" ? dnsCaptureSets(plan) : []),
    ...chains.filter((chain) => !isEntered(chain)).map(textOf),
  ];
  const entered = chains.filter(isEntered).map(textOf);
  return [
    `${exists ? `delete table ${table}; ` : ""}table ${table} { ${[...flags, ...called].join("; ")}; }`,
    ...batchesOf(entered, 64).map(
      (some) => `table ${table} { ${[...flags, ...some].join("; ")}; }`,
    ),
  ];
}

function hasSkeleton(plan: RedirectPlan, form: GuardForm, view: TableView | undefined): boolean {
  const planned = guardChains(plan, form);
  return (
    view !== undefined &&
    unplannedSets(skeleton(plan, form, false).join(), view).length === 0 &&
    view.chains.size === planned.length &&
    hookDifferences(GUARD_TABLE[form], planned, view).length === 0 &&
    planned.every(
      ({ name, rules }) => view.chains.get(name)?.join() === rules.map(readStamp).join(),
    )
  );
}

function plannedElements(plan: RedirectPlan): Record<GuardSet, readonly string[]> {
  return {
    tcp_ports: plan.guard.tcpPorts.map((port) => `${port}`),
    udp_ports: plan.guard.udpPorts.map((port) => `${port}`),
    strict_udp_ports: plan.guard.strictUdpPorts.map((port) => `${port}`),
    broadcast_ports: plan.guard.broadcastPorts.map((port) => `${port}`),
    unpublished_udp_ports: plan.guard.unpublishedUdpPorts.map((port) => `${port}`),
    open_task_ports: plan.guard.defaultDeny.tasks?.open.map(String) ?? [],
    closed_task_ports: plan.guard.defaultDeny.tasks?.closed.map(String) ?? [],
    endpoints_ip: nftElements(plan.endpoints, false),
    endpoints_ip6: nftElements(plan.endpoints, true),
    conflicts_ip: nftElements(plan.guard.portConflicts, false),
    conflicts_ip6: nftElements(plan.guard.portConflicts, true),
    tproxy_ports: plan.guard.tproxyPorts.map((port) => `${port}`),
    bridges: plan.guard.containerBridges,
  };
}

/** A change of the list of older connections, as set elements (older-connections.ts). */
export interface OlderChange {
  readonly open: readonly string[];
  readonly ended: readonly string[];
}
export const NO_OLDER: OlderChange = { open: [], ended: [] };

export const olderCommands = ({ open, ended }: OlderChange, form: GuardForm): string[] =>
  [false, true].flatMap((isIpv6) => {
    const set = `element ${GUARD_TABLE[form]} ${isIpv6 ? "older_ip6" : "older_ip"}`;
    const ofFamily = (some: readonly string[]): string[] =>
      some.filter((one) => one.includes(":") === isIpv6);
    // nft fails to delete a missing element, so it is added first.
    return [
      ...linesOf(`add ${set}`, ofFamily(ended)),
      ...linesOf(`delete ${set}`, ofFamily(ended)),
      ...linesOf(`add ${set}`, ofFamily(open)),
    ];
  });

/**
 * The commands that turn `view` into the plan; empty if they match. Every line except the skeleton
 * fits COMMAND_BYTES_MAX. The kernel changes the list of older connections too, so that list is not
 * compared. `older` is written before any destination is added.
 */
export function guardCommands(
  plan: RedirectPlan,
  form: GuardForm,
  view: TableView | undefined,
  older = NO_OLDER,
): string[] {
  const isSkeletonCurrent = hasSkeleton(plan, form, view);
  const planned = plannedElements(plan);
  const elements = (Object.keys(GUARD_SETS) as GuardSet[]).flatMap((set) => {
    const now = (isSkeletonCurrent ? view?.sets.get(set) : undefined) ?? new Set<string>();
    const wanted = new Set(planned[set]);
    const missing = [...wanted].filter((one) => !now.has(one));
    const surplus = [...now].filter((one) => !wanted.has(one));
    const name = `element ${GUARD_TABLE[form]} ${set}`;
    // Quoted, because an interface may be called `bridge`, which is an nft keyword.
    const texts = (some: readonly string[]): readonly string[] =>
      set === "bridges" ? some.map((one) => `"${one}"`) : some;
    return [
      ...linesOf(`add ${name}`, texts(missing)),
      ...linesOf(`delete ${name}`, texts(surplus)),
    ];
  });
  const kept = keptContainers(view?.sets).flatMap(([set, some]) =>
    linesOf(`add element ${GUARD_TABLE[form]} ${set}`, some),
  );
  return [
    ...(isSkeletonCurrent ? [] : [...skeleton(plan, form, view !== undefined), ...kept]),
    ...(elements.some((line) => line.startsWith("add ")) ? olderCommands(older, form) : []),
    ...elements,
  ];
}

export const endpointCommands = (
  verb: "add" | "delete",
  endpoints: readonly AddressPort[],
  form: GuardForm,
): string[] =>
  ([false, true] as const).flatMap((isIpv6) => {
    const set = isIpv6 ? "endpoints_ip6" : "endpoints_ip";
    const elements = nftElements(endpoints, isIpv6);
    const lines = (word: string): string[] =>
      linesOf(`${word} element ${GUARD_TABLE[form]} ${set}`, elements);
    // nft fails to delete a missing element, so it is added first.
    return [...lines("add"), ...(verb === "delete" ? lines("delete") : [])];
  });

const linesOf = (command: string, elements: readonly string[]): string[] =>
  batchesOf(elements, command.length + 8).map((some) => `${command} { ${some.join(", ")} }`);

/** Splits `parts` so that each batch fits one command, with separators and `frameBytes` more. */
export function batchesOf(parts: readonly string[], frameBytes: number): string[][] {
  const batches: string[][] = [];
  let room = 0;
  for (const part of parts) {
    if (room < part.length + 2) {
      batches.push([]);
      room = COMMAND_BYTES_MAX - frameBytes;
    }
    batches.at(-1)?.push(part);
    room -= part.length + 2;
  }
  return batches;
}
