// Encodes Envoy's CheckRequest (envoy/service/auth/v3/attribute_context.proto) from a request head.
// Fields are written from last to first (agent/protocol/protobuf/writer.ts).

import { ProtobufWriter } from "../protobuf/writer.ts";
import {
  type Check,
  type CheckedBody,
  type CheckedPeer,
  type Field,
  PARTIAL_BODY,
} from "./check.ts";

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
  const to = new ProtobufWriter(bytes, start, end);
  // Envoy always sends these, and rules that read them would fail if they were absent.
  to.close(ROUTE_METADATA_CONTEXT, to.at);
  to.close(METADATA_CONTEXT, to.at);
  const request = to.at;
  writeRequest(to, check);
  to.close(4, request);
  writePeer(to, 2, check.destination);
  writePeer(to, 1, check.source);
  to.close(1, end); // CheckRequest.attributes
  return to.at;
}

function writePeer(to: ProtobufWriter, field: number, peer: CheckedPeer): void {
  const end = to.at;
  to.text(4, peer.identity ?? "");
  const address = to.at;
  to.number(3, peer.port);
  to.text(2, peer.address);
  to.close(1, address); // Address.socket_address
  to.close(1, address); // Peer.address
  to.close(field, end);
}

function writeRequest(to: ProtobufWriter, check: Check): void {
  const { wallMs } = check;
  const end = to.at;
  writeHttp(to, check);
  to.close(2, end);
  const time = to.at;
  to.number(2, (wallMs % 1_000) * 1_000_000);
  to.number(1, Math.floor(wallMs / 1_000));
  to.close(1, time);
}

function writeHttp(to: ProtobufWriter, { head, target, fields, body }: Check): void {
  if (body !== undefined) writeBody(to, body);
  to.text(10, head.minorVersion === 0 ? "HTTP/1.0" : "HTTP/1.1");
  if (head.contentLength >= 0) to.number(9, head.contentLength);
  else if (head.bodyKind !== "none") to.minusOne(9);
  to.text(6, "http");
  to.text(5, head.authority);
  to.text(4, target);
  // Envoy lists HTTP/2 pseudo-headers among the other headers, and policies expect them there.
  writeEntry(to, ":scheme", "http");
  writeEntry(to, ":authority", head.authority);
  writeEntry(to, ":path", target);
  writeEntry(to, ":method", head.method);
  if (body !== undefined) writeEntry(to, PARTIAL_BODY, String(body.isPartial));
  const headers = joined(fields);
  for (const [name, value] of [...headers].reverse()) writeEntry(to, name, value);
  to.text(2, head.method);
  to.text(1, headers.get("x-request-id") ?? "");
}

/** Joins repeated headers, because a map has one value per name. */
function joined(fields: readonly Field[]): ReadonlyMap<string, string> {
  const headers = new Map<string, string>();
  for (const [name, value] of fields) {
    const before = headers.get(name);
    headers.set(name, before === undefined ? value : `${before},${value}`);
  }
  return headers;
}

function writeBody(to: ProtobufWriter, { content, isRaw }: CheckedBody): void {
  if (content.length === 0) return;
  if (isRaw) to.content(12, content);
  else to.utf8(11, content);
}

/** Writes one entry of the map HttpRequest.headers. */
function writeEntry(to: ProtobufWriter, name: string, value: string): void {
  const end = to.at;
  to.text(2, value);
  to.text(1, name);
  to.close(3, end);
}
