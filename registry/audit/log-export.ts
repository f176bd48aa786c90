// Sends the server's audit logs and their checkpoints to the sinks of the MeshConfig. The logs are
// the buffer, and each sink has a cursor in the state directory. Every server sends every record,
// so that one stopped or hostile server withholds nothing.

import { auditJson, lossRecord } from "#agent/api/operator/audit.ts";
import type { AuditSinkSpec } from "#agent/api/telemetry/audit-sinks.ts";
import { AUDIT_CURSOR, type AuditSource, batchesAfter } from "#agent/audit/cursor.ts";
import { BATCH_CHARS, Deliveries, type DeliveriesDeps } from "#agent/audit/export/deliveries.ts";
import type { Send } from "#agent/audit/export/sinks.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { withLinesInSlices } from "#registry/store/audit/reader.ts";
import { charsOf } from "#registry/store/audit/segments.ts";

const CURSOR_BYTES_MAX = 1_024;

export interface LogExportDeps extends Omit<DeliveriesDeps, "deliver"> {
  readonly logs: AuditSource;
  readonly files: Pick<StateFiles, "store" | "read">;
}

export function logExport(logDir: string, deps: LogExportDeps): Deliveries {
  return new Deliveries(
    { logDir, source: "server" },
    { ...deps, deliver: (sink, send) => deliver(sink, send, deps) },
  );
}

/** The cursor moves after the sink has the records, so a crash repeats records and loses none. */
async function deliver(
  { name }: AuditSinkSpec,
  send: Send,
  { logs, files, log, clock }: LogExportDeps,
): Promise<boolean> {
  const file = `audit-${name}.cursor`;
  const saved = (await files.read(file, CURSOR_BYTES_MAX))?.trim() ?? "";
  let cursor = AUDIT_CURSOR.test(saved) ? saved : undefined;
  let lines: string[] = [];
  const losses: string[] = [];
  for await (const batch of batchesAfter(logs, cursor, withLinesInSlices)) {
    lines = lines.concat(batch.lines);
    cursor = batch.cursor;
    if (batch.loss !== undefined) losses.push(batch.loss);
    if (charsOf(lines) >= BATCH_CHARS) break;
  }
  if (lines.length === 0) return false;
  const count = await send(lines);
  if (count > 0) {
    const [time, reason] = [
      new Date(clock.wallMs()).toISOString(),
      "the sink rejected or deleted records",
    ];
    const origin = { id: `loss/${name}/${time}`, source: "server", time };
    await send([auditJson(lossRecord(origin, reason, { count }))]);
    losses.push(reason);
  }
  for (const reason of losses) log.error("audit records are lost", { sink: name, reason });
  await files.store(file, `${cursor}\n`);
  return charsOf(lines) >= BATCH_CHARS;
}
