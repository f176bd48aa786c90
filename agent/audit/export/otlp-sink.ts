// Sends audit records by OTLP/HTTP: https://opentelemetry.io/docs/specs/otlp/#otlphttp
//
// OTLP forbids a retry after most 4xx statuses, but audit records must outlast a wrong key or path.
// So only 400 and 413 count against the records. Loki responds with 400 if one record is too old or
// too long, so a refused request is split until the refused records are isolated.
import { parseAuditJson } from "#agent/api/operator/audit.ts";
import type { HttpResponse } from "#agent/io/http-client.ts";
import { rejectedIn } from "#agent/protocol/otlp/export-call.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";

/** Below 1 MiB, a common limit of reverse proxies. */
const REQUEST_CHARS = 524_288;
const [BAD_REQUEST, TOO_LARGE] = [400, 413];
/** A longer refused run is lost as a whole if its oldest and its newest record are both refused. */
const ISOLATED_RUN_MAX = 32;

interface LogRecord {
  readonly line: string;
  readonly id: string;
  readonly event: string;
  readonly timeMs: number;
}

/** Resolves with the number of records that the collector has refused. Rejects if it may accept them later. */
export async function sendOtlp(
  lines: readonly string[],
  source: string,
  post: (body: Uint8Array) => Promise<HttpResponse>,
): Promise<number> {
  let probed: Promise<void> | undefined;
  /** A collector that refuses even an empty, current record is misconfigured, so nothing is dropped. */
  const probe = async (): Promise<void> => {
    const record = { line: "", id: "", event: "probe", timeMs: Date.now() };
    // In the source's own stream, a current record would make Loki refuse the backlog.
    const { status } = await post(writeLogsRequest([record], `${source}/probe`));
    if (status >= 300) throw new Error(`HTTP status ${status}`);
  };
  const send = async (records: readonly LogRecord[]): Promise<number> => {
    if (records.length === 0) return 0;
    const { status, body } = await post(writeLogsRequest(records, source));
    if (status < 300) return Math.min(records.length, rejectedIn(body));
    if (status !== BAD_REQUEST && status !== TOO_LARGE) throw new Error(`HTTP status ${status}`);
    probed ??= probe();
    await probed;
    if (records.length === 1) return 1;
    const sorted = records.toSorted((a, b) => a.timeMs - b.timeMs);
    const refusedEnds = (await send(sorted.splice(0, 1))) + (await send(sorted.splice(-1)));
    if (refusedEnds === 2 && status === BAD_REQUEST && records.length > ISOLATED_RUN_MAX)
      return records.length;
    return refusedEnds + (await send(sorted.splice(0, sorted.length >> 1))) + (await send(sorted));
  };
  let refused = 0;
  for (let from = 0, to = 0; from < lines.length; from = to) {
    for (let chars = 0; to < lines.length && chars < REQUEST_CHARS; )
      chars += lines[to++]?.length ?? 0;
    refused += await send(lines.slice(from, to).map(recordOf));
  }
  return refused;
}

function recordOf(line: string): LogRecord {
  const { id = "", time = "", event = "" } = parseAuditJson(line) ?? {};
  return { line, id, event, timeMs: Date.parse(time) || 0 };
}

/** Field numbers of a LogRecord. */
const [TIME, SEVERITY, BODY, ATTRIBUTES] = [1, 2, 5, 6];
const [INFO, ERROR] = [9, 17];

/** An ExportLogsServiceRequest. Each body is the unchanged line, so that it can be verified. */
function writeLogsRequest(records: readonly LogRecord[], source: string): Uint8Array {
  const writer = new OtlpWriter();
  const resourceLogs = writer.open(1);
  const resource = writer.open(1);
  writer.attribute(1, "service.name", "ironmesh");
  writer.attribute(1, "service.instance.id", source);
  writer.attribute(1, "log_name", "ironmesh_audit");
  writer.close(resource);
  const scopeLogs = writer.open(2);
  for (const { line, id, event, timeMs } of records) {
    const record = writer.open(2);
    writer.time(TIME, timeMs);
    writer.number(SEVERITY, event === "loss" ? ERROR : INFO);
    const body = writer.open(BODY);
    writer.text(1, line);
    writer.close(body);
    writer.attribute(ATTRIBUTES, "log.record.uid", id);
    writer.attribute(ATTRIBUTES, "ironmesh.audit.event", event);
    writer.close(record);
  }
  writer.close(scopeLogs);
  writer.close(resourceLogs);
  return writer.written;
}
