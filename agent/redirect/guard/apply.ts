// Changes the redirect and its guard together. A port is guarded only after it is redirected, and
// unguarded before its redirect ends. No order would let plaintext pass, but this one also rejects
// no client during the change. Between the two steps, unreplied conntrack entries for such ports
// are deleted. Otherwise a retransmitted SYN would follow the first one, and the guard would reject
// it.
import { isIpv6Text } from "../../base/net/ip-text.ts";
import { err, ok, type Result } from "../../base/result.ts";
import type { ConntrackSocket, End } from "../../os/netlink/conntrack-socket.ts";
import type { Runner } from "../../os/process/exec.ts";
import type { Family } from "../../os/sys/marks.ts";
import {
  applyRedirect,
  redirectStatus,
  removeRedirect,
  updateEndpoints,
} from "../backends/apply.ts";
import type { AddressPort } from "../plan/input.ts";
import type { RedirectPlan } from "../plan/plan.ts";
import {
  applyGuard,
  type GuardResult,
  guardDifferences,
  narrowGuard,
  removeGuard,
  updateGuard,
} from "./guard.ts";
import type { GuardOwnerConfig } from "./owner-process.ts";
import { clearRemovedMark, markRemoved } from "./removal.ts";

export interface ApplyGuardedOptions {
  /** The same plan is reapplied after another program changed it, so no port was removed. */
  readonly isRepair?: boolean;
  readonly conntrack?: Pick<ConntrackSocket, "deleteUnreplied">;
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
  clearRemovedMark(guardOwner);
  const deleteUnreplied = (): unknown => conntrack?.deleteUnreplied(isGuarded(plan));
  if (before !== undefined && isSameButEndpoints(before, plan))
    return await updateGuarded(
      endpointChanges(before, plan),
      plan.backend,
      guardOwner,
      runner,
      deleteUnreplied,
    );
  const narrowed: Result<GuardResult, string> = isRepair
    ? ok({ hasChanged: false })
    : await narrowGuard(plan, guardOwner, runner);
  if (!narrowed.ok) return narrowed;
  const redirected = await applyRedirect(plan, runner);
  if (!redirected.ok) {
    // Guard the ports again that are still redirected.
    if (narrowed.value.hasChanged && before !== undefined)
      await applyGuard(before, guardOwner, runner);
    return redirected;
  }
  deleteUnreplied();
  const guarded = await applyGuard(plan, guardOwner, runner);
  if (!guarded.ok) return err(`traffic is redirected, but not guarded: ${guarded.error}`);
  const hasChanged = [narrowed, redirected, guarded].some(({ value }) =>
    "changed" in value ? value.changed : value.hasChanged,
  );
  const weaknesses = [redirected.value.weakness, guarded.value.weakness].filter(Boolean);
  return ok({ weakness: weaknesses.length > 0 ? weaknesses.join("; ") : undefined, hasChanged });
}

async function updateGuarded(
  { add, remove }: EndpointChanges,
  backend: RedirectPlan["backend"],
  guardOwner: GuardOwnerConfig,
  runner: Runner,
  deleteUnreplied: () => unknown,
): Promise<Result<GuardResult & { readonly growth: Growth }, string>> {
  const narrowed = await updateGuard("delete", remove, guardOwner, runner);
  if (!narrowed.ok) return narrowed;
  const redirected = await updateEndpoints(backend, { add, remove }, runner);
  if (!redirected.ok) return redirected;
  if (add.length > 0) deleteUnreplied();
  const guarded = await updateGuard("add", add, guardOwner, runner);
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

interface EndpointChanges {
  readonly add: readonly AddressPort[];
  readonly remove: readonly AddressPort[];
}

export async function removeGuarded(
  guardOwner: GuardOwnerConfig,
  runner: Runner,
): Promise<Result<void, string>> {
  markRemoved(guardOwner);
  const guard = await removeGuard(guardOwner, runner);
  const redirect = await removeRedirect(runner);
  if (guard.ok || !redirect.ok) return redirect;
  return guard;
}

export async function guardedStatus(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<string[], string>> {
  const redirect = await redirectStatus(plan, runner);
  if (!redirect.ok) return redirect;
  const guard = await guardDifferences(plan, runner);
  return guard.ok ? ok([...redirect.value, ...guard.value]) : guard;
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
