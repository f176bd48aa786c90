// Tests the globs of a regex against its program.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { RegexBudget, RegexProgram } from "#agent/policy/match/regex-program.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import { ANY_IN_SEGMENT, ANY_TEXT, GlobTrie } from "./glob-trie.ts";
import { regexGlobs } from "./regex-globs.ts";

const PIECES =
  String.raw`a a b / / A ü . | ( ) ) (a|/) (a|b|1|-|) (?: (?i) (?i: (?P<n> (?= * + ? {2} {0} {0,2} {2,1} {1,} {1001} {01} {,2} { } [ ] [^ [^/] [^a] [+-1] [b-a] [\w-] [a-\d] [[:alpha:]] - ^ $ \b \z \w \W \d \S \/ \- \\ \ \Q \x2f \1`.split(
    " ",
  );
const patterns = fc
  .array(fc.constantFrom(...PIECES), { minLength: 1, maxLength: 5 })
  .map((pieces) => pieces.join(""));
const CHARS = ["", ..."abA/1-ü"];
const VALUES = new Set(CHARS.flatMap((a) => CHARS.flatMap((b) => CHARS.map((c) => a + b + c))));

test("only a usable regex has globs, and they match every value that it matches", () => {
  let matches = 0;
  fc.assert(
    fc.property(patterns, (pattern) => {
      const globs = regexGlobs(pattern);
      if (globs === undefined) return;
      const program = RegexProgram.compile(pattern);
      expect(program).toBeDefined();
      const trie = new GlobTrie(new Map([[0, globs]]));
      for (const value of VALUES) {
        if (!program?.matches(value, new RegexBudget())) continue;
        const found = new Int32Array(1);
        expect([value, trie.search(value, found), found[0]]).toEqual([value, true, 1]);
        matches++;
      }
    }),
    { numRuns: sampleSize(4_000), seed: 1 },
  );
  expect(matches).toBeGreaterThan(sampleSize(2_000));
});

test.each([
  ["^/api/v[0-9]+/(users|orders)/[^/]+$", "/api/v*/users/* /api/v*/orders/*"],
  ["(?i)/shop(/.*)?", "/shop /shop/**"],
  [String.raw`.*\.png`, "**.png"],
  ["/[a-z0-9-_]{1,63}/edit", "/*/edit"],
])("the globs of %s keep its literal text", (pattern, expected) => {
  const text = regexGlobs(pattern)?.join(" ");
  expect(text?.replaceAll(ANY_TEXT, "**").replaceAll(ANY_IN_SEGMENT, "*")).toBe(expected);
});

test("alternatives multiply only up to a bound, and too large a regex has no globs", () => {
  expect(regexGlobs("(a|b)".repeat(12))).toHaveLength(16);
  expect(regexGlobs("a*".repeat(400))).toBeUndefined();
});
