// Lists the clients that the guard recently rejected. The kernel records them, even while no agent
// runs.

import type { Runner } from "#agent/os/process/exec.ts";
import { REFUSED_SECONDS, REFUSED_SETS } from "#agent/redirect/guard/rules/table.ts";

interface Listing {
  readonly nftables: readonly {
    readonly set?: {
      readonly elem?: readonly {
        readonly elem: {
          readonly val: { readonly concat: readonly (string | number)[] };
          readonly expires?: number;
        };
      }[];
    };
  }[];
}

const TABLES = ["ironmesh_guard", "ironmesh_guard_copy"] as const;

/** One text per client and port within the last `withinSeconds`, most recent first. */
export async function listRefused(withinSeconds: number, runner: Runner): Promise<string[]> {
  const sets = TABLES.flatMap((table) => Object.keys(REFUSED_SETS).map((set) => [table, set]));
  const listed = await Promise.all(
    sets.map(([table = "", set = ""]) =>
      runner.run(["nft", "-j", "list", "set", "inet", table, set]),
    ),
  );
  const found = listed.flatMap(({ code, stdout }) =>
    code === 0
      ? (JSON.parse(stdout) as Listing).nftables.flatMap(({ set }) => set?.elem ?? [])
      : [],
  );
  return found
    .map(({ elem: { val, expires = 0 } }) => ({
      text: `${val.concat[0]} to port ${val.concat[1]}`,
      secondsAgo: REFUSED_SECONDS - expires,
    }))
    .filter(({ secondsAgo }) => secondsAgo <= withinSeconds)
    .sort((a, b) => a.secondsAgo - b.secondsAgo)
    .map(({ text }) => text);
}
