// The texts of an HTTP access record, as reused views of bytes. A log copies them without decoding
// them. Also removes tokens from URLs.
import { bytesOf, NO_BYTES } from "#agent/base/bytes.ts";
import { writeDigits } from "#agent/contracts/logs/log-line.ts";
import type { ByteText, FieldText } from "#agent/contracts/logs/logged-call.ts";
import { paramName } from "#agent/policy/jwt/token-locations.ts";
import type { Head } from "#agent/protocol/http1/head.ts";
import { LastText } from "#agent/protocol/http1/last-text.ts";

/** Each result is valid until the view's next use. */
export class TextView implements ByteText {
  bytes = NO_BYTES;
  start = 0;
  end = 0;
  readonly #last = new LastText();
  #text: string | undefined;
  /** Set for a header. Its head caches the text, which many expressions may read. */
  #head: Head | undefined;
  #field = 0;

  range(bytes: Uint8Array, start: number, end: number): FieldText {
    this.bytes = bytes;
    this.start = start;
    this.end = end;
    this.#text = undefined;
    this.#head = undefined;
    return start < end ? this : "";
  }

  /** The same text as Head.joined(). */
  header(head: Head | undefined, lowerName: string): FieldText | undefined {
    const field = head?.find(lowerName) ?? -1;
    if (head === undefined || field < 0) return undefined;
    if (head.find(lowerName, field + 1) >= 0) return head.joined(lowerName);
    const { bytes, fields } = head;
    const text = this.range(
      bytes,
      fields[4 * field + 2] as number,
      fields[4 * field + 3] as number,
    );
    this.#head = head;
    this.#field = field;
    return text;
  }

  toString(): string {
    this.#text ??=
      this.#head?.value(this.#field) ?? this.#last.read(this.bytes, this.start, this.end);
    return this.#text;
  }
}

const MINUTE_MS = 60_000;

export class TimeView {
  readonly #view = new TextView();
  #minute = Number.NaN;
  #bytes = NO_BYTES;

  /** The same text as Date's toISOString(), for a Unix time. It is valid until the next call. */
  at(wallMs: number): FieldText {
    const wholeMs = Math.trunc(wallMs);
    const minute = Math.floor(wholeMs / MINUTE_MS);
    if (minute !== this.#minute) this.#bytes = bytesOf(new Date(wholeMs).toISOString());
    this.#minute = minute;
    const bytes = this.#bytes;
    const ms = (wholeMs - minute * MINUTE_MS) | 0;
    writeDigits(bytes, bytes.length - "00.000Z".length, 2, (ms / 1_000) | 0);
    writeDigits(bytes, bytes.length - "000Z".length, 3, ms);
    return this.#view.range(bytes, 0, bytes.length);
  }
}

/**
 * Query parameters that hold tokens: that of RFC 6750 2.3, and those named by this host's
 * RequestAuthentications.
 */
const HIDDEN = new Set(["access_token"]);
const HIDDEN_LENGTHS = new Set(["access_token".length]);

export function hideParam(name: string): void {
  HIDDEN.add(paramName(name));
  HIDDEN_LENGTHS.add(paramName(name).length);
}

/** Replaces the values of those parameters by `-`. */
export function withoutTokens(url: FieldText): FieldText {
  if (typeof url !== "string" && !mayHaveToken(url)) return url;
  const target = url.toString();
  const query = target.indexOf("?") + 1;
  if (query === 0) return target;
  const redacted = target
    .slice(query)
    .replace(/(?<=^|[&;])([^&;=]*)=[^&;]*/g, (part, name) =>
      HIDDEN.has(paramName(name)) ? `${name}=-` : part,
    );
  return target.slice(0, query) + redacted;
}

const [QUESTION_MARK, AMPERSAND, SEMICOLON, EQUALS] = bytesOf("?&;=");
/** 1 for bytes that paramName() never changes. */
const IS_PLAIN = new Uint8Array(256).map((_, byte) => +/[\w-]/.test(String.fromCharCode(byte)));

/** False if each parameter's name is plain, and differs in length from all hidden names. */
function mayHaveToken({ bytes, start, end }: ByteText): boolean {
  let at = start;
  while (at < end && bytes[at] !== QUESTION_MARK) at++;
  while (at < end) {
    const nameStart = ++at;
    while (at < end && IS_PLAIN[bytes[at] as number] === 1) at++;
    if (at < end && (bytes[at] !== EQUALS || HIDDEN_LENGTHS.has(at - nameStart))) return true;
    while (at < end && bytes[at] !== AMPERSAND && bytes[at] !== SEMICOLON) at++;
  }
  return false;
}
