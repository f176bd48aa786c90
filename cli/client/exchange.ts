// Performs one HTTP/1.1 request over an existing connection: verified TLS to the config server, or
// the agent's Unix socket. Hand-written, because the peer must be verified before the first byte is
// sent, which HTTP clients do not guarantee.
import type { Duplex } from "node:stream";
import { EXPIRES_FIELD } from "../../agent/api/operator/operator-api.ts";

export const RESPONSE_BYTES_MAX = 268_435_456;

export interface Request {
  readonly method: string;
  readonly path: string;
  readonly host: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
}
export interface HttpResponse {
  readonly status: number;
  readonly body: string;
  /** The Date field, as sent. */
  readonly date?: string;
  /** EXPIRES_FIELD, as sent. */
  readonly operatorExpires?: string;
}

/**
 * Closes the connection afterwards. Rejects on a truncated or non-HTTP response, or after
 * `timeoutMs`.
 */
export async function exchange(
  stream: Duplex,
  request: Request,
  timeoutMs: number,
): Promise<HttpResponse> {
  const timer = setTimeout(
    () => stream.destroy(new Error(`no answer within ${timeoutMs} ms`)),
    timeoutMs,
  );
  try {
    stream.write(requestText(request));
    return parseResponse(await readAll(stream));
  } finally {
    clearTimeout(timer);
    stream.destroy();
  }
}

function requestText({ method, path, host, headers = {}, body }: Request): string {
  const fields: Record<string, string> = {
    host,
    connection: "close",
    accept: "application/json",
    ...headers,
    ...(body === undefined
      ? {}
      : { "content-type": "application/json", "content-length": String(Buffer.byteLength(body)) }),
  };
  const lines = Object.entries(fields).map(([name, value]) => `${name}: ${value}`);
  return `${method} ${path} HTTP/1.1\r\n${lines.join("\r\n")}\r\n\r\n${body ?? ""}`;
}

/** Reads until the end of the stream, or until Content-Length is reached. */
async function readAll(stream: Duplex): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let size = 0;
  let wanted: number | undefined;
  for await (const chunk of stream) {
    chunks.push(Buffer.from(chunk));
    size += chunk.length;
    if (size > RESPONSE_BYTES_MAX)
      throw new Error(`answer is larger than ${RESPONSE_BYTES_MAX} bytes`);
    wanted ??= announcedLength(chunks);
    if (wanted !== undefined && size >= wanted) break;
  }
  return Buffer.concat(chunks);
}

function announcedLength(chunks: readonly Buffer[]): number | undefined {
  const text = Buffer.concat(chunks).toString("latin1");
  const end = text.indexOf("\r\n\r\n");
  if (end < 0) return undefined;
  const length = /\r\ncontent-length: *([0-9]+)/i.exec(text.slice(0, end + 2))?.[1];
  // Without Content-Length (chunked or close-delimited), read to the end of the stream.
  return length === undefined ? Number.POSITIVE_INFINITY : end + 4 + Number(length);
}

function parseResponse(bytes: Buffer): HttpResponse {
  const end = bytes.indexOf("\r\n\r\n");
  const head = bytes.subarray(0, Math.max(0, end)).toString("latin1");
  const status = /^HTTP\/1\.[01] ([0-9]{3})/.exec(head)?.[1];
  if (status === undefined) throw new Error("the connection ended without an HTTP answer");
  const body = bytes.subarray(end + 4);
  const sentAt = /\r\ndate: *([^\r]+)/i.exec(head)?.[1];
  const expires = new RegExp(`\\r\\n${EXPIRES_FIELD}: *([^\\r]+)`, "i").exec(head)?.[1];
  const fields = {
    ...(sentAt === undefined ? {} : { date: sentAt }),
    ...(expires === undefined ? {} : { operatorExpires: expires }),
  };
  if (/\r\ntransfer-encoding: *chunked/i.test(head))
    return { status: Number(status), body: unchunk(body).toString("utf8"), ...fields };
  const length = /\r\ncontent-length: *([0-9]+)/i.exec(head)?.[1];
  if (length !== undefined && body.length < Number(length))
    throw new Error("the connection was cut in the middle of the answer");
  return { status: Number(status), body: body.toString("utf8"), ...fields };
}

function unchunk(bytes: Buffer): Buffer {
  const parts: Buffer[] = [];
  let at = 0;
  for (;;) {
    const lineEnd = bytes.indexOf("\r\n", at);
    const size = Number.parseInt(bytes.subarray(at, Math.max(at, lineEnd)).toString("latin1"), 16);
    const from = lineEnd + 2;
    if (lineEnd < 0 || Number.isNaN(size) || from + size > bytes.length)
      throw new Error("the connection was cut in the middle of the answer");
    if (size === 0) return Buffer.concat(parts);
    parts.push(bytes.subarray(from, from + size));
    at = from + size + 2;
  }
}
