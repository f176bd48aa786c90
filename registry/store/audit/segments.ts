// The layout of an audit log, for both stores. A log is a sequence of segments. An append rewrites
// the last one, the head, and closes it once it is full. Retention drops the oldest segments. Pure.
import {
  AUDIT_RECORDS_RETAINED,
  type AuditLogName,
  type AuditRecord,
  auditJson,
  type LoggedRecord,
  type TreeState,
} from "#agent/api/operator/audit.ts";
import { EMPTY_TREE, withLines } from "#agent/audit/tree.ts";
import { batchesOf, mapSteps, type Steps } from "#agent/io/slices.ts";
import { AUDIT_PREFIX, auditClassOf } from "#registry/store/audit-classes.ts";
import { readAuditLine } from "#registry/store/audit-line.ts";

/** A head must fit into one Consul transaction with the undo data and the mesh's head. */
const HEAD_CHARS_MAX = 12_288;

export interface Segment {
  /** The tree before the first line, and after the last one. */
  readonly before: TreeState;
  readonly after: TreeState;
  readonly lines: readonly string[];
}
export const EMPTY_HEAD: Segment = { before: EMPTY_TREE, after: EMPTY_TREE, lines: [] };

/** Reads reject with StoreUnavailable. */
export interface AuditSegments {
  /** In the order of `logs`. */
  heads(logs: readonly AuditLogName[]): Promise<readonly Segment[]>;
  /** The first index of each closed segment, ascending. */
  starts(log: AuditLogName): Promise<readonly number[]>;
  /** At most 64 closed segments, in the order of `starts`. Missing and forged ones are left out. */
  closed(log: AuditLogName, starts: readonly number[]): Promise<readonly Segment[]>;
}

/** A record that has no position yet. */
export type AuditDraft = Omit<AuditRecord, "id" | "source" | "log" | "index">;

export interface AuditAppend {
  readonly log: AuditLogName;
  readonly drafts: readonly AuditDraft[];
}

/** The author and the audit lines of one version. */
export interface AuditEntry {
  readonly user: string;
  readonly actions: readonly string[];
  readonly atMs: number;
  readonly isByWriter?: boolean | undefined;
}

/** All records of a version go to one log. */
export function* appendOfChange(entry: AuditEntry): Steps<AuditAppend> {
  const log = entry.isByWriter ? "writers" : (auditClassOf(entry) ?? "status");
  const [time, { user }] = [new Date(entry.atMs).toISOString(), entry];
  const usual = log === "access" ? "access" : "change";
  const drafts = yield* mapSteps(entry.actions, (line): AuditDraft => {
    const event = line.startsWith(AUDIT_PREFIX.joinHost) ? "join" : usual;
    return { time, event, user, ...readAuditLine(line) };
  });
  return { log, drafts };
}

type Position = Pick<LoggedRecord, "epoch" | "version">;

/** `restored` is the position that the store had at the start with `--new-epoch`. */
export function appendOfRestore(restored: Position, atMs: number): AuditAppend {
  const action = `start a new epoch from version ${restored.version} of epoch ${restored.epoch}`;
  const time = new Date(atMs).toISOString();
  return { log: "operators", drafts: [{ time, event: "epoch", user: "server/root", action }] };
}

/** Returns the new head, and the segment that this append closed. */
export function* appendTo(
  head: Segment,
  { log, drafts }: AuditAppend,
  { epoch, version }: Position,
): Steps<{ readonly head: Segment; readonly closed?: Segment }> {
  const added = yield* mapSteps(drafts.entries(), ([i, draft]) => {
    const index = head.after.size + i;
    // The time keeps the id unique when a restored store reuses an index.
    const id = `${log}/${index}/${Date.parse(draft.time)}`;
    const record: LoggedRecord = { id, source: "server", ...draft, log, index, epoch, version };
    return auditJson(record);
  });
  const after = yield* treeWith(head.after, added);
  const grown = { before: head.before, after, lines: [...head.lines, ...added] };
  if (charsOf(grown.lines) <= HEAD_CHARS_MAX) return { head: grown };
  return { head: { before: after, after, lines: [] }, closed: grown };
}

export function* treeWith(before: TreeState, lines: readonly string[]): Steps<TreeState> {
  let tree = before;
  for (const batch of batchesOf(lines)) {
    tree = withLines(tree, batch);
    yield batch.length;
  }
  return tree;
}

export const charsOf = (lines: readonly string[]): number =>
  lines.reduce((sum, line) => sum + line.length, 0);

/** The earlier segments that retention drops when `closed` is added. */
export const droppedBy = (closed: Segment, starts: readonly number[]): number[] =>
  starts.filter(
    (_, i) => (starts[i + 1] ?? closed.before.size) <= closed.after.size - AUDIT_RECORDS_RETAINED,
  );
