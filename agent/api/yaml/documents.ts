// The one reader of users' YAML and JSON. It checks the limits on the text, before a parser allocates
// anything, and then parses one document at a time, so that an error spoils only its own document.

import { parseEvents, YAMLException } from "js-yaml";
import type { FieldPath } from "#agent/api/empty-fields.ts";
import {
  DOCUMENTS_MAX,
  INPUT_VALUES_MAX,
  NESTING_MAX,
  STEP_VALUES_MAX,
} from "#agent/api/input-limits.ts";
import { lowerBound } from "#agent/base/binary-search.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { CUT_COLON, firstSyntaxError, toStrictYaml } from "./lenient-syntax.ts";
import { InvalidValue, ValueBuilder } from "./value-builder.ts";

export interface InputFile {
  /** A path, or `stdin`. */
  readonly location: string;
  readonly text: string;
}

export interface YamlFinding {
  /** `FILE:LINE` */
  readonly location: string;
  /** A predicate, such as `is not YAML: ...`. */
  readonly reason: string;
  /** An `invalid` document has no value. */
  readonly is: "invalid" | "repeated_key" | "merged_key";
}

export interface YamlDocument {
  /** Null for an empty document. */
  readonly value: unknown;
  readonly findings: readonly YamlFinding[];
  /** `FILE:LINE` of the deepest existing part of a path: a mapping key or a list item. */
  locate(path: FieldPath): string;
}

interface PlacedDocument extends YamlDocument {
  readonly file: string;
  /** Counts from 1 in each file. Absent: this is no document, but the refusal of the whole input. */
  readonly number?: number;
  /** The number of later documents in all files. */
  readonly following: number;
  /** The items of a List, or else the value, unless it is null. */
  readonly items: readonly (readonly [item: unknown, path: FieldPath])[];
}

/** A document's text, which may be only comments, and its first line. */
type Source = InputFile & { readonly line: number; readonly isFirst: boolean };

/** `stepValuesMax` bounds a document, or an item of a List. */
export function* readYaml(
  files: readonly InputFile[],
  stepValuesMax = STEP_VALUES_MAX,
): Generator<PlacedDocument> {
  const sources: Source[] = [];
  const input = { values: 0, lines: 0, aliasedValues: 0 };
  const refusal = ({ location: file, line }: Source, reason: string) => ({
    file,
    following: 0,
    items: [],
    ...invalid(`${file}:${line}`, reason),
  });
  for (const source of sourcesOf(files, input)) {
    const isTooMany = sources.push(source) > DOCUMENTS_MAX;
    const reason = isTooMany ? TOO_MANY : limitReason(source.text, input, stepValuesMax);
    if (reason !== undefined) return yield refusal(source, reason);
  }
  let [number, count] = [0, 0];
  for (const [i, source] of sources.entries()) {
    if (source.isFirst) number = 0;
    const document = parseDocument({ ...source, text: normalized(source.text) }, input);
    if (document === undefined) continue;
    const items = itemsOf(document.value);
    count += items.length;
    if (count > DOCUMENTS_MAX) return yield refusal(source, TOO_MANY);
    yield {
      file: source.location,
      number: ++number,
      following: sources.length - i - 1,
      items,
      ...document,
    };
  }
}

const tooMany = (limit: string): string => `the input has more than ${limit}: split it`;
const TOO_MANY = tooMany(`${DOCUMENTS_MAX} documents`);

/**
 * Unwraps a `v1 List`, as printed by `kubectl get -o yaml` and `meshctl get -o json`, or a typed
 * list such as `VirtualServiceList`.
 */
function itemsOf(value: unknown): PlacedDocument["items"] {
  if (typeof value === "object" && value !== null && "kind" in value && "items" in value) {
    const { kind, items } = value;
    if (typeof kind === "string" && kind.endsWith("List") && Array.isArray(items))
      return items.map((item: unknown, i) => [item, ["items", i]]);
  }
  return value === null ? [] : [[value, []]];
}

/** For a file of settings. The error is `FILE:LINE: REASON`. */
export function readOneYaml(file: InputFile, valuesMax?: number): Result<YamlDocument, string> {
  let only: YamlDocument | undefined;
  for (const document of readYaml([file], valuesMax)) {
    const mistake = document.findings.find(({ is }) => is !== "merged_key");
    if (mistake !== undefined) return err(`${mistake.location}: ${mistake.reason}`);
    if (document.value === null) continue;
    if (only !== undefined) return err(`${document.locate([])}: is a second document: write one`);
    only = document;
  }
  return ok(only ?? { value: null, findings: [], locate: () => file.location });
}

/** The line break before `---` or `...`. No scalar can contain such a line. */
const BOUNDARY = /[\r\n](?=\ufeff?(?:---|\.\.\.)(?:[ \t\r\n]|$))/g;

/** A JSON string, or the gap between two objects, which valid JSON and YAML never have. */
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"?|\}\s*(?=\{\s*")/g;

/** The offsets at which the documents end. Like kubectl, it splits consecutive JSON objects. */
function* documentEnds(text: string): Generator<number> {
  if (/^\s*\{\s*"/.test(text) && /\}\s*\{/.test(text) && text.search(BOUNDARY) < 0)
    for (const { index, 0: token } of text.matchAll(JSON_TOKEN))
      if (token.startsWith("}")) yield index + token.length;
  for (const { index } of text.matchAll(BOUNDARY)) yield index + 1;
  yield text.length;
}

/** The caller counts the lines of each source into `input`. */
function* sourcesOf(files: readonly InputFile[], input: { lines: number }): Generator<Source> {
  for (const { location, text } of files) {
    let start = 0;
    input.lines = 1;
    for (const end of documentEnds(text)) {
      yield { location, text: text.slice(start, end), line: input.lines, isFirst: start === 0 };
      start = end;
    }
  }
}

/** Concatenated files keep their byte order marks. Kubernetes ignores the version of YAML. */
const normalized = (text: string): string =>
  text.replace(/\r(?!\n)/g, "\n").replace(/^(?:\ufeff?%(?:YAML|TAG) .*|\ufeff)/gm, "");

/** Punctuation that announces a value, a line break, and the word that marks an item of a List. */
const MARK = /[,[{\n]|[-?:](?=\s)|\r\n?|apiVersion/g;
const STEP_CHARS_MAX = 4_194_304;

/** Adds the text to `input`. Punctuation in texts and comments counts as values too. */
function limitReason(text: string, input: { values: number; lines: number }, max: number) {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: only binary data and UTF-16 have them
  if (/[\0-\x06]/.test(text)) return "is not text: save it as UTF-8";
  let step = { start: 0, keys: 0, ...input };
  MARK.lastIndex = 0;
  for (let isFound = true; isFound; ) {
    isFound = MARK.test(text);
    const end = isFound ? MARK.lastIndex : text.length;
    const mark = isFound ? text[end - 1] : "";
    if (mark === "\n" || mark === "\r") input.lines++;
    else input.values++;
    if (mark === ":") step.keys++;
    const values = input.values - step.values + step.keys;
    const reason = excessOf(end - step.start, values, input.lines - step.lines, max);
    if (reason !== undefined) return `is too large: more than ${reason}`;
    if (input.values > INPUT_VALUES_MAX) return tooMany(`${INPUT_VALUES_MAX} values`);
    if (mark === "n") step = { start: end, keys: 0, ...input };
  }
  return undefined;
}

function excessOf(chars: number, values: number, lines: number, max: number): string | undefined {
  if (chars > STEP_CHARS_MAX) return `${STEP_CHARS_MAX} characters`;
  if (values > max) return `${max} values`;
  return lines > max ? `${max} lines` : undefined;
}

function invalid(location: string, reason: string): YamlDocument {
  return { value: null, findings: [{ location, reason, is: "invalid" }], locate: () => location };
}

/** Returns undefined for a text with only comments. */
function parseDocument(
  source: Source,
  input: { aliasedValues: number },
  isStrict = false,
): YamlDocument | undefined {
  const { text } = source;
  const again = () => parseDocument({ ...source, text: toStrictYaml(text) }, input, true);
  if (!isStrict && CUT_COLON.test(text)) return again();
  const at = lineFinder(source);
  let builder: ValueBuilder | undefined;
  try {
    const events = parseEvents(text, { maxDepth: NESTING_MAX });
    if (events.length === 0) return undefined;
    builder = new ValueBuilder(text, events, input);
    const value = builder.read();
    const findings = builder.replaced.map(
      ({ offset, key, isByMerge }): YamlFinding => ({
        location: at(offset),
        is: isByMerge ? "merged_key" : "repeated_key",
        reason: isByMerge
          ? `has a \`<<\` that overrides the earlier key ${JSON.stringify(key)}, as in Kubernetes: write \`<<\` first to keep that value`
          : `is not YAML: the key ${JSON.stringify(key)} is repeated, and keys must be unique`,
      }),
    );
    return { value, findings, locate: locator(text, at) };
  } catch (error) {
    if (error instanceof InvalidValue) return invalid(at(builder?.offset ?? 0), error.message);
    if (!(error instanceof YAMLException)) throw error;
    const offset = Math.min(error.mark?.position ?? 0, text.trimEnd().length);
    if (error.reason.includes("maxDepth"))
      return invalid(at(offset), `is nested more than ${NESTING_MAX} levels deep`);
    return isStrict ? syntaxError(text, offset, error.reason, at) : again();
  }
}

function syntaxError(text: string, offset: number, reason: string, at: (offset: number) => string) {
  const { pos, message } = firstSyntaxError(text) ?? { pos: [offset], message: reason };
  // Text from a web page has these, and they look like spaces.
  const space = text.indexOf("\u00a0");
  const hint = space < 0 ? "" : `; ${at(space)} has a no-break space: write a plain one`;
  return invalid(at(pos[0]), `is not YAML: ${message}${hint}`);
}

/** Returns a function from an offset to `FILE:LINE`. */
function lineFinder({ location, text, line }: Source): (offset: number) => string {
  let breaks: number[] | undefined;
  return (offset) => {
    breaks ??= Array.from(text.matchAll(/\n/g), ({ index }) => index);
    return `${location}:${line + lowerBound(breaks, (at) => at < offset)}`;
  };
}

/** The first line that is neither blank, nor a comment, nor a document's marker. */
const FIRST_CONTENT = /^(?!(?:---|\.\.\.)?[ \t]*(?:#|$))/m;

/** Parses the document again at the first call, because few documents have a problem to locate. */
function locator(text: string, at: (offset: number) => string): YamlDocument["locate"] {
  let root: unknown;
  let offsets: ValueBuilder["offsets"];
  return (path) => {
    if (offsets === undefined) {
      const events = parseEvents(text, { maxDepth: NESTING_MAX });
      const builder = new ValueBuilder(text, events, { aliasedValues: 0 });
      offsets = builder.offsets = new Map();
      root = builder.read();
    }
    let node = root;
    let offset = text.search(FIRST_CONTENT);
    for (const part of path) {
      const inner = offsets.get(node)?.get(String(part));
      // An earlier offset lies in the anchor of an alias.
      if (inner === undefined || inner < offset) break;
      offset = inner;
      node = (node as Record<PropertyKey, unknown>)[part];
    }
    return at(offset);
  };
}
