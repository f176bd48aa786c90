// Encodes Envoy's CheckRequest (envoy/service/auth/v3/attribute_context.proto) from a request head.

import type { Head } from "#agent/protocol/http1/head.ts";
import { ProtobufWriter } from "#agent/protocol/protobuf/writer.ts";
import {
  type Check,
  type CheckedBody,
  type CheckedField,
  type CheckedPeer,
  PARTIAL_BODY,
  valueIn,
} from "./check.ts";

const decoder = new TextDecoder();
/** For checks without a body. It grows only to the size of a head. */
const sharedWriter = new ProtobufWriter();

const METADATA_CONTEXT = 11;
const ROUTE_METADATA_CONTEXT = 13;

/**
 * Writes the message so that it ends at `end`. Returns its start, or a negative number if it does
 * not fit in bytes[start..end).
 */
export function writeCheckRequest(
  check: Check,
  bytes: Uint8Array,
  start: number,
  end: number,
): number {
  const to = check.body === undefined ? sharedWriter : new ProtobufWriter();
  to.length = 0;
  const attributes = to.open(1);
  writePeer(to, 1, check.source);
  writePeer(to, 2, check.destination);
  writeRequest(to, check);
  // Envoy always sends these, and rules that read them would fail if they were absent.
  to.close(to.open(METADATA_CONTEXT));
  to.close(to.open(ROUTE_METADATA_CONTEXT));
  to.close(attributes);
  const at = end - to.length;
  if (at < start) return -1;
  bytes.set(to.written, at);
  return at;
}

function writePeer(
  to: ProtobufWriter,
  field: number,
  { address, port, identity }: CheckedPeer,
): void {
  const peer = to.open(field);
  const peerAddress = to.open(1);
  const socketAddress = to.open(1);
  writeText(to, 2, address);
  writeNumber(to, 3, port);
  to.close(socketAddress);
  to.close(peerAddress);
  writeText(to, 4, identity ?? "");
  to.close(peer);
}

function writeRequest(to: ProtobufWriter, check: Check): void {
  const { wallMs } = check;
  const request = to.open(4);
  const time = to.open(1);
  writeNumber(to, 1, Math.floor(wallMs / 1_000));
  writeNumber(to, 2, Math.floor((wallMs % 1_000) * 1_000_000));
  to.close(time);
  const http = to.open(2);
  writeHttp(to, check);
  to.close(http);
  to.close(request);
}

function writeHttp(to: ProtobufWriter, { head, target, fields, body }: Check): void {
  const headers = joined(head, fields);
  writeText(to, 1, valueIn(head, headers.get("x-request-id") ?? ""));
  writeText(to, 2, head.method);
  headers.forEach((value, name) => {
    if (typeof value === "number") writeEntryFrom(to, name, head, value);
    else writeEntry(to, name, value);
  });
  if (body !== undefined) writeEntry(to, PARTIAL_BODY, String(body.isPartial));
  // Envoy lists HTTP/2 pseudo-headers among the other headers, and policies expect them there.
  writeEntry(to, ":method", head.method);
  writeEntry(to, ":path", target);
  writeEntry(to, ":authority", head.authority);
  writeEntry(to, ":scheme", "http");
  writeText(to, 4, target);
  writeText(to, 5, head.authority);
  writeText(to, 6, "http");
  if (head.contentLength >= 0) writeNumber(to, 9, head.contentLength);
  else if (head.bodyKind !== "none") to.minusOne(9);
  writeText(to, 10, head.minorVersion === 0 ? "HTTP/1.0" : "HTTP/1.1");
  if (body !== undefined) writeBody(to, body);
}

/** Joins repeated headers, because a map has one value per name. */
function joined(
  head: Head,
  fields: readonly CheckedField[],
): ReadonlyMap<string, CheckedField["value"]> {
  const headers = new Map<string, CheckedField["value"]>();
  for (const { name, value } of fields) {
    const before = headers.get(name);
    headers.set(
      name,
      before === undefined ? value : `${valueIn(head, before)},${valueIn(head, value)}`,
    );
  }
  return headers;
}

function writeBody(to: ProtobufWriter, { content, isRaw }: CheckedBody): void {
  if (content.length === 0) return;
  if (isRaw) to.message(12, content);
  else to.text(11, decoder.decode(content));
}

/** Writes one entry of the map HttpRequest.headers. */
function writeEntry(to: ProtobufWriter, name: string, value: string): void {
  const entry = to.open(3);
  writeText(to, 1, name);
  writeText(to, 2, value);
  to.close(entry);
}

/** Like writeEntry(), with the value of a field of `head`. */
function writeEntryFrom(to: ProtobufWriter, name: string, head: Head, index: number): void {
  const start = head.fields[4 * index + 2] as number;
  const end = head.fields[4 * index + 3] as number;
  const entry = to.open(3);
  writeText(to, 1, name);
  if (start < end) to.textFrom(2, head.bytes, start, end);
  to.close(entry);
}

/** Omits 0, which is the default in proto3. */
function writeNumber(to: ProtobufWriter, field: number, value: number): void {
  if (value !== 0) to.number(field, value);
}

/** Omits the empty string, which is the default in proto3. The writer replaces invalid UTF-8. */
function writeText(to: ProtobufWriter, field: number, text: string): void {
  if (text !== "") to.text(field, text);
}
