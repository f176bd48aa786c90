// Parses resource kinds and targets on the command line: `vs`, `virtualservice` or
// `VirtualServices`, optionally with a name.
import { KIND_NAMES, KINDS, type Kind } from "../../agent/api/kinds.ts";
import { suggest } from "../../agent/api/schema/suggest.ts";
import { usage } from "../base/failure.ts";

/** All accepted spellings, including `PLURAL.GROUP` as in kubectl. */
const spellingsOf = (kind: Kind): string[] => {
  const { documentKind: called = kind, group, plural, shortNames } = KINDS[kind];
  const ofGroup = `${called === kind ? plural : `${called.toLowerCase()}s`}.${group}`;
  return [kind.toLowerCase(), plural, ofGroup, ...shortNames];
};

export function parseKind(word: string): Kind {
  const wanted = word.toLowerCase();
  const kind = KIND_NAMES.find((name) => spellingsOf(name).includes(wanted));
  if (kind !== undefined) return kind;
  const near = suggest(wanted, KIND_NAMES.flatMap(spellingsOf));
  throw usage(
    `${JSON.stringify(word)} is no kind of resource${near === undefined ? "" : `; did you mean ${near}?`}`,
    `known are ${KIND_NAMES.map((name) => KINDS[name].plural).join(", ")}`,
  );
}

/** The kinds that `get` and `delete` accept, for completion. */
export const KIND_WORDS: readonly string[] = [
  "all",
  ...KIND_NAMES.map((name) => KINDS[name].plural),
];

/** Accepts `vs reviews`, `vs/reviews` or `vs`, like kubectl. */
export function parseTarget(
  first: string,
  second: string | undefined,
): { readonly kind: Kind; readonly name: string | undefined } {
  const slash = first.indexOf("/");
  if (slash < 0) return { kind: parseKind(first), name: second };
  if (second !== undefined) throw usage(`give KIND NAME or KIND/NAME, not both`);
  return { kind: parseKind(first.slice(0, slash)), name: first.slice(slash + 1) };
}
