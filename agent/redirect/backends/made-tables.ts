// Removes the empty tables that we caused iptables-nft to create. It creates a table with its base
// chains on first use, and never removes it.
import { parseListing } from "#agent/io/nft-listing.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import type { Family } from "#agent/os/sys/marks.ts";

export async function removeMadeTables(
  family: Family,
  tables: readonly string[],
  runner: Runner,
): Promise<void> {
  for (const table of tables) {
    const { code, stdout } = await runner.run(["nft", "list", "table", family, table]);
    const listed = parseListing(stdout);
    if (code !== 0 || !listed.ok || listed.value[0] === undefined) continue;
    const { chains, sets } = listed.value[0];
    const isEmpty =
      sets.size === 0 &&
      chains.every(({ rules, base }) => rules.length === 0 && base?.policy !== "drop");
    if (!isEmpty) continue;
    // The kernel checks again, because another program may have added a rule since the listing.
    if (runner.deleteEmptyTable !== undefined)
      runner.deleteEmptyTable(
        { family, table },
        chains.map(({ name }) => name),
      );
    else await runner.run(["nft", "delete", "table", family, table]);
  }
}
