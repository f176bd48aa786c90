// Derives globs that together match all that an RE2 regex matches: `/v[0-9]+/(a|b)` gives `/v*/a`
// and `/v*/b`. It reads only the common syntax, and is much cheaper than compiling the regex.
import { programSizeOf, tokensOf } from "#agent/api/schema/regex.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import { ANY_IN_SEGMENT, ANY_TEXT, type Glob, wildcardFor } from "./glob-trie.ts";

/** Further alternatives become a wildcard. */
const GLOBS_MAX = 16;
/** In characters and in instructions. Such a regex is within all limits of RE2 and of `apply`. */
const SIZE_MAX = 1_000;
const STEPS_PER_CHAR = 6;
const STEPS_PER_GLOB = 8;

type Globs = readonly Glob[];

/** Returns undefined for an unusable regex, and for rare syntax such as `\x41` or `[[:alpha:]]`. */
export function regexGlobs(pattern: string): Globs | undefined {
  if (pattern === "" || pattern.length > SIZE_MAX) return undefined;
  matchingSteps.total += STEPS_PER_CHAR * pattern.length;
  const tokens = tokensOf(pattern).toReversed();
  // Without a count, a token has at most three instructions.
  const mayBeLarge = pattern.includes("{") || 3 * tokens.length > SIZE_MAX;
  if (mayBeLarge && programSizeOf(pattern) > SIZE_MAX) return undefined;
  const globs = readAlternatives(tokens);
  return tokens.length === 0 ? globs : undefined;
}

/** Each reader pops its tokens, which are in reverse order. */
function readAlternatives(tokens: string[]): Globs | undefined {
  const globs: Glob[] = [];
  do {
    const sequence = readSequence(tokens);
    if (sequence === undefined) return undefined;
    matchingSteps.total += STEPS_PER_GLOB * sequence.length;
    globs.push(...sequence);
  } while (skip(tokens, "|"));
  return globs.length > GLOBS_MAX ? toWildcard(globs) : globs;
}

function readSequence(tokens: string[]): Globs | undefined {
  let heads: Globs = [""];
  let tail = "";
  while (peek(tokens) !== "" && peek(tokens) !== "|" && peek(tokens) !== ")") {
    // The trie ignores case, and `.` becomes ANY_TEXT, so no flag changes the globs.
    if (peek(tokens).length > 1 && /^\(\?[imsU]+\)$/.test(peek(tokens))) {
      tokens.pop();
      continue;
    }
    const atom = readAtom(tokens);
    const globs = atom && readRepetition(tokens, atom);
    if (globs === undefined) return undefined;
    if (globs.length === 1) tail += globs[0];
    else if (heads.length * globs.length > GLOBS_MAX) tail += toWildcard(globs)[0];
    else {
      heads = heads.flatMap((head) => globs.map((glob) => head + tail + glob));
      tail = "";
    }
  }
  return heads.map((head) => head + tail);
}

function readAtom(tokens: string[]): Globs | undefined {
  const token = tokens.pop() ?? "";
  // A regex matches bytes, and a glob characters.
  if (token >= "\x80") return [ANY_IN_SEGMENT];
  if (token.length === 1 && !"\\.+*?([^$".includes(token)) return [token];
  if (/^\[.+\]$/.test(token)) return classGlobs(token);
  if (/^(?:\.|\\[DSW])$/.test(token)) return [ANY_TEXT];
  if (/^\\[dsw]$/.test(token)) return [ANY_IN_SEGMENT];
  if (/^(?:[$^]|\\[AbBz])$/.test(token)) return [""];
  if (/^\\[ -/:-@[-`{-~]$/.test(token)) return [token.slice(1)];
  if (!/^\((?:\?[imsU]*:|\?P?<\w+>)?$/.test(token)) return undefined;
  const group = readAlternatives(tokens);
  return skip(tokens, ")") ? group : undefined;
}

function readRepetition(tokens: string[], atom: Globs): Globs | undefined {
  const token = peek(tokens);
  if (token.length > 1 && token.startsWith("{")) {
    const [min, max] = token.slice(1, -1).split(",");
    if (Number(min) > Number(max || min)) return undefined;
  } else if (token !== "?" && token !== "*" && token !== "+") return atom;
  tokens.pop();
  skip(tokens, "?");
  return token === "?" ? ["", ...atom] : toWildcard(atom);
}

const MEMBER = /\\[ -/:-@[-`{-~]|[^\\[\]]/.source;
/** `\d`, `\s` or `\w`, a range, or a member that starts no range. */
const CLASS_ITEM = new RegExp(String.raw`\\[dsw]|(${MEMBER})(?:-(${MEMBER})|(?!-.))`, "gy");

function classGlobs(token: string): Globs | undefined {
  const isNegated = token[1] === "^";
  const items = token.slice(isNegated ? 2 : 1, -1);
  let listsSlash = false;
  let length = 0;
  for (const [item, from = "a", to = from] of items.matchAll(CLASS_ITEM)) {
    if (from.slice(-1) > to.slice(-1)) return undefined;
    listsSlash ||= from.slice(-1) <= "/" && to.slice(-1) >= "/";
    length += item.length;
  }
  if (length === 0 || length < items.length) return undefined;
  return [listsSlash === isNegated ? ANY_IN_SEGMENT : ANY_TEXT];
}

const toWildcard = (globs: Globs): Globs => [wildcardFor(globs.join(""))];
const peek = (tokens: readonly string[]): string => tokens.at(-1) ?? "";
const skip = (tokens: string[], token: string): boolean =>
  peek(tokens) === token && tokens.pop() !== undefined;
