// Encodes the agent's local replies: rejections, redirects and direct responses. They are small,
// complete, and have a Content-Length. RFC 9110 15.
import { bytesOf, concat } from "#agent/base/bytes.ts";

export interface ReplySpec {
  readonly status: number;
  readonly body?: string | Uint8Array;
  /** Default text/plain. */
  readonly contentType?: string;
  /** Additional fields, with lower-case names and valid values. */
  readonly fields?: readonly (readonly [name: string, value: string])[];
  /** Adds `connection: close`. */
  readonly isLast?: boolean;
  /** True if the request was HEAD. Content-Length is set, but the body is not sent. */
  readonly isHead?: boolean;
}

/**
 * Reason phrases of common local replies. Other statuses get an empty phrase, which the grammar
 * allows.
 */
const REASONS: { readonly [status: number]: string } = {
  100: "Continue",
  200: "OK",
  201: "Created",
  204: "No Content",
  301: "Moved Permanently",
  302: "Found",
  303: "See Other",
  307: "Temporary Redirect",
  308: "Permanent Redirect",
  400: "Bad Request",
  401: "Unauthorized",
  403: "Forbidden",
  404: "Not Found",
  408: "Request Timeout",
  413: "Content Too Large",
  414: "URI Too Long",
  421: "Misdirected Request",
  429: "Too Many Requests",
  431: "Request Header Fields Too Large",
  500: "Internal Server Error",
  501: "Not Implemented",
  502: "Bad Gateway",
  503: "Service Unavailable",
  504: "Gateway Timeout",
  505: "HTTP Version Not Supported",
};

export const reasonOf = (status: number): string => REASONS[status] ?? "";

/**
 * Encodes a complete response; cache the result for common ones. Control bytes in values become
 * spaces, so that text from a policy cannot split the response.
 */
export function encodeReply(reply: ReplySpec): Uint8Array {
  const { body: content = "" } = reply;
  const body = typeof content === "string" ? bytesOf(content) : content;
  const isBodiless = reply.status < 200 || reply.status === 204 || reply.status === 304;
  let head = `HTTP/1.1 ${reply.status} ${reasonOf(reply.status)}\r\n`;
  for (const [name, value] of reply.fields ?? []) head += `${name}: ${asValue(value)}\r\n`;
  if (!isBodiless) {
    const isTyped = reply.fields?.some(([name]) => name === "content-type") === true;
    if (body.length > 0 && !isTyped)
      head += `content-type: ${asValue(reply.contentType ?? "text/plain")}\r\n`;
    head += `content-length: ${body.length}\r\n`;
  }
  if (reply.isLast === true) head += "connection: close\r\n";
  const start = bytesOf(`${head}\r\n`);
  return isBodiless || reply.isHead === true ? start : concat([start, body]);
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: control bytes are what this is about
const asValue = (text: string): string => text.replace(/[\u0000-\u0008\u000a-\u001f\u007f]/g, " ");
