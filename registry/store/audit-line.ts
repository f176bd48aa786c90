// Encodes an audit record as one string: its summary, and on a second line its changed fields as
// JSON. A change carries these strings to the store.
import * as z from "zod";
import type { AuditRecord, FieldChange } from "#agent/api/operator/audit.ts";
import { tryParseJson } from "#agent/base/format/json.ts";

/** The changed fields begin with this text. */
const CHANGES_START = '\n[{"path":';

const changesShape = z.array(
  z.object({
    path: z.string(),
    before: z.string().exactOptional(),
    after: z.string().exactOptional(),
  }),
);

export const auditLine = (action: string, changes: readonly FieldChange[] = []): string =>
  changes.length === 0 ? action : `${action}\n${JSON.stringify(changes)}`;

export function readAuditLine(line: string): Pick<AuditRecord, "action" | "changes"> {
  const end = line.indexOf(CHANGES_START);
  if (end < 0) return { action: line };
  const action = line.slice(0, end);
  const changes = changesShape.safeParse(tryParseJson(line.slice(end))).data;
  if (changes === undefined) return { action: line }; // a summary of several lines
  return { action, changes };
}
