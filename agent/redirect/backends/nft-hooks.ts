// Checks that one of our tables is attached to the planned hooks. The stamps of its rules
// (agent/redirect/plan/stamp.ts) do not cover that.
import { baseIn, type ChainBase } from "#agent/io/nft-listing.ts";

export interface TableHooks {
  readonly isDormant: boolean;
  /** By chain; undefined for a chain without a hook. */
  readonly bases: ReadonlyMap<string, ChainBase | undefined>;
}

/**
 * Returns one sentence per difference, except for missing chains. A planned `hook` is in nft
 * syntax, and empty for a chain without one.
 */
export function hookDifferences(
  table: string,
  planned: readonly { readonly name: string; readonly hook: string }[],
  { isDormant, bases }: TableHooks,
): string[] {
  const found = isDormant ? [`table ${table} is dormant, so its rules see no packet`] : [];
  for (const { name, hook } of planned) {
    const [now, wanted] = [bases.get(name), baseIn(hook)];
    if (bases.has(name) && !isSame(now, wanted))
      found.push(`chain ${name} of table ${table} has ${textOf(now)} instead of ${textOf(wanted)}`);
  }
  return found;
}

/** A priority that nft printed as a name is not compared: a false difference would make the agent replace the table again and again. */
const isSame = (now: ChainBase | undefined, wanted: ChainBase | undefined): boolean =>
  now?.type === wanted?.type &&
  now?.hook === wanted?.hook &&
  now?.policy === wanted?.policy &&
  (now?.priority === wanted?.priority || Number.isNaN(now?.priority));

const textOf = (base: ChainBase | undefined): string =>
  base === undefined
    ? "no hook"
    : `\`type ${base.type} hook ${base.hook} priority ${base.priority}; policy ${base.policy};\``;
