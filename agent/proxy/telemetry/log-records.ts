// Exports access log entries as OTLP log records, for the provider `envoyOtelAls`.
// https://opentelemetry.io/docs/specs/otel/logs/data-model/

import { LogLine } from "#agent/contracts/logs/log-line.ts";
import type { LoggedCall } from "#agent/contracts/logs/logged-call.ts";
import type { OpenLogExport } from "#agent/observe/logs/access-outputs.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { type OtlpExporter, resourceOf } from "./otlp-exporter.ts";
import type { OtlpQueue } from "./otlp-queue.ts";

/** Field numbers of a LogRecord. */
const [TIME, SEVERITY, BODY, ATTRIBUTES, TRACE_ID, OBSERVED_TIME] = [1, 2, 5, 6, 9, 11];
const [INFO, WARN] = [9, 13];

export function logExports(proxy: ProxyContext, exporter: OtlpExporter): OpenLogExport {
  const writer = new OtlpWriter();
  const line = new LogLine();
  return ({ collector, logName }, render, owner) => {
    let queue: OtlpQueue | undefined;
    return (call) => {
      const client = queue === undefined ? proxy.view?.clientOf(owner) : undefined;
      if (client !== undefined) {
        const resource = { ...resourceOf(client), log_name: logName };
        queue = exporter.queue({ collector, signal: "logs", client, resource });
      }
      const labels = render.attributes && line.render(render.attributes, call).toString();
      line.render(render.body, call);
      writeRecord(writer, call, line, labels, proxy.deps.clock.wallMs());
      queue?.add(writer.bytes, 1, writer.length);
    };
  };
}

/** `labels` is a JSON object. */
function writeRecord(
  writer: OtlpWriter,
  call: LoggedCall,
  body: LogLine,
  labels: string | undefined,
  wallMs: number,
): void {
  const traceId = call.record["trace_id"];
  writer.length = 0;
  writer.time(TIME, wallMs - call.durationMs);
  writer.time(OBSERVED_TIME, wallMs);
  writer.number(SEVERITY, call.isFailed ? WARN : INFO);
  const start = writer.open(BODY);
  writer.message(1, body.bytes, body.length);
  writer.close(start);
  const values = labels && JSON.parse(labels);
  for (const key in values)
    if (values[key] !== null) writer.attribute(ATTRIBUTES, key, attributeOf(values[key]));
  if (typeof traceId === "object") writer.id(TRACE_ID, traceId.bytes); // see Span.traceId
}

/** Non-negative integers stay numbers. Other non-string values become their JSON. */
const attributeOf = (value: unknown): string | number =>
  typeof value === "string" || (Number.isSafeInteger(value) && Number(value) >= 0)
    ? (value as string | number)
    : JSON.stringify(value);
