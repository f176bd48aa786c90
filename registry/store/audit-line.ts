// Encodes an audit record as one string: its summary, and on a second line its changed fields as
// JSON. Both stores save that string.
import * as z from "zod";
import type { AuditRecord, FieldChange } from "../../agent/api/operator/audit.ts";

/** The changed fields begin with this text. */
export const CHANGES_START = '\n[{"path":';

const changesShape = z.array(
  z.object({
    path: z.string(),
    before: z.string().exactOptional(),
    after: z.string().exactOptional(),
  }),
);

export const auditLine = (action: string, changes: readonly FieldChange[] = []): string =>
  changes.length === 0 ? action : `${action}\n${JSON.stringify(changes)}`;

export function readAuditLine(
  line: string,
  hasChanges: boolean,
): Pick<AuditRecord, "action" | "changes"> {
  const end = line.indexOf(CHANGES_START);
  if (end < 0) return { action: line };
  // A copy, because a substring would keep the whole line in memory.
  const action = Buffer.from(line.slice(0, end)).toString();
  if (!hasChanges) return { action };
  try {
    return { action, changes: changesShape.parse(JSON.parse(line.slice(end))) };
  } catch {
    return { action: line }; // a summary of several lines
  }
}
