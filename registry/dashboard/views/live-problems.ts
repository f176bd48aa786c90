// Adds what the dashboard needs to link the names in a problem to their pages. Pure.
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { LiveProblem } from "#agent/api/session/edges.ts";
import { changedResourceOf } from "#registry/traffic/outages/recent-changes.ts";
import type { IndexedChange } from "./change-index.ts";

/** A problem's start is rounded down to a slot, so it can precede the change that caused it. */
const CHANGE_LATER_MS_MAX = 15_000;
/** Bounds the search for each problem. */
const SEARCHED_CHANGES_MAX = 1_000;

/** `changes`: newest first. */
export function liveProblems(
  problems: readonly MeshProblem[],
  changes: readonly IndexedChange[],
  isHost: (name: string) => boolean,
): LiveProblem[] {
  const versions = new Map<string, number | undefined>();
  return problems.map((problem) => {
    const { place, message, hint, affected = [], change, sinceMs = Infinity } = problem;
    const texts = [place, message, hint, ...affected.flatMap((one) => [one.place, one.message])];
    const hosts = [...new Set(texts.join(" ").match(/[\w.-]*\w/g))].filter(isHost);
    if (change === undefined) return { ...problem, hosts };
    const changeVersion = versions.getOrInsertComputed(`${sinceMs} ${change}`, () =>
      findVersion(changedResourceOf(change), sinceMs + CHANGE_LATER_MS_MAX, changes),
    );
    return { ...problem, hosts, changeVersion };
  });
}

/** The last change of a resource or secret that began by `untilMs`. */
function findVersion(title: string, untilMs: number, changes: readonly IndexedChange[]) {
  const isAbout = (line: string): boolean =>
    line.endsWith(title) || line.includes(`${title} `) || line.includes(`${title}:`);
  return changes
    .values()
    .filter(({ startedAtMs }) => startedAtMs <= untilMs)
    .take(SEARCHED_CHANGES_MAX)
    .find(({ lines }) => lines.some(isAbout))?.version;
}
