// Reads the server's logs from a cursor on, for sinks and for `meshctl auth audit export`. A cursor has
// each log's size and root, so the reader notices dropped records and a restored store.
import {
  AUDIT_LOGS,
  type AuditLogName,
  type AuditPage,
  type AuditRecord,
  auditJson,
  lossRecord,
  type TreeState,
} from "#agent/api/operator/audit.ts";
import { openCheckpoint } from "./checkpoint.ts";
import { rootHash, withLines } from "./tree.ts";

/** The server's logs, in the server itself or through its API. */
export interface AuditSource {
  /** One checkpoint record for each log. */
  auditCheckpoints(): Promise<readonly AuditRecord[]>;
  auditPage(log: AuditLogName, from: number): Promise<AuditPage>;
}

export interface AuditBatch {
  /** Records as JSON, without line feeds. */
  readonly lines: readonly string[];
  /** The cursor after these lines. */
  readonly cursor: string;
  /** Describes records that are lost. `lines` has the record of that loss. */
  readonly loss: string | undefined;
}

export const AUDIT_CURSOR = new RegExp(
  `^(?:\\d{1,15}-[0-9a-f]{8}|new)(?:\\.(?:\\d{1,15}-[0-9a-f]{8}|new)){${AUDIT_LOGS.length - 1}}$`,
);

const positionOf = (tree: TreeState): string =>
  `${tree.size}-${Buffer.from(rootHash(tree), "base64").toString("hex", 0, 4)}`;

/**
 * Yields each changed log's new records, and then its checkpoint. Without a cursor, it starts at
 * the oldest retained records. Rejects if the source does, or if a checkpoint is invalid.
 */
export async function* batchesAfter(
  source: AuditSource,
  cursor: string | undefined,
  grow = async (...args: Parameters<typeof withLines>) => withLines(...args),
): AsyncGenerator<AuditBatch> {
  const positions = cursor?.split(".") ?? AUDIT_LOGS.map(() => "new");
  for (const record of await source.auditCheckpoints()) {
    const checkpoint = openCheckpoint(record);
    if (checkpoint === undefined) throw new Error("a checkpoint of the audit log is invalid");
    const { log, tree: end } = checkpoint;
    const at = AUDIT_LOGS.indexOf(log);
    let isLast = positions[at] === positionOf(end);
    while (!isLast) {
      const { page, loss, count } = await pageAt(source, log, positions[at] as string);
      const lines = page.lines.slice(0, Math.max(0, end.size - page.before.size));
      const tree = await grow(page.before, lines);
      isLast = tree.size >= end.size || lines.length === 0;
      positions[at] = positionOf(tree);
      if (isLast) lines.push(auditJson(record));
      if (loss !== undefined) {
        const id = `loss/${log}/${positionOf(page.before)}/${record.time}`;
        lines.unshift(auditJson(lossRecord({ ...record, id }, loss, { log, count })));
      }
      yield { lines, cursor: positions.join("."), loss };
    }
  }
}

async function pageAt(
  source: AuditSource,
  log: AuditLogName,
  position: string,
): Promise<{ page: AuditPage; loss?: string; count?: number }> {
  const from = position === "new" ? 0 : Number.parseInt(position, 10);
  const page = await source.auditPage(log, from);
  if (position === "new" || positionOf(page.before) === position) return { page };
  const count = page.before.size - from;
  if (count > 0) {
    const loss = `the server no longer has records ${from} to ${from + count - 1} of the log ${log}`;
    return { page, loss, count };
  }
  const loss = `the log ${log} differs from its ${from} exported records, as after a restore; its export starts again`;
  return { page: await source.auditPage(log, 0), loss };
}
