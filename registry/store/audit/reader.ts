// Queries on the audit logs, for both stores. Memory holds only a few segments and the result.

import {
  AUDIT_LOGS,
  type AuditFilter,
  type AuditLogName,
  type AuditPage,
  asciiJson,
  type LoggedRecord,
  parseAuditJson,
} from "#agent/api/operator/audit.ts";
import { runInSlices } from "#agent/io/slices.ts";
import { type AuditSegments, charsOf, EMPTY_HEAD, type Segment, treeWith } from "./segments.ts";

const SEGMENTS_PER_READ = 32;
/** A page ends with the segment that passes this size. */
const PAGE_CHARS = 1_048_576;
const VERSION_LOGS = AUDIT_LOGS.filter((log) => log !== "certificates");

export interface AuditDetail {
  /** Also return the changed fields, which take tens of KB per version at worst. */
  readonly hasChanges?: boolean;
}
export type AuditSearch = AuditDetail & AuditFilter;

/** The newest records that match, newest first. */
export async function searchAudit(
  segments: AuditSegments,
  countMax: number,
  search: AuditSearch,
): Promise<LoggedRecord[]> {
  const { user, text = "", sinceMs = 0 } = search;
  const escaped = [text, user ?? ""].map((one) => asciiJson(JSON.stringify(one)).slice(1, -1));
  const logs = search.log === undefined ? VERSION_LOGS : [search.log];
  const found = await scan(segments, logs, (line, matches) => {
    // Parsing costs far more than this test.
    const record = escaped.every((one) => line.includes(one)) ? recordOf(line, search) : undefined;
    const isMatch = record?.action.includes(text) && record.user === (user ?? record.user);
    if (record && isMatch && Date.parse(record.time) >= sinceMs) matches.push(record);
    return matches.length < countMax;
  });
  return found.reverse().slice(0, countMax);
}

/** The retained records of the `versionsMax` versions after `version`, oldest first. */
export function auditAfter(
  segments: AuditSegments,
  version: number,
  versionsMax: number,
  detail: AuditDetail,
): Promise<LoggedRecord[]> {
  return scan(segments, VERSION_LOGS, (line, matches) => {
    const record = recordOf(line, detail);
    if (record === undefined) return true;
    if (record.version <= version) return false;
    if (record.version <= version + versionsMax && record.event !== "epoch") matches.push(record);
    return true;
  });
}

/** Visits each log from its newest line until `visit` returns false. Returns the matches, oldest first. */
async function scan(
  segments: AuditSegments,
  logs: readonly AuditLogName[],
  visit: (line: string, matches: LoggedRecord[]) => boolean,
): Promise<LoggedRecord[]> {
  const heads = await segments.heads(logs);
  const lists = logs.map(async (log, i) => {
    const [head, matches]: [Segment, LoggedRecord[]] = [heads[i] ?? EMPTY_HEAD, []];
    const continues = ({ lines }: Segment) =>
      lines.toReversed().every((one) => visit(one, matches));
    if (!continues(head)) return matches;
    const starts = (await startsBefore(segments, log, head)).reverse();
    for await (const segment of segmentsAt(segments, log, starts)) if (!continues(segment)) break;
    return matches;
  });
  return (await Promise.all(lists))
    .flat()
    .sort((a, b) => a.epoch - b.epoch || a.version - b.version || a.index - b.index);
}

/** See AuditPage. A page ends before a missing segment, so the next one shows the gap. */
export async function readAuditPage(
  segments: AuditSegments,
  log: AuditLogName,
  from: number,
): Promise<AuditPage> {
  const [head = EMPTY_HEAD] = await segments.heads([log]);
  const starts = from < head.before.size ? await startsBefore(segments, log, head) : [];
  const wanted = starts.filter((_, i) => (starts[i + 1] ?? Infinity) > from);
  const found: Segment[] = [];
  const follows = ({ before }: Segment) => before.size === (found.at(-1)?.after ?? before).size;
  let chars = 0;
  for await (const segment of segmentsAt(segments, log, wanted)) {
    if (segment.before.size + segment.lines.length <= from) continue;
    if (chars >= PAGE_CHARS || !follows(segment)) break;
    found.push(segment);
    chars += charsOf(segment.lines);
  }
  if (follows(head)) found.push(head);
  const { before } = found[0] ?? head;
  const lines = found.flatMap((one) => one.lines);
  const skipped = lines.splice(0, Math.max(0, from - before.size));
  return { before: await withLinesInSlices(before, skipped), lines, size: head.after.size };
}

/** Leaves out the segments that were closed after `head` was read. */
const startsBefore = async (segments: AuditSegments, log: AuditLogName, { before }: Segment) =>
  before.size === 0 ? [] : (await segments.starts(log)).filter((start) => start < before.size);

export async function* segmentsAt(
  segments: AuditSegments,
  log: AuditLogName,
  starts: readonly number[],
): AsyncGenerator<Segment> {
  // Most queries end in the first segment.
  for (let from = 0, count = 1; from < starts.length; from += count, count = SEGMENTS_PER_READ)
    yield* await segments.closed(log, starts.slice(from, from + count));
}

function recordOf(line: string, { hasChanges }: AuditDetail): LoggedRecord | undefined {
  const record = parseAuditJson(line) as LoggedRecord | undefined;
  if (hasChanges || record?.changes === undefined) return record;
  const { changes: _, ...summary } = record;
  return summary;
}

/** A large apply fills one segment, which takes seconds to hash. */
export const withLinesInSlices = (before: Segment["before"], lines: readonly string[]) =>
  runInSlices(treeWith(before, lines));
