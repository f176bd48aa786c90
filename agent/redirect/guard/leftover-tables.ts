// Removes the nftables tables that carry our name but are not planned, whichever build made them.
// It uses netlink, because nft may have been uninstalled since.
//
// A table that another process than the guard's holder owns is left alone. It belongs to a probe or
// to a running agent, and ends with that process.
import { err, ok, type Result } from "#agent/base/result.ts";
import type { KernelTable } from "#agent/os/netlink/netfilter-objects.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { NFT_TABLE } from "#agent/redirect/backends/nft.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { NAME_TABLES } from "./mesh-names.ts";
import { type GuardOwnerConfig, sendToGuardOwner } from "./owner-process.ts";

const OUR_NAME = /^ironmesh(_\w*)?$/;
const TIMEOUT_MS = 5_000;
const POLL_MS = 10;

const nameOf = ({ family, table }: KernelTable): string => `${family} ${table}`;

/** Without a plan, every table of ours is a leftover. Undefined if the kernel did not respond. */
function findLeftovers(
  plan: RedirectPlan | undefined,
  { netfilter }: Runner,
): readonly KernelTable[] | undefined {
  const planned = [
    ...(plan?.backend === "nft" ? [NFT_TABLE] : []),
    ...(plan ? [...Object.values(GUARD_TABLE), ...NAME_TABLES] : []),
  ];
  const tables = netfilter === undefined ? [] : netfilter.tables();
  const holder = tables?.find((one) => nameOf(one) === GUARD_TABLE.owned)?.owner;
  return tables
    ?.filter((one) => OUR_NAME.test(one.table) && !planned.includes(nameOf(one)))
    .filter(({ owner }) => owner === undefined || owner === holder);
}

export const listLeftoverTables = (plan: RedirectPlan, runner: Runner): string[] =>
  findLeftovers(plan, runner)?.map(nameOf) ?? [];

/**
 * Returns the removed tables. Without `kept`, it removes all, and the guard's holder must have been
 * told to exit.
 */
export async function removeLeftoverTables(
  kept: { readonly plan: RedirectPlan; readonly guardOwner: GuardOwnerConfig } | undefined,
  runner: Runner,
): Promise<Result<readonly string[], string>> {
  const removed = new Set<string>();
  for (const startMs = performance.now(); ; ) {
    const isLate = performance.now() - startMs > TIMEOUT_MS;
    const left = findLeftovers(kept?.plan, runner);
    if (left?.length === 0) return ok([...removed]);
    if (isLate)
      return err(
        `cannot remove the nftables tables ${left?.map(nameOf).join(", ") ?? "of the mesh"}: end the \`nft -i\` process that holds them, and try again`,
      );
    const unsent = (left ?? []).filter((one) => !one.owner || !removed.has(nameOf(one)));
    const sent = await deleteTables(unsent, kept?.guardOwner, runner);
    if (!sent.ok) return sent;
    for (const one of unsent) removed.add(nameOf(one));
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/** Only the next listing shows whether they are gone. */
async function deleteTables(
  tables: readonly KernelTable[],
  guardOwner: GuardOwnerConfig | undefined,
  runner: Runner,
): Promise<Result<void, string>> {
  const plain = tables.filter(({ owner }) => owner === undefined);
  if (plain.length > 0) runner.netfilter?.deleteTables(plain);
  const owned = tables.flatMap((one) => (plain.includes(one) ? [] : `delete table ${nameOf(one)}`));
  if (guardOwner === undefined || owned.length === 0) return ok(undefined);
  return await sendToGuardOwner(guardOwner, [owned.join("; ")], runner);
}
