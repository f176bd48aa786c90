// Finds the changes between two records that can break the older release or a user's program, and
// those of them that nobody has reviewed.
import { CLOSED, type Fact, factsOf, OUTPUT, prefixesOf } from "./facts.ts";

export interface Incompatibility {
  readonly path: string;
  /** Only `added` leaves the older format valid. */
  readonly is: "removed" | "changed" | "required" | "added";
}

export type Review =
  /** An addition that the older reader would reject. */
  | { readonly paths: readonly string[]; readonly olderPeer: string }
  /** A break. `changelog` quotes the words of CHANGELOG.md that tell users about it. */
  | { readonly paths: readonly string[]; readonly reason: string; readonly changelog: string }
  /** A path that has a new name only in the record, as after the renaming of a constant. */
  | { readonly renamed: string; readonly to: string };

const MARKERS = [CLOSED, OUTPUT];

export function findIncompatibilities(
  previous: readonly Fact[],
  current: readonly Fact[],
): Incompatibility[] {
  const [before, after] = [indexOf(previous), indexOf(current)];
  const found = new Map<string, Incompatibility["is"]>();
  for (const [path, value] of current) {
    const is = before.has(path, value) ? undefined : judgeNewFact([path, value], before);
    const place = before.firstUnknown(path) ?? path;
    if (is !== undefined && (is !== "added" || !found.has(place))) found.set(place, is);
  }
  for (const [path, value] of previous) {
    if (after.has(path, value) || MARKERS.includes(value)) continue;
    const removed = after.firstUnknown(path);
    found.set(removed ?? path, removed === undefined ? "changed" : "removed");
  }
  return [...found].map(([path, is]) => ({ path, is })).sort((a, b) => (a.path < b.path ? -1 : 1));
}

function judgeNewFact([path, value]: Fact, before: ReturnType<typeof indexOf>) {
  if (MARKERS.includes(value)) return undefined;
  const isMarked = (marker: string) => prefixesOf(path).some((one) => before.has(one, marker));
  const added = before.firstUnknown(path);
  // Another value of an enumeration is an addition. Another type, such as null, is not.
  if (added === undefined && !/^["\d]/.test(value)) return "changed";
  if (/\.[^.([{?)]+$/.test(added ?? "") && !isMarked(OUTPUT)) return "required";
  return isMarked(CLOSED) ? "added" : undefined;
}

function indexOf(facts: readonly Fact[]) {
  const lines = new Set(facts.map(([path, value]) => `${path}: ${value}`));
  const paths = new Set(facts.flatMap(([path]) => prefixesOf(path)));
  return {
    has: (path: string, value: string): boolean => lines.has(`${path}: ${value}`),
    firstUnknown: (path: string) => prefixesOf(path).find((prefix) => !paths.has(prefix)),
  };
}

const BREAK = "Undo that, or add { paths, reason, changelog } to the reviews";
const ADVICE: Readonly<Record<Incompatibility["is"], string>> = {
  removed: `is gone. ${BREAK}`,
  changed: `has changed. ${BREAK}`,
  required: `is newly required, and the previous release does not write it. Make it optional, or add { paths, reason, changelog } to the reviews`,
  added: `is new, and the previous release rejects it. Keep it from that release, and say how with { paths, olderPeer } in the reviews`,
};

/** Returns one sentence for each thing to do. `changelog` is the text about the coming release. */
export function findUnreviewed(
  records: { readonly previous: readonly string[]; readonly current: readonly string[] },
  reviews: readonly Review[],
  changelog: string,
): string[] {
  const problems: string[] = [];
  let previous = factsOf(records.previous);
  for (const { renamed, to } of reviews.filter((review) => "renamed" in review)) {
    const isRenamed = ([path]: Fact): boolean => prefixesOf(path).includes(renamed);
    if (!previous.some(isRenamed))
      problems.push(`${renamed} was never recorded. Delete its review`);
    previous = previous.map((fact) =>
      isRenamed(fact) ? [to + fact[0].slice(renamed.length), fact[1]] : fact,
    );
  }
  const found = findIncompatibilities(previous, factsOf(records.current));
  const listed = reviews.filter((review) => "paths" in review);
  for (const { path, is } of found) {
    const own = listed.filter(({ paths }) => paths.includes(path));
    if (!own.some((review) => is === "added" || "changelog" in review))
      problems.push(`${path} ${ADVICE[is]}`);
  }
  for (const review of listed) {
    const stale = review.paths.filter((path) => !found.some((one) => one.path === path));
    problems.push(...stale.map((path) => `${path} needs no review. Delete it from the reviews`));
    if ("changelog" in review && (review.changelog === "" || !changelog.includes(review.changelog)))
      problems.push(`CHANGELOG.md lacks "${review.changelog}". Describe the break there`);
  }
  return problems;
}
