// Validates the RE2 regexes of resources, and bounds their cost by the size of the compiled program,
// as Envoy does (ADR 102). A regex matches bytes (docs/design/policies.md). The schemas share this
// file with agents, which load no schema.
import { RE2Set } from "re2js";
import { toByteString } from "#agent/base/bytes.ts";
import { messageOf } from "#agent/base/errors.ts";

const REGEX_LENGTH_MAX = 1_024;
/** In instructions, as programSizeOf() counts them. */
export const PROGRAM_SIZE_MAX = 1_024;
/** For regexSizeIn() of one resource, and for the sum in a namespace that writers edit. */
export const REGEX_SIZE_SUM_MAX = 32_768;
/** The parser needs about as long for a class such as `\pL` as for this many instructions. */
const UNICODE_CLASS_SIZE = 256;

/** Returns why the pattern is unusable, phrased to follow the field's name, or undefined. */
export function regexReason(pattern: string): string | undefined {
  if (pattern === "") return "must not be empty";
  if (pattern.length > REGEX_LENGTH_MAX)
    return `must be a regex of at most ${REGEX_LENGTH_MAX} characters`;
  // Both checks precede the parser, which expands repetitions and case-insensitive ranges.
  if (programSizeOf(pattern) > PROGRAM_SIZE_MAX)
    return `compiles to more than ${PROGRAM_SIZE_MAX} instructions: write \`+\` or \`*\` instead of large counts such as \`{1,500}\`, or split the regex`;
  if (tokensOf(pattern).some((token) => escapesIn(token).some(isBeyondByte)))
    return "must not have an escape above `\\xff`, because a regex matches bytes: write the character itself";
  try {
    new RE2Set().add(regexSourceOf(pattern));
    return undefined;
  } catch (error) {
    return `must be an RE2 regex: ${messageOf(error)}`;
  }
}

/**
 * The text to give to re2js: bytes, with a new name for each group. RE2 takes one name twice, but re2js
 * does not, and a rewrite refers to groups only by number.
 */
export const regexSourceOf = (pattern: string): string =>
  tokensOf(pattern)
    .map((token, i) => (/^\(\?P?<\w+>$/.test(token) ? `(?P<g${i}>` : token))
    .join("");

/**
 * The summed size of the regexes in a spec, which need not be valid. A regex counts at least as its
 * length, because parsing has a cost too. Counting stops above REGEX_SIZE_SUM_MAX.
 */
export function regexSizeIn(spec: unknown): number {
  let sum = 0;
  const pending = [spec];
  while (pending.length > 0 && sum <= REGEX_SIZE_SUM_MAX) {
    const value = pending.pop();
    if (typeof value !== "object" || value === null) continue;
    for (const pattern of patternsOf(value as Fields)) sum += sizeInSum(pattern);
    for (const inner of Object.values(value)) pending.push(inner);
  }
  return sum;
}

type Fields = Readonly<Record<string, unknown>>;

/** The fields of Istio's StringMatch and RegexRewrite, and of the Gateway API's matches. */
const patternsOf = ({ regex, match, type, value, service, method }: Fields): readonly unknown[] =>
  type === "RegularExpression" ? [value, service, method] : [regex, match];

/** A pattern that regexReason() rejects without parsing counts as no more than the largest. */
function sizeInSum(pattern: unknown): number {
  if (typeof pattern !== "string" || pattern.length > REGEX_LENGTH_MAX) return 0;
  return Math.max(toByteString(pattern).length, Math.min(programSizeOf(pattern), PROGRAM_SIZE_MAX));
}

/**
 * An upper bound of the number of instructions in the compiled program, without the two that every
 * program has. It takes linear time, and does not compile the pattern. The result for an invalid
 * pattern has no meaning.
 */
export function programSizeOf(pattern: string): number {
  /** The sizes of the enclosing groups up to their open parenthesis. */
  const outer: number[] = [];
  let size = 0;
  /** The size of the last atom or group, to which a repetition applies. */
  let last = 0;
  for (const token of tokensOf(pattern).filter((one) => !WITHOUT_INSTRUCTIONS.test(one))) {
    const repeated = repeatedSize(token, last);
    if (repeated !== undefined) {
      size += repeated - last;
      last = repeated;
    } else if (token === ")") {
      // Two captures, and a no-op in case the group is empty.
      last = size + 3;
      size = (outer.pop() ?? 0) + last;
    } else if (token.startsWith("(")) {
      outer.push(size);
      size = 0;
      last = 0;
    } else {
      const added = atomSize(token);
      size += added;
      last = token.startsWith("\\Q") ? 1 : added;
    }
    if (size > SIZE_CEILING) return SIZE_CEILING;
  }
  return outer.reduce((sum, one) => sum + one, size);
}

/** Flags such as `(?i)`, and an empty quotation. A repetition after them applies to the atom before. */
const WITHOUT_INSTRUCTIONS = /^\(.*\)$|^\\Q\\E$/;
/** Keeps the sizes of nested repetitions finite. */
const SIZE_CEILING = 2 ** 30;

const ESCAPE = /\\(?:[pPx]\{[^{}]*\}|[pP].|x..|[0-7]{1,3}|.)/gs;
const MEMBER = String.raw`(?:${ESCAPE.source}|[^\]])`;
/** A range takes its second member first, so `[+-[:a:]` has no named class. */
const CLASS_ITEM = String.raw`\[:\^?[a-z]+:\]|\\[dDsSwW]|(?=\\[pP])${MEMBER}|${MEMBER}(?:-${MEMBER})?`;
/** Splits a pattern exactly as RE2's parser does, or else a count could hide inside a token. */
const TOKEN = new RegExp(
  [
    String.raw`\\Q.*?(?:\\E|$)`, // a quotation
    ESCAPE.source,
    String.raw`\[\^?(?:\](?:-${MEMBER})?)?(?:${CLASS_ITEM})*(?:\]|$)`, // a class
    String.raw`\((?:\?P?<\w*>|\?[imsU-]*[:)])?`, // flags, or the start of a group
    String.raw`\{(?:0|[1-9]\d*)(?:,(?:0|[1-9]\d*)?)?\}`, // a count
    ".",
  ].join("|"),
  "gs",
);

/** Splits the bytes of a pattern into literals, escapes, classes, counts and operators. */
export const tokensOf = (pattern: string): readonly string[] =>
  toByteString(pattern).match(TOKEN) ?? [];

const escapesIn = (token: string): readonly string[] =>
  (token.length > 1 && !token.startsWith("\\Q") && token.match(ESCAPE)) || [];

const isBeyondByte = (escaped: string): boolean =>
  escaped.startsWith("\\x{") && Number.parseInt(escaped.slice(3), 16) > 0xff;

function atomSize(token: string): number {
  if (token.startsWith("\\Q")) return token.length;
  // An alternation takes a branch, and a no-op for each of its sides that is empty.
  if (token === "|") return 3;
  const classes = escapesIn(token).filter((escaped) => /^\\p/i.test(escaped));
  return Math.max(1, classes.length * UNICODE_CLASS_SIZE);
}

/** The size of an atom after the repetition. Undefined if the token is no repetition. */
function repeatedSize(token: string, size: number): number | undefined {
  if (token === "*") return size + 2;
  if (token === "+" || token === "?") return size + 1;
  if (token.length === 1 || !token.startsWith("{")) return undefined;
  const [min = 0, max = min] = token
    .slice(1, -1)
    .split(",")
    .map((n) => Math.min(Number(n), SIZE_CEILING));
  if (token.endsWith(",}")) return Math.max(1, min) * size + 2;
  return Math.max(1, max) * size + Math.max(0, max - min);
}
