// Names a failed request for the flight recorder. The text is read only after the failure, from bytes that are there anyway.
// So a successful request pays nothing for it.
import type { RequestHead } from "../../../protocol/http1/head.ts";

export interface RequestLine {
  readonly method?: string | undefined;
  /** Without its query. */
  readonly path?: string | undefined;
  readonly requestId?: string | undefined;
  /** Of a sampled request. */
  traceId?: string | undefined;
}

/** A request id behind this is not found. */
const READ_BYTES_MAX = 4_096;

export const lineOfHead = (head: RequestHead): RequestLine => ({
  method: head.method,
  path: head.path,
  requestId: head.joined("x-request-id"),
});

/** bytes[start..end) begin with a head as this agent forwards it, so a route's rewrite shows. */
export function lineOfBytes(bytes: Uint8Array, start: number, end: number): RequestLine {
  // readLatin1() would go byte by byte through a binary body, at each failure of a flood.
  const length = Math.min(end - start, READ_BYTES_MAX);
  const text = Buffer.from(bytes.buffer, bytes.byteOffset + start, length).toString("latin1");
  const [head = ""] = text.split("\r\n\r\n", 1);
  const [, method, path] = /^([^ ]+) ([^ ?]*)/.exec(head) ?? [];
  return { method, path, requestId: /\r\nx-request-id:[ \t]*([^\r]*)/i.exec(head)?.[1] };
}
