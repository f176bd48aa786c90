// Converts between HTTP/1.1 bytes and the headers, content and trailers that plug-ins see. A plug-in
// never writes framing: the encoder checks each body against the head that was sent.

import { concat, readLatin1, readText } from "#agent/base/bytes.ts";
import { BodyBuffer } from "#agent/plugin/http/body-buffer.ts";
import {
  type Field,
  isPseudo,
  MessageHeaders,
  receivedField,
} from "#agent/plugin/http/message-headers.ts";
import type { Pipeline } from "#agent/plugin/http/pipeline.ts";
import type { Message } from "#agent/plugin/http/stage.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { BodyReader, type Framing } from "#agent/protocol/http1/body.ts";
import type { BodyKind, Head } from "#agent/protocol/http1/head.ts";
import { withoutBlanks } from "#agent/proxy/filters/mutations.ts";

/** Converts a binary string to the text that policies compare. */
export const textOf = (binary: string): string =>
  readText(fromBinaryString(binary), 0, binary.length);

/** Returns the head's forwarded fields. */
export function readFields(head: Head): Field[] {
  const { bytes, fields, dropped } = head;
  const list: Field[] = [];
  for (let i = 0; i < head.fieldCount; i++) {
    if (dropped[i] === 1) continue;
    const value = readLatin1(bytes, fields[i * 4 + 2] as number, fields[i * 4 + 3] as number);
    list.push(receivedField(head.name(i), value));
  }
  return list;
}

const LINES = new Uint8Array(512);
/** Views of LINES by length, because a new array costs more than filling it. */
const lineViews = Array<Uint8Array | undefined>(LINES.length + 1).fill(undefined);

/** Encodes the fields that plug-ins have written, except pseudo-headers. Valid until the next call. */
export function addedLines({ added }: MessageHeaders): Uint8Array {
  const length = writeLines(added, LINES);
  if (length <= LINES.length) {
    lineViews[length] ??= LINES.subarray(0, length);
    return lineViews[length];
  }
  const bytes = new Uint8Array(length);
  writeLines(added, bytes);
  return bytes;
}

/** Returns the length. A typed array ignores the bytes beyond its end. */
function writeLines(fields: readonly Field[], to: Uint8Array): number {
  let at = 0;
  for (let i = 0; i < fields.length; i++) {
    const field = fields[i] as Field;
    if (isPseudo(field)) continue;
    at = writeText(": ", to, writeText(field.name, to, at));
    // Policies must see a value as the app's parser reads it.
    at = writeText("\r\n", to, writeText(withoutBlanks(field.value), to, at));
  }
  return at;
}

function writeText(text: string, to: Uint8Array, at: number): number {
  for (let i = 0; i < text.length; i++) to[at + i] = text.charCodeAt(i);
  return at + text.length;
}

/** Parses valid field lines that end in CR or CRLF. */
export function parseLines(bytes: Uint8Array, length: number): Field[] {
  const lines = readLatin1(bytes, 0, length).matchAll(/([^\r\n:]+):[ \t]*([^\r]*)\r/g);
  return Array.from(lines, ([, name = "", value = ""]) => receivedField(name, value));
}

export const lineOf = ({ name, spelling = name, value }: Field): string =>
  `${spelling}: ${value}\r\n`;

export const pairsOf = (fields: readonly Field[]): HeaderField[] =>
  fields.map(({ name, value }) => [name, value]);

export const isFraming = ({ name }: Field): boolean =>
  name === "content-length" || name === "transfer-encoding";

/** Feeds the body of one message to the pipeline. */
export class BodyDecoder {
  /** True after a framing error. The connection finds it too, and rejects the message. */
  isMalformed = false;
  readonly #reader = new BodyReader(true);
  readonly #pipeline: Pipeline;
  readonly #message: Message;

  constructor(framing: Framing, pipeline: Pipeline, message: Message) {
    this.#reader.begin(framing);
    this.#pipeline = pipeline;
    this.#message = message;
  }

  get isDone(): boolean {
    return this.#reader.isDone;
  }

  /** With the framing. */
  get bytesSeen(): number {
    return this.#reader.bytesSeen;
  }

  /** Ignores bytes after the body's end. */
  read(bytes: Uint8Array, start: number, end: number): void {
    const reader = this.#reader;
    if (reader.isDone) return;
    for (let at = start; at < end && !reader.isDone && !this.isMalformed; ) {
      at = reader.nextContent(bytes, at, end);
      this.isMalformed = at < 0;
      const { contentStart, contentEnd } = reader;
      if (contentStart < contentEnd)
        this.#pipeline.addBody(this.#message, new BodyBuffer(bytes, contentStart, contentEnd));
    }
    if (!reader.isDone) return;
    const fields = reader.trailerBytes > 1 && parseLines(reader.trailers, reader.trailerBytes);
    const trailers = fields ? new MessageHeaders("trailers", fields) : undefined;
    this.#pipeline.end(this.#message, trailers);
  }

  /** Ends a body that the connection's close delimits. */
  end(): void {
    if (!this.#reader.isDone && this.#reader.end()) this.#pipeline.end(this.#message);
  }
}

/**
 * Chooses the framing of a message whose head leaves the plug-ins. `declared` is its Content-Length
 * now, and `received` is the framing with which it arrived.
 */
export function framingOf(
  message: Message,
  declared: number | undefined,
  received: BodyKind,
): Framing {
  const hasLength = declared !== undefined || received === "none";
  if (hasLength && message.isEnded && message.trailers === undefined)
    return { bodyKind: "length", contentLength: message.body?.length ?? 0 };
  if (declared !== undefined && message.resizedBy === undefined && message.trailers === undefined)
    return { bodyKind: "length", contentLength: declared };
  return { bodyKind: received === "until_close" ? received : "chunked", contentLength: -1 };
}

export function framingLine({ bodyKind, contentLength }: Framing): string {
  if (bodyKind === "length") return `content-length: ${contentLength}\r\n`;
  return bodyKind === "chunked" ? "transfer-encoding: chunked\r\n" : "";
}

/** Frames the pipeline's output. The kind `none` discards it. */
export class BodyEncoder {
  isDone = false;
  readonly #kind: BodyKind;
  #left: number;

  constructor({ bodyKind, contentLength }: Framing) {
    this.#kind = bodyKind;
    this.#left = contentLength;
  }

  /** Takes the message's output. `mismatch`: the body contradicts the Content-Length that was sent. */
  take(message: Message): BodyBuffer | undefined | "mismatch" {
    const { body, isEnded, trailers } = message;
    message.body = undefined;
    if (this.isDone) return undefined;
    this.isDone = isEnded;
    if (this.#kind === "length") {
      this.#left -= body?.length ?? 0;
      // The peer must not take a body for complete while more of it can follow.
      return this.#left < 0 || (this.#left === 0) !== isEnded ? "mismatch" : body;
    }
    if (this.#kind !== "chunked") return this.#kind === "none" ? undefined : body;
    const last = isEnded ? `0\r\n${trailers?.fields.map(lineOf).join("") ?? ""}\r\n` : "";
    if (body === undefined) return isEnded ? new BodyBuffer(fromBinaryString(last)) : undefined;
    const size = fromBinaryString(`${body.length.toString(16)}\r\n`);
    return new BodyBuffer(concat([size, body.content, fromBinaryString(`\r\n${last}`)]));
  }
}
