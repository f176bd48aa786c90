// Turns an export request that we encoded as protocol buffers into OTLP/JSON, so that each signal has only one encoder.
// Ids are hexadecimal, enums are numbers, and 64-bit integers are text. https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding
import { assert } from "#agent/base/assert.ts";
import { ProtobufReader } from "#agent/protocol/protobuf/reader.ts";

export type Signal = "traces" | "metrics" | "logs";

type Scalar = "text" | "id" | "enum" | "boolean" | "int64" | "fixed64" | "double";
/**
 * A message's fields by number. It lists only the fields that agents write. Repeated scalars are
 * packed.
 */
interface Message {
  readonly [field: number]: readonly [name: string, type: Scalar | Message, repeated?: "repeated"];
}

const ANY_VALUE: Message = {
  1: ["stringValue", "text"],
  2: ["boolValue", "boolean"],
  3: ["intValue", "int64"],
  4: ["doubleValue", "double"],
};
const KEY_VALUE: Message = { 1: ["key", "text"], 2: ["value", ANY_VALUE] };
const ATTRIBUTES = ["attributes", KEY_VALUE, "repeated"] as const;

const SPAN: Message = {
  1: ["traceId", "id"],
  2: ["spanId", "id"],
  3: ["traceState", "text"],
  4: ["parentSpanId", "id"],
  5: ["name", "text"],
  6: ["kind", "enum"],
  7: ["startTimeUnixNano", "fixed64"],
  8: ["endTimeUnixNano", "fixed64"],
  9: ATTRIBUTES,
  15: ["status", { 2: ["message", "text"], 3: ["code", "enum"] }],
};

const LOG_RECORD: Message = {
  1: ["timeUnixNano", "fixed64"],
  2: ["severityNumber", "enum"],
  3: ["severityText", "text"],
  5: ["body", ANY_VALUE],
  6: ATTRIBUTES,
  9: ["traceId", "id"],
  10: ["spanId", "id"],
  11: ["observedTimeUnixNano", "fixed64"],
};

const TIMES: Message = { 2: ["startTimeUnixNano", "fixed64"], 3: ["timeUnixNano", "fixed64"] };
const NUMBER_POINT: Message = { ...TIMES, 4: ["asDouble", "double"], 7: ATTRIBUTES };
const HISTOGRAM_POINT: Message = {
  ...TIMES,
  4: ["count", "fixed64"],
  5: ["sum", "double"],
  6: ["bucketCounts", "fixed64", "repeated"],
  7: ["explicitBounds", "double", "repeated"],
  9: ATTRIBUTES,
};
const pointsOf = (point: Message): Message => ({
  1: ["dataPoints", point, "repeated"],
  2: ["aggregationTemporality", "enum"],
  3: ["isMonotonic", "boolean"],
});
const METRIC: Message = {
  1: ["name", "text"],
  2: ["description", "text"],
  3: ["unit", "text"],
  5: ["gauge", pointsOf(NUMBER_POINT)],
  7: ["sum", pointsOf(NUMBER_POINT)],
  9: ["histogram", pointsOf(HISTOGRAM_POINT)],
};

function requestOf(plural: string, items: string, item: Message): Message {
  const scope: Message = { 1: ["scope", { 1: ["name", "text"] }], 2: [items, item, "repeated"] };
  const resource: Message = {
    1: ["resource", { 1: ATTRIBUTES }],
    2: [`scope${plural}`, scope, "repeated"],
  };
  return { 1: [`resource${plural}`, resource, "repeated"] };
}

const REQUESTS: Readonly<Record<Signal, Message>> = {
  traces: requestOf("Spans", "spans", SPAN),
  metrics: requestOf("Metrics", "metrics", METRIC),
  logs: requestOf("Logs", "logRecords", LOG_RECORD),
};

/** `request` is an Export*ServiceRequest. Throws for a field that the tables above lack. */
export const otlpJson = (signal: Signal, request: Uint8Array): string =>
  JSON.stringify(readMessage(new ProtobufReader(request), REQUESTS[signal]));

function readMessage(reader: ProtobufReader, message: Message): object {
  const read: Record<string, unknown> = {};
  while (reader.next()) {
    const field = message[reader.field];
    assert(field !== undefined, "otlp-json.ts lists every field that agents write");
    const [name, type, repeated] = field;
    if (typeof type === "string") read[name] = readScalar(reader, type, repeated !== undefined);
    else if (repeated === undefined) read[name] = readMessage(reader.message(), type);
    else {
      read[name] ??= [];
      (read[name] as object[]).push(readMessage(reader.message(), type));
    }
  }
  assert(!reader.isBroken, "an export request is a valid message");
  return read;
}

function readScalar(reader: ProtobufReader, type: Scalar, isPacked: boolean): unknown {
  if (type === "text") return reader.text();
  if (type === "enum") return reader.number;
  if (type === "boolean") return reader.number !== 0;
  if (type === "int64") return `${reader.number}`;
  if (type === "id")
    return Array.from(reader.content(), (byte) => byte.toString(16).padStart(2, "0")).join("");
  const { buffer, byteOffset, length } = isPacked ? reader.content() : reader.fixed64();
  const view = new DataView(buffer, byteOffset, length);
  const values = Array.from({ length: length / 8 }, (_, i) => {
    if (type === "fixed64") return `${view.getBigUint64(8 * i, true)}`;
    const value = view.getFloat64(8 * i, true);
    return Number.isFinite(value) ? value : `${value}`;
  });
  return isPacked ? values : values[0];
}
