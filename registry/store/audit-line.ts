// The stored text of an audit record: its sentence, and on a second line its changed fields as JSON. One text keeps both stores' formats
// as they were, so an older server still reads and shows the record.
import * as z from "zod";
import type { AuditRecord, FieldChange } from "../../agent/api/audit.ts";

export interface StoredRecord extends AuditRecord {
  /** On the first record of a version; see registry/push/kept-edits.ts. It never leaves the server. */
  readonly sealedEdits?: string;
}

const changesShape = z.array(
  z.object({
    path: z.string(),
    before: z.string().exactOptional(),
    after: z.string().exactOptional(),
    sealed: z.string().exactOptional(),
  }),
);

/** `sealed` is stored as one more changed field, of which an older server shows only the path. */
export function auditLine(
  what: string,
  changes: readonly FieldChange[] = [],
  sealed?: string,
): string {
  const all = sealed === undefined ? changes : [...changes, { path: "(kept for undo)", sealed }];
  return all.length === 0 ? what : `${what}\n${JSON.stringify(all)}`;
}

export function readAuditLine(
  line: string,
): Pick<StoredRecord, "what" | "changes" | "sealedEdits"> {
  const end = line.indexOf("\n");
  if (end < 0) return { what: line };
  try {
    const all = changesShape.parse(JSON.parse(line.slice(end)));
    const sealedEdits = all.at(-1)?.sealed;
    const changes = sealedEdits === undefined ? all : all.slice(0, -1);
    return {
      what: line.slice(0, end),
      ...(changes.length === 0 ? {} : { changes }),
      ...(sealedEdits === undefined ? {} : { sealedEdits }),
    };
  } catch {
    return { what: line }; // a sentence of several lines
  }
}

/** The record as operators get it. */
export const publicRecord = ({ sealedEdits: _, ...record }: StoredRecord): AuditRecord => record;
