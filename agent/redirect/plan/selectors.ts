// Enters several chains through one rule, because every packet of the host pays for each rule of a
// base chain (docs/design/redirect.md).
import type { RedirectInput } from "./input.ts";
import { udp } from "./parts.ts";
import type { Chain, Match, Rule } from "./rules.ts";

type Entered = Chain & { readonly entry: NonNullable<Chain["entry"]> };

const isFor = (protocol: string, { entry }: Entered): boolean =>
  entry.matches.some((match) => match.is === "protocol" && match.protocol === protocol);

interface Selector {
  readonly name: "mark" | "udp";
  readonly table: Chain["table"];
  readonly match: Match;
  /** Every packet that enters the chain has `match`. */
  readonly includes: (chain: Entered) => boolean;
  /** No packet that enters the chain has `match`. */
  readonly excludes: (chain: Entered) => boolean;
}
const SELECTORS: readonly Selector[] = [
  {
    name: "mark",
    table: "raw",
    match: { is: "any_mark" },
    includes: ({ entry }) =>
      entry.matches.some((match) => match.is === "marked" && match.mark !== 0),
    excludes: () => false,
  },
  {
    name: "udp",
    table: "mangle",
    match: udp,
    includes: (chain) => isFor("udp", chain),
    excludes: (chain) => isFor("tcp", chain),
  },
];

/** Each packet still enters the same chains, in the same order. */
export function withSelectors(
  { backend }: Pick<RedirectInput, "backend">,
  chains: readonly Chain[],
): Chain[] {
  const replaced = new Map<Chain, Chain[]>();
  for (const { name, table, match, includes, excludes } of SELECTORS) {
    const entered = chains.filter(
      (chain): chain is Entered => chain.table === table && chain.entry !== undefined,
    );
    const bases = Map.groupBy(
      entered.filter((chain) => !excludes(chain)),
      ({ entry, isLate }) => `${entry.hook}${backend === "nft" && isLate === true ? "_late" : ""}`,
    );
    for (const [base, all] of bases) {
      // The last chain runs first. A chain for other packets too ends the group.
      const members = all.slice(all.findLastIndex((chain) => !includes(chain)) + 1).reverse();
      const [first] = members;
      if (first === undefined || members.length === 1) continue;
      const rules = members.map(
        ({ name: chain, entry }): Rule => ({
          matches: entry.matches,
          verdict: { is: "call", chain },
          why: "",
        }),
      );
      const entry = { hook: first.entry.hook, matches: [match] };
      for (const member of members) replaced.set(member, [{ ...member, entry: undefined }]);
      replaced.get(first)?.push({ ...first, name: `if_${name}_${base}`, entry, rules });
    }
  }
  return chains.flatMap((chain) => replaced.get(chain) ?? chain);
}
