// Builds the dashboard's data on recent changes: the audit log by version, and one version with its
// diffs and undo command.

import type { LoggedRecord } from "#agent/api/operator/audit.ts";
import type { ChangePage, ChangesPage, ResourceDiff } from "#agent/api/operator/page-views.ts";
import type { ChartChange } from "#agent/api/operator/series.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { Clock } from "#agent/base/clock.ts";
import { lineDiff } from "#agent/base/format/line-diff.ts";
import {
  type RecordedChange,
  readChange,
  revealsSecrets,
  type Sealing,
  undoStatus,
} from "#registry/changes/undo-log.ts";
import type { Edit } from "#registry/model/edits.ts";
import { resourceNameOf } from "#registry/model/resource-reach.ts";
import { isRoutine } from "#registry/store/audit-classes.ts";
import type { MeshState, Store } from "#registry/store/store.ts";
import { type ChangeIndex, changeRow, RESOURCE_LINE } from "./change-index.ts";
import { comparableText } from "./resource-text.ts";

const PAGE_CHANGES = 50;
const CHART_CHANGES_MAX = 200;
/** Limit on the diffs, and on the other audit lines, listed for one change. */
const LISTED_MAX = 50;
/**
 * Bounds the time spent diffing one change. Further resources show the audit's field changes
 * instead.
 */
const DIFFED_CHARS_MAX = 200_000;
const DIFF_LINES_MAX = 500;
const DIFF_LINE_CHARS_MAX = 1_000;

export interface ChangesDeps {
  readonly store: Store;
  readonly cipher: Sealing;
  readonly changes: ChangeIndex;
  readonly clock: Clock;
}

export interface ChangesQuery {
  /** Case-insensitive substring of a line or of the author's name. */
  readonly text: string;
  /** List only older versions. Paging by version stays stable when new changes arrive. */
  readonly before: number;
  /** Include the changes made by hosts, sources and the server, and each phase of a staged change. */
  readonly isAll: boolean;
}

export async function changesPage(
  { text, before, isAll }: ChangesQuery,
  deps: ChangesDeps,
): Promise<ChangesPage> {
  const { changes, versions, problem } = await deps.changes.read();
  const all = isAll ? versions : changes;
  const wanted = text.toLowerCase();
  const has = (line: string): boolean => line.toLowerCase().includes(wanted);
  const found = all
    .values()
    .filter((one) => one.version < before && (isAll || !isRoutine(one.auditClass)))
    .filter(({ user, lines }) => has(user) || lines.some(has))
    .take(PAGE_CHANGES + 1)
    .toArray();
  return {
    nowMs: deps.clock.wallMs(),
    problem,
    oldestVersion: all.at(-1)?.version,
    changes: found
      .slice(0, PAGE_CHANGES)
      .map((one) => changeRow(one, has(one.user) ? one.lines : one.lines.filter(has))),
    hasOlder: found.length > PAGE_CHANGES,
  };
}

/**
 * The changes that the charts mark, newest first: written resources and the steps of Rollouts since
 * `fromMs`. Workloads that change without an operator are left out, because autoscaling is frequent.
 * `isRelated` selects the audit lines about the charts' service, which then come first.
 */
export async function chartChanges(
  index: ChangeIndex,
  fromMs: number,
  isRelated: (line: string) => boolean = () => true,
): Promise<ChartChange[]> {
  return (await index.read()).changes
    .values()
    .filter(({ atMs }) => atMs >= fromMs)
    .map((one) => {
      const isMarked = (line: string): boolean =>
        line.startsWith("Rollout ") ||
        (RESOURCE_LINE.test(line) && !(isRoutine(one.auditClass) && line.includes(" Workload")));
      const marked = one.lines.filter(isMarked);
      const related = marked.filter(isRelated);
      return {
        ...changeRow(one, related.length > 0 ? related : marked),
        atMs: one.startedAtMs,
        isRelated: related.length > 0,
      };
    })
    .filter(({ lines }) => lines.length > 0)
    .take(CHART_CHANGES_MAX)
    .toArray();
}

/** Undefined: the audit log has no such version. Rejects if the store is unavailable. */
export async function changePage(
  version: number,
  deps: ChangesDeps,
): Promise<ChangePage | undefined> {
  const change = await readChange(version, deps);
  if (change === undefined) return undefined;
  const { user, time } = change.records[0] as LoggedRecord;
  let chars = 0;
  const edits = change.edits.slice(0, LISTED_MAX).filter(({ before, after }, i) => {
    chars += JSON.stringify([before, after]).length;
    return i === 0 || chars <= DIFFED_CHARS_MAX;
  });
  const diffed = new Set(edits.map(({ subject }) => titleOf(subject)));
  const { phases = [] } =
    (await deps.changes.read()).changes.find((one) => one.version === version) ?? {};
  const earlier = await Promise.all(
    phases.slice(0, LISTED_MAX).map((at) => deps.store.auditAfter(at - 1, 1, { hasChanges: true })),
  );
  const others = [...earlier.flat(), ...change.records].filter(
    ({ action }) => !diffed.has(action.replace(RESOURCE_LINE, "")),
  );
  return {
    nowMs: deps.clock.wallMs(),
    version,
    user,
    atMs: Date.parse(time),
    diffs: edits.map(diffOf),
    records: others.slice(0, LISTED_MAX).map(({ action, changes = [] }) => ({ action, changes })),
    omitted: Math.max(0, others.length - LISTED_MAX),
    ...undoOf(change, await deps.store.state()),
  };
}

function diffOf({ before, after, subject }: Edit): ResourceDiff {
  const lines = lineDiff(comparableText(before), comparableText(after, before));
  return {
    ...resourceNameOf(subject),
    action: before === undefined ? "created" : after === undefined ? "deleted" : "changed",
    lines: lines
      .slice(0, DIFF_LINES_MAX)
      .map((line) =>
        line.length > DIFF_LINE_CHARS_MAX ? `${line.slice(0, DIFF_LINE_CHARS_MAX)} (cut)` : line,
      ),
    omittedLines: Math.max(0, lines.length - DIFF_LINES_MAX),
  };
}

const NEEDS_ADMIN =
  "It restores hidden values, so it needs the role `admin`. The author of the change may also run it within an hour.";

function undoOf(change: RecordedChange, state: MeshState): Pick<ChangePage, "undo" | "notes"> {
  const { id, edits, records } = change;
  if (edits.length === 0) {
    const reason = records.some(({ action }) => RESOURCE_LINE.test(action))
      ? "The server has not kept the resources of this change: it is too large or too old. Apply your earlier files."
      : "`meshctl resource undo` restores resources, and this change wrote none.";
    return { notes: [reason] };
  }
  const { pending, conflicts } = undoStatus(edits, state);
  if (conflicts.length > 0) {
    const later = conflicts
      .slice(0, LISTED_MAX)
      .map(({ document, reason }) => `${document} ${reason}.`);
    return { notes: [...later, "Undo the later changes first, the newest first."] };
  }
  if (pending.length === 0)
    return { notes: ["The resources are as they were before this change."] };
  const created = pending.filter(({ before }) => before === undefined).length;
  const effects = Object.entries({ deletes: created, restores: pending.length - created })
    .filter(([, count]) => count > 0)
    .map(([verb, count]) => `${verb} ${count} ${count === 1 ? "resource" : "resources"}`);
  const notes = [
    `It ${effects.join(" and ")}, and changes nothing else. Add \`--dry-run\` to check it first.`,
    // Evaluated for no particular operator, because the note is the same for every reader.
    ...(revealsSecrets(change, "", Number.POSITIVE_INFINITY) ? [NEEDS_ADMIN] : []),
    ...(pending.some(({ before }) => before?.kind === "Rollout")
      ? ["A restored Rollout starts again at its first step."]
      : []),
  ];
  return { undo: `meshctl resource undo ${id}`, notes };
}
