// Tests the regex matcher and the bound of a program's size against re2js, and the budget.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { RE2JS } from "re2js";
import { programSizeOf, regexReason } from "#agent/api/schema/regex.ts";
import { readText, toByteString } from "#agent/base/bytes.ts";
import { propertyRuns, sampleSize } from "#test/support/base/full-tier.ts";
import { RegexBudget, RegexProgram } from "./regex-program.ts";

const PIECES =
  String.raw`a b A ü . | ( ) ) (?: (?i) (?i: (?s) (?m) (?P<n> * + ? {2} {0} {1,3} {2,} {01} {,2} { [ ] [^ [a-b] [[:alpha:]] [: :] - ^ $ \b \B \n \w \d \( \] \\ \Q \E \x61 \x{61} \141`.split(
    " ",
  );
const patterns = fc
  .array(fc.constantFrom(...PIECES), { minLength: 1, maxLength: 9 })
  .map((pieces) => pieces.join(""));
const values = fc.string({ unit: fc.constantFrom(..."aabA1 \nü]"), maxLength: 4 });

test("a program matches what re2js matches, and is no larger than its bound", () => {
  let matches = 0;
  fc.assert(
    fc.property(patterns, fc.array(values, { minLength: 8 }), (pattern, some) => {
      const program = RegexProgram.compile(pattern);
      if (program === undefined) return;
      expect(program.size - 2).toBeLessThanOrEqual(Math.max(1, programSizeOf(pattern)));
      if (pattern.split("(?P<n>").length > 2) return; // re2js rejects a repeated name: see regexSourceOf()
      const reference = RE2JS.compile(toByteString(pattern));
      for (const value of some) {
        const isMatch = reference.matches(toByteString(value));
        expect([value, program.matches(value, new RegexBudget())]).toEqual([value, isMatch]);
        if (isMatch) matches++;
      }
    }),
    propertyRuns(4_000),
  );
  expect(matches).toBeGreaterThan(sampleSize(100));
});

test("literals and classes match the same bytes as in re2js, with and without case", () => {
  const atoms = String.raw`k S @ \xb5 \xd7 \xe9 \xff \570 \777 . [^/] [Kk] \pL \W`.split(" ");
  const bytes = Array.from({ length: 256 }, (_, byte) => readText(Uint8Array.of(byte), 0, 1));
  for (const pattern of atoms.flatMap((atom) => [atom, `(?is)${atom}`])) {
    const program = RegexProgram.compile(pattern);
    const reference = RE2JS.compile(pattern);
    const differing = bytes.filter(
      (byte) => program?.matches(byte, new RegexBudget()) !== reference.matches(toByteString(byte)),
    );
    expect([pattern, differing]).toEqual([pattern, []]);
  }
});

test("a regex is limited by its program, not by its text", () => {
  const uuid = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}";
  for (const pattern of [uuid, "a{1000}", ".{1,255}", "a".repeat(1_024), "\\pL+", "[(]{900}"])
    expect([pattern, regexReason(pattern)]).toEqual([pattern, undefined]);
  for (const pattern of [
    "a{600}b{600}",
    "(ab){400}",
    "(a{30}b{30}){30}",
    ".{1,600}",
    "\\pL{5}",
    "[+-[:a:]a{600}b{600}]",
  ])
    expect(regexReason(pattern)).toStartWith("compiles to more than 1024 instructions");
  expect(regexReason("[a-\\x{100}]")).toContain("a regex matches bytes");
});

test("a simple regex matches the longest value that a head can have", () => {
  const cookie = `${"other=1; ".repeat(6_500)}user=ann`;
  expect(
    RegexProgram.compile("^(.*?; )?(user=ann)(;.*)?$")?.matches(cookie, new RegexBudget()),
  ).toBe(true);
});

test("all matches of a request share one budget, which a later, longer value does not restore", () => {
  const program = RegexProgram.compile("(?:.*a){20}");
  const budget = new RegexBudget();
  const results = Array.from({ length: 100 }, () => program?.matches("a".repeat(100), budget));
  expect([results[0], results.at(-1), budget.isExceeded]).toEqual([true, false, true]);
  expect(program?.matches("a".repeat(1_000), budget)).toBe(false);
  budget.reset();
  expect(program?.matches("a".repeat(1_000), budget)).toBe(true);
});
