// Shows a request's head to plug-ins, and applies their changes to it.

import { toByteString } from "#agent/base/bytes.ts";
import {
  type Field,
  foldName,
  isPseudo,
  type MessageHeaders,
  receivedField,
} from "#agent/plugin/http/message-headers.ts";
import type { Message } from "#agent/plugin/http/stage.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import type { EndUser } from "#agent/policy/end-user.ts";
import { hasParentSegment } from "#agent/policy/match/path-readings.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { Framing } from "#agent/protocol/http1/body.ts";
import { appendFields, replaceRequestLine } from "#agent/protocol/http1/extend.ts";
import {
  ADDED_BYTES_MAX,
  HEAD_LIMITS,
  LARGE_HEAD_BYTES_MAX,
  RequestHead,
} from "#agent/protocol/http1/head.ts";
import { normalizeTarget, type PathNormalization } from "#agent/protocol/http1/normalize.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import type { ChainRequest } from "#agent/proxy/context/http-filter.ts";
import { type StoredView, viewOf } from "#agent/proxy/http/request/head-view.ts";
import { FAILURES, type Failure } from "#agent/proxy/upstream/failure.ts";
import { addedLines, framingLine, framingOf, textOf } from "./wire.ts";

export const receivedFields = (fields: readonly HeaderField[]): Field[] =>
  fields.map(([name, value]) => receivedField(name, toByteString(value)));

export const changesLine = ({ removed }: MessageHeaders): boolean =>
  removed.length > 0 && removed.some((name) => name.startsWith(":"));

/** Repeats the plug-ins' changes on the thread's head. Returns a failure if the result is invalid. */
export function applyChanges(
  request: ChainRequest,
  headers: MessageHeaders,
  normalization: PathNormalization | undefined,
): Failure | undefined {
  const { head } = request;
  const { isChanged, removed } = headers;
  if (!isChanged) return undefined;
  if (changesLine(headers)) {
    const line = parseLine(headers, normalization);
    if (line === undefined || !replaceRequestLine(head, line))
      return FAILURES.plugin_invalid_message;
  }
  if (removed.length > 0) dropRemoved(request, headers);
  return appendFields(head, addedLines(headers)) ? undefined : FAILURES.head_too_long;
}

/**
 * Also drops the other spellings of each name. The removal of `x_user` is the exception: a client
 * could send that name to make a plug-in remove the genuine `x-user`.
 */
function dropRemoved(request: ChainRequest, headers: MessageHeaders): void {
  const remove: string[] = [];
  const exact: string[] = [];
  for (const name of headers.removed) {
    if (name.startsWith(":")) continue;
    if (foldName(name) === name || headers.values(name).length > 0) remove.push(name);
    else exact.push(name);
  }
  request.head.dropAll(exact);
  request.mutate({ remove });
}

const LINE_LIMITS = { ...HEAD_LIMITS, headBytesMax: LARGE_HEAD_BYTES_MAX + ADDED_BYTES_MAX };

/** Validates and normalizes the new request line and Host, as if a client had sent them. Undefined: invalid. */
function parseLine(
  headers: MessageHeaders,
  normalization: PathNormalization | undefined,
): RequestHead | undefined {
  const [method, path, host] = [":method", ":path", ":authority"].map(
    (one) => headers.values(one)[0],
  );
  const rest = host === "" ? "HTTP/1.0" : `HTTP/1.1\r\nhost: ${host}`;
  const bytes = fromBinaryString(`${method} ${path} ${rest}\r\n\r\n`);
  const line = new RequestHead(1);
  if (readRequestHead(line, bytes, 0, bytes.length, LINE_LIMITS) < 0) return undefined;
  return normalizeTarget(line, normalization) < 0 || hasParentSegment(line.path) ? undefined : line;
}

/** The request as the router will see it after the changes so far. */
export function routedView(
  headers: MessageHeaders,
  user: EndUser | undefined,
  normalization: PathNormalization | undefined,
): StoredView {
  const view = viewOfFields(headers.fields, user);
  const line = changesLine(headers) && parseLine(headers, normalization);
  return line ? viewOf({ ...view.facts(), path: line.target }) : view;
}

/** Gives the head the framing of the filtered body. Returns undefined if the head gets too large. */
export function frameRequest(head: RequestHead, message: Message): Framing | undefined {
  const declared = head.joined("content-length");
  if (declared === undefined && head.bodyKind === "none" && message.body === undefined)
    return { bodyKind: "none", contentLength: -1 };
  let framing = framingOf(
    message,
    declared === undefined ? undefined : Number(declared),
    head.bodyKind,
  );
  // A request without Host is forwarded as HTTP/1.0, which has no chunks.
  if (head.hostField < 0 && framing.bodyKind === "chunked")
    framing = { bodyKind: "length", contentLength: head.contentLength };
  const { bodyKind, contentLength } = framing;
  const wanted = bodyKind === "length" ? `${contentLength}` : undefined;
  // The parsed values are stale if a plug-in has written Content-Length itself.
  head.bodyKind = contentLength === 0 ? "none" : bodyKind;
  head.contentLength = contentLength;
  if (declared === wanted && head.isChunked === (bodyKind === "chunked")) return framing;
  head.drop("content-length");
  head.drop("transfer-encoding");
  head.isChunked = bodyKind === "chunked";
  return appendFields(head, fromBinaryString(framingLine(framing))) ? framing : undefined;
}

/** Returns a request with these fields, as policies see it. */
export function viewOfFields(all: readonly Field[], user: EndUser | undefined): StoredView {
  const pseudo = (name: string): string =>
    textOf(all.find((one) => one.name === name)?.value ?? "");
  const authority = pseudo(":authority");
  const fields = all.flatMap((one): HeaderField[] =>
    isPseudo(one) ? [] : [[one.name, textOf(one.value)]],
  );
  return viewOf({
    method: pseudo(":method"),
    path: pseudo(":path"),
    scheme: pseudo(":scheme"),
    authority,
    user,
    fields: [["host", authority], ...fields],
  });
}
