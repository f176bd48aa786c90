// Extracts the method, path and id of a failed request for the flight recorder. They are decoded
// only after the failure, from bytes that are buffered anyway, so successful requests pay nothing.
import { readText } from "#agent/base/bytes.ts";
import type { FieldText } from "#agent/contracts/logs/logged-call.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";

export interface RequestLine {
  readonly method?: string | undefined;
  /** Without the query. */
  readonly path?: string | undefined;
  readonly requestId?: string | undefined;
  /** Set if the request is sampled. */
  traceId?: FieldText | undefined;
}

/** Only this many bytes are searched for the request id. */
const READ_BYTES_MAX = 4_096;

export const lineOfHead = (head: RequestHead): RequestLine => ({
  method: head.method,
  path: head.path,
  requestId: head.joined("x-request-id"),
});

/**
 * bytes[start..end) starts with the head as forwarded, so the result includes a route's rewrite.
 */
export function lineOfBytes(bytes: Uint8Array, start: number, end: number): RequestLine {
  // The body is not decoded, because it may be binary, and a flood has many failures.
  const length = Math.min(end - start, READ_BYTES_MAX);
  const headEnd = Buffer.from(bytes.buffer, bytes.byteOffset + start, length).indexOf("\r\n\r\n");
  const head = readText(bytes, start, start + (headEnd < 0 ? length : headEnd));
  const [, method, path] = /^([^ ]+) ([^ ?]*)/.exec(head) ?? [];
  return { method, path, requestId: /\r\nx-request-id:[ \t]*([^\r]*)/i.exec(head)?.[1] };
}
