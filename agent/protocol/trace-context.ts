// Reads and writes a request's trace headers: W3C Trace Context, and B3 in single- and multi-header
// form. W3C headers are handled without allocation. https://www.w3.org/TR/trace-context-2/ and
// https://github.com/openzipkin/b3-propagation

import { bytesOf, readLatin1 } from "#agent/base/bytes.ts";
import type { Random } from "#agent/base/clock.ts";
import { fourDigitsOf } from "#agent/base/hex-digits.ts";
import type { RequestHead } from "./http1/head.ts";
import { B3_NAMES } from "./trace-headers.ts";

/** Bit flags of the propagation formats. */
export const FORMATS = { W3C: 1, B3_SINGLE: 2, B3: 4 } as const;

/** Maps a byte to its value as a lower-case hexadecimal digit, or to -256. */
const DIGIT_VALUES = Int16Array.from({ length: 256 }, (_, byte) => {
  const value = "0123456789abcdef".indexOf(String.fromCharCode(byte));
  return value < 0 ? -256 : value;
});
const THREE = 51;
const ZERO = 48;
const DASH = 45;
/** Offsets in `00-TRACE-PARENT-FLAGS`. */
const TRACE_AT = 3;
const PARENT_AT = 36;
const FLAGS_AT = 53;
const PARENT_CHARS = 55;
const VALUE_AT = "traceparent: ".length;
const RANDOM_FLAG = 2;
const B3_IDS = /^(?!0+-)((?:[0-9a-f]{16}){1,2})-(?!0{16})([0-9a-f]{16})$/;
const B3_STATES = new Map<string | undefined, B3["state"]>([
  ["0", "0"],
  ["false", "0"],
  ["1", "1"],
  ["true", "1"],
]);

interface B3 {
  /** Undefined if the headers carry only a sampling decision. */
  readonly ids: { readonly trace: string; readonly span: string } | undefined;
  /** Undefined if the sampling decision is deferred to us. `d` is debug, which implies sampled. */
  readonly state: "0" | "1" | "d" | undefined;
}

/** Receives complete header lines. */
interface Lines {
  append(lines: Uint8Array): void;
}

/**
 * The trace context of the current request; each thread reuses one. Ids are lower-case hexadecimal
 * digits.
 */
export class TraceContext {
  readonly #line = bytesOf(`traceparent: 00-${"0".repeat(32)}-${"0".repeat(16)}-00\r\n`);
  readonly #words = new DataView(this.#line.buffer, this.#line.byteOffset + VALUE_AT);
  /** This and `spanId` are views into the traceparent line for the next hop. */
  readonly traceId = this.#line.subarray(VALUE_AT + TRACE_AT, VALUE_AT + PARENT_AT - 1);
  /** The parent id for the next hop. */
  readonly spanId = this.#line.subarray(VALUE_AT + PARENT_AT, VALUE_AT + FLAGS_AT - 1);
  readonly parentId = new Uint8Array(16);
  hasParent = false;
  /** Undefined if no earlier hop made a sampling decision. */
  isSampled: boolean | undefined;
  /** The formats in which the request carries this trace. */
  formats = 0;
  /** The formats in which it carries a different trace. */
  otherFormats = 0;
  #flags = 0;
  #isDebug = false;
  /** True for a 64-bit B3 trace id, which is passed on in short form. */
  #isShort = false;

  /**
   * Reads the trace headers. A valid `traceparent` takes precedence, then `b3`, then `x-b3-*`.
   * Invalid headers count as absent.
   */
  read(head: RequestHead): void {
    this.isSampled = undefined;
    this.otherFormats = 0;
    this.#flags = 0;
    this.#isDebug = false;
    this.#isShort = false;
    this.hasParent = this.#readParent(head);
    this.formats = this.hasParent ? FORMATS.W3C : 0;
    if (!mayHaveB3(head)) return;
    const single = readSingleB3(head);
    if (single !== undefined) this.#mergeB3(single, FORMATS.B3_SINGLE);
    const multiple = readMultipleB3(head);
    if (multiple !== undefined) this.#mergeB3(multiple, FORMATS.B3);
  }

  #readParent(head: RequestHead): boolean {
    const field = head.find("traceparent");
    if (field < 0 || head.find("traceparent", field + 1) >= 0) return false;
    const { bytes, fields } = head;
    const at = fields[4 * field + 2] as number;
    const length = (fields[4 * field + 3] as number) - at;
    if (length < PARENT_CHARS) return false;
    const version = byteAt(bytes, at);
    const flags = byteAt(bytes, at + FLAGS_AT);
    // A later version may add fields.
    const isEnded = length === PARENT_CHARS || (version > 0 && bytes[at + PARENT_CHARS] === DASH);
    if (version < 0 || version === 255 || flags < 0 || !isEnded) return false;
    if (!readId(bytes, at + TRACE_AT, this.traceId)) return false;
    if (!readId(bytes, at + PARENT_AT, this.parentId)) return false;
    if (bytes[at + FLAGS_AT - 1] !== DASH) return false;
    this.isSampled = (flags & 1) === 1;
    this.#flags = flags & RANDOM_FLAG;
    return true;
  }

  /**
   * Merges B3 headers. The first ids and the first decision win. A decision without ids applies to
   * the trace of the other headers.
   */
  #mergeB3({ ids, state }: B3, format: number): void {
    if (ids !== undefined) {
      const traceId = ids.trace.padStart(32, "0");
      if (!this.hasParent) {
        this.hasParent = true;
        this.traceId.set(bytesOf(traceId));
        this.parentId.set(bytesOf(ids.span));
      } else if (traceId !== textOf(this.traceId)) {
        this.otherFormats |= format;
        return;
      }
    }
    if (state !== undefined) this.isSampled ??= state !== "0";
    this.formats |= format;
    this.#isShort ||= ids?.trace.length === 16;
    this.#isDebug ||= state === "d";
  }

  /**
   * Sets the sampling decision and the ids for the next hop. A hop that records no span passes on
   * its parent's id.
   */
  decide(isSampled: boolean, random: Random): void {
    this.isSampled = isSampled;
    if (!this.hasParent) fillId(this.#words, TRACE_AT, 32, random);
    if (isSampled || !this.hasParent) fillId(this.#words, PARENT_AT, 16, random);
    else this.spanId.set(this.parentId);
  }

  /**
   * Replaces the headers of these formats. Call it after decide(). `tracestate` is kept only with
   * the `traceparent` that it came with.
   */
  write(formats: number, head: RequestHead, out: Lines): void {
    if ((formats & FORMATS.W3C) !== 0) {
      head.drop("traceparent");
      if ((this.formats & FORMATS.W3C) === 0) head.drop("tracestate");
      const line = this.#line;
      line[VALUE_AT + FLAGS_AT + 1] = ZERO + this.#flags + (this.isSampled ? 1 : 0);
      out.append(line);
    }
    if (formats > FORMATS.W3C) out.append(bytesOf(this.#b3Lines(formats, head)));
  }

  get #b3State(): B3["state"] {
    if (!this.isSampled) return "0";
    return this.#isDebug ? "d" : "1";
  }

  #b3Lines(formats: number, head: RequestHead): string {
    const trace = textOf(this.traceId).slice(this.#isShort ? 16 : 0);
    const span = textOf(this.spanId);
    const parent = this.isSampled && this.hasParent ? textOf(this.parentId) : undefined;
    const state = this.#b3State;
    let lines = "";
    if ((formats & FORMATS.B3_SINGLE) !== 0) {
      head.drop("b3");
      lines += `b3: ${trace}-${span}-${state}${parent === undefined ? "" : `-${parent}`}\r\n`;
    }
    if ((formats & FORMATS.B3) !== 0) {
      for (const name of B3_NAMES) head.drop(name);
      lines += `x-b3-traceid: ${trace}\r\nx-b3-spanid: ${span}\r\n`;
      if (parent !== undefined) lines += `x-b3-parentspanid: ${parent}\r\n`;
      lines += state === "d" ? "x-b3-flags: 1\r\n" : `x-b3-sampled: ${state}\r\n`;
    }
    return lines;
  }
}

/** Returns the formats that have a header in `names`. */
export function formatsAmong(names: readonly string[]): number {
  let formats = 0;
  for (const name of names)
    if (name === "traceparent") formats |= FORMATS.W3C;
    else if (name === "b3") formats |= FORMATS.B3_SINGLE;
    else if (B3_NAMES.includes(name)) formats |= FORMATS.B3;
  return formats;
}

const textOf = (id: Uint8Array): string => readLatin1(id, 0, id.length);

const digitOf = (byte: number): number => DIGIT_VALUES[byte] as number;

const byteAt = (bytes: Uint8Array, at: number): number =>
  16 * digitOf(bytes[at] as number) + digitOf(bytes[at + 1] as number);

/**
 * Copies an id. Returns false if no dash precedes it, if it is not hexadecimal, or if it is zero.
 */
function readId(bytes: Uint8Array, at: number, id: Uint8Array): boolean {
  let bits = 0;
  for (let i = 0; i < id.length; i++) {
    const byte = bytes[at + i] as number;
    id[i] = byte;
    bits |= digitOf(byte);
  }
  return bits > 0 && bytes[at - 1] === DASH;
}

/** Writes `digits` random digits at `from`, not all of them 0. */
function fillId(words: DataView, from: number, digits: number, random: Random): void {
  let any = 0;
  while (any === 0)
    for (let at = from; at < from + digits; at += 8) {
      const bits = random.int32();
      any |= bits;
      words.setInt32(at, fourDigitsOf(bits), true);
      words.setInt32(at + 4, fourDigitsOf(bits >> 4), true);
    }
}

/** A fast check of each name: `b3` has a 3 as its second character, and `x-b3-*` as its fourth. */
function mayHaveB3({ bytes, fields, fieldCount }: RequestHead): boolean {
  for (let i = 0; i < fieldCount; i++) {
    const at = fields[4 * i] as number;
    if (bytes[at + 1] === THREE || bytes[at + 3] === THREE) return true;
  }
  return false;
}

/** Returns the first value if the header is repeated. */
function firstOf(head: RequestHead, name: string): string | undefined {
  const field = head.find(name);
  return field < 0 ? undefined : head.value(field);
}

function idsOf(text: string): B3["ids"] {
  const [, trace, span] = B3_IDS.exec(text) ?? [];
  return trace === undefined || span === undefined ? undefined : { trace, span };
}

function readSingleB3(head: RequestHead): B3 | undefined {
  const text = firstOf(head, "b3");
  if (text === undefined) return undefined;
  if (text === "0" || text === "1" || text === "d") return { ids: undefined, state: text };
  const [, pair = "", state] = /^(\w+-\w+)(?:-([01d]))?(?:-[0-9a-f]{16})?$/.exec(text) ?? [];
  const ids = idsOf(pair);
  return ids && { ids, state: state === "d" ? state : B3_STATES.get(state) };
}

function readMultipleB3(head: RequestHead): B3 | undefined {
  const trace = firstOf(head, "x-b3-traceid");
  const isDebug = firstOf(head, "x-b3-flags") === "1";
  const state = isDebug ? "d" : B3_STATES.get(firstOf(head, "x-b3-sampled"));
  if (trace === undefined) return state && { ids: undefined, state };
  const ids = idsOf(`${trace}-${firstOf(head, "x-b3-spanid")}`);
  return ids && { ids, state };
}
