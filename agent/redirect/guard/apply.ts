// Changes the redirect and its guard together. A port is guarded only after it is redirected, and
// unguarded before its redirect ends. No order would let plaintext pass, but this one also rejects
// no client during the change. Between the two steps, unreplied conntrack entries for such ports
// are deleted. Otherwise a retransmitted SYN would follow the first one, and the guard would reject
// it. Connections that were open before are listed then too (older-connections.ts).
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { ConntrackSocket, End } from "#agent/os/netlink/conntrack-socket.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import type { Family } from "#agent/os/sys/marks.ts";
import {
  applyRedirect,
  redirectStatus,
  removeLeftoverRules,
  removeRedirect,
  updateEndpoints,
} from "#agent/redirect/backends/apply.ts";
import type { EndpointChanges } from "#agent/redirect/backends/firewall-backend.ts";
import { failIfKilled } from "#agent/redirect/backends/killed-programs.ts";
import { DECLARED_LABEL } from "#agent/redirect/guard/rules/table.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { NO_NFT } from "./capabilities.ts";
import {
  applyGuard,
  type GuardResult,
  guardDifferences,
  guardEndpoints,
  narrowGuard,
  unguardEndpoints,
} from "./guard.ts";
import { listLeftoverTables, removeLeftoverTables } from "./leftover-tables.ts";
import { olderForEndpoints, olderForPlan } from "./older-connections.ts";
import { type GuardOwnerConfig, stopGuardOwner } from "./owner-process.ts";
import { clearRemovedMark, markRemoved } from "./removal.ts";

export type GuardConntrack = Pick<
  ConntrackSocket,
  "restore" | "lookup" | "listDirect" | "deleteUnreplied" | "deleteUdp"
>;

export interface ApplyGuardedOptions {
  /** The same plan is reapplied after another program changed it, so no port was removed. */
  readonly isRepair?: boolean;
  readonly conntrack?: GuardConntrack;
}

/** By family: added endpoints minus removed ones. */
export type Growth = Readonly<Record<Family, number>>;

/**
 * `before` is the plan that this process last applied, if any. `growth` is set if only endpoints
 * differed; the kernel's rules were then not read.
 */
export async function applyGuarded(
  plan: RedirectPlan,
  before: RedirectPlan | undefined,
  guardOwner: GuardOwnerConfig,
  runner: Runner,
  { isRepair = false, conntrack }: ApplyGuardedOptions = {},
): Promise<Result<GuardResult & { readonly growth?: Growth }, string>> {
  await clearRemovedMark(guardOwner);
  return await failIfKilled(runner, (watched) =>
    applyInOrder(plan, before, isRepair, { guardOwner, runner: watched, conntrack }),
  );
}

async function applyInOrder(
  plan: RedirectPlan,
  before: RedirectPlan | undefined,
  isRepair: boolean,
  host: Host,
): ReturnType<typeof applyGuarded> {
  const { guardOwner, runner } = host;
  if (before !== undefined && isSameButEndpoints(before, plan))
    return await updateGuarded(endpointChanges(before, plan), plan, host);
  const narrowed: Result<GuardResult, string> = isRepair
    ? ok({ hasChanged: false })
    : await narrowGuard(plan, guardOwner, runner);
  // Without nft there is no guard to narrow, and the redirect alone is better than open ports.
  if (!narrowed.ok && narrowed.error !== NO_NFT) return narrowed;
  const isNarrowed = narrowed.ok && narrowed.value.hasChanged;
  const redirected = await applyRedirect(plan, runner);
  if (!redirected.ok) {
    // Guard the ports again that are still redirected. A new policy may forbid broadcasts.
    if (isNarrowed && before !== undefined)
      await guardRedirected({ ...before, guard: { ...before.guard, broadcastPorts: [] } }, host);
    return redirected;
  }
  const guarded = await guardRedirected(plan, host);
  const { udpPorts } = plan.guard;
  if (before?.guard.udpPorts.some((port) => !udpPorts.includes(port)))
    await releaseFlows(host.conntrack, udpPorts);
  if (!guarded.ok) return err(`traffic is redirected, but not guarded: ${guarded.error}`);
  const leftovers = await removeLeftovers(plan, before, host);
  if (!leftovers.ok) return leftovers;
  const hasChanged = isNarrowed || redirected.value.changed || guarded.value.hasChanged;
  const weaknesses = [redirected.value.weakness, guarded.value.weakness].filter(Boolean);
  return ok({
    weakness: weaknesses.length > 0 ? weaknesses.join("; ") : undefined,
    hasChanged,
    ...leftovers.value,
  });
}

/** Call it last, so that the former rules protect each port until the planned ones do. */
async function removeLeftovers(
  plan: RedirectPlan,
  before: RedirectPlan | undefined,
  { guardOwner, runner }: Host,
): Promise<Result<GuardResult | undefined, string>> {
  const tables = await removeLeftoverTables({ plan, guardOwner }, runner);
  if (!tables.ok) return tables;
  // This starts several programs, so only a start and a repair pay for it.
  const rules = before === undefined ? await removeLeftoverRules(plan, runner) : ok(undefined);
  if (!rules.ok) return rules;
  const removedTables = tables.value;
  return ok(removedTables.length === 0 ? undefined : { hasChanged: true, removedTables });
}

interface Host {
  readonly guardOwner: GuardOwnerConfig;
  readonly runner: Runner;
  readonly conntrack: GuardConntrack | undefined;
}

async function guardRedirected(
  plan: RedirectPlan,
  host: Host,
): Promise<Result<GuardResult, string>> {
  await settleHandshakes(plan, host);
  const older = await olderForPlan(plan, host);
  return older.ok ? await applyGuard(plan, older.value, host.guardOwner, host.runner) : older;
}

/**
 * The redirect pins the destination of a flow to a declared port, which lasts while the client
 * keeps sending. Once the port has left the mesh, a container runtime's NAT must apply again.
 */
export const releaseFlows = (conntrack: GuardConntrack | undefined, declared: readonly number[]) =>
  conntrack?.deleteUdp(DECLARED_LABEL, ({ port }) => !declared.includes(port));

/** Longer than the round trip to most distant sites. */
const HANDSHAKE_MS = 300;

/**
 * Deletes the entries of SYNs that left before the redirect and have no reply yet. A reply may
 * still be on its way. Its connection must be open before the older ones are listed.
 */
async function settleHandshakes(plan: RedirectPlan, { conntrack }: Host): Promise<void> {
  if (((await conntrack?.deleteUnreplied(isGuarded(plan))) ?? 0) > 0)
    await new Promise((resolve) => setTimeout(resolve, HANDSHAKE_MS));
}

async function updateGuarded(
  { add, remove }: EndpointChanges,
  plan: RedirectPlan,
  host: Host,
): Promise<Result<GuardResult & { readonly growth: Growth }, string>> {
  const { guardOwner, runner } = host;
  const narrowed = await unguardEndpoints(remove, guardOwner, runner);
  if (!narrowed.ok) return narrowed;
  const redirected = await updateEndpoints(plan.backend, { add, remove }, runner);
  if (!redirected.ok) return redirected;
  if (add.length > 0) await settleHandshakes(plan, host);
  const older = await olderForEndpoints(add, plan.guard, host);
  if (!older.ok) return older;
  const guarded = await guardEndpoints(add, older.value, guardOwner, runner);
  if (!guarded.ok) return guarded;
  const countIp6 = (some: readonly AddressPort[]): number =>
    some.filter(([address]) => isIpv6Text(address)).length;
  const ip6 = countIp6(add) - countIp6(remove);
  const growth = { ip: add.length - remove.length - ip6, ip6 };
  return ok({ hasChanged: add.length + remove.length > 0, growth });
}

/**
 * Matches by the dialled address and port. This host's ports match on any address, because deleting
 * an unrelated unreplied entry is harmless.
 */
function isGuarded({ endpoints, guard }: RedirectPlan): (to: End) => boolean {
  const guarded = new Set(endpoints.map(([address, port]) => `${address} ${port}`));
  const ports = new Set(guard.tcpPorts);
  return ({ address, port }) => ports.has(port) || guarded.has(`${address} ${port}`);
}

export async function removeGuarded(
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<void, string>> {
  markRemoved(guardOwner);
  const stopped = await stopGuardOwner(guardOwner, runner);
  const tables = await removeLeftoverTables(undefined, runner);
  const redirect = await failIfKilled(runner, removeRedirect);
  return [redirect, stopped].find((one) => !one.ok) ?? (tables.ok ? ok(undefined) : tables);
}

export async function guardedStatus(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<string[], string>> {
  const redirect = await failIfKilled(runner, (watched) => redirectStatus(plan, watched));
  if (!redirect.ok) return redirect;
  const guard = await guardDifferences(plan, runner);
  const tables = listLeftoverTables(plan, runner).map((name) => `table ${name} is not planned`);
  return guard.ok ? ok([...redirect.value, ...guard.value, ...tables]) : guard;
}

export const isSameButEndpoints = (a: RedirectPlan, b: RedirectPlan): boolean =>
  JSON.stringify({ ...a, endpoints: [] }) === JSON.stringify({ ...b, endpoints: [] });

const keyOf = (pair: AddressPort): string => pair.join(" ");

function endpointChanges(before: RedirectPlan, after: RedirectPlan): EndpointChanges {
  const had = new Set(before.endpoints.map(keyOf));
  const has = new Set(after.endpoints.map(keyOf));
  return {
    add: after.endpoints.filter((pair) => !had.has(keyOf(pair))),
    remove: before.endpoints.filter((pair) => !has.has(keyOf(pair))),
  };
}
