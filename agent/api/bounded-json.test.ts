// Tests the limits of JSON texts, and compares the parse in steps with JSON.parse().
import { expect, test } from "bun:test";
import fc from "fast-check";
import { tryParseJson } from "#agent/base/format/json.ts";
import { parseBoundedJson } from "./bounded-json.ts";
import { INPUT_VALUES_MAX } from "./input-limits.ts";

const parse = (text: string, pause?: () => Promise<void>) =>
  parseBoundedJson(text, INPUT_VALUES_MAX, pause);
/** It ends a step. */
const LARGE = `[${"0,".repeat(20_000)}0]`;

test("a text that is parsed in steps gives the result of JSON.parse, also after damage", async () => {
  const piece = fc.constantFrom("", "", ",", "]", "[", "}", "{", '"', "\\", " ", ":");
  const json = fc.json({ maxDepth: 3 });
  const part = fc.tuple(piece, json, piece).map((all) => all.join(""));
  const texts = fc.tuple(json, fc.oneof(json, part), json, fc.nat(3)).map(([a, b, c, shape]) => {
    const list = `[${a},${LARGE},${b}]`;
    const fields = `{"__proto__":[${c}],"a":[],"a":${list},"b":${c}}`;
    return [list, fields, `{"a":{"b":${list}}}`, `{"a":[${LARGE},],"b":${b}}`][shape] ?? "";
  });
  await fc.assert(
    fc.asyncProperty(texts, async (text) => {
      expect(JSON.stringify(await parse(text))).toBe(
        JSON.stringify({ ok: true, value: tryParseJson(text) }),
      );
    }),
    { numRuns: 200 },
  );
});

test("each limit is named, and strings do not count", async () => {
  const list = (item: string, length: number) => `[${Array(length).fill(item).join(",")}]`;
  const names = (_: unknown, i: number) => Array.from({ length: 45_000 }, (_, j) => `${i}-${j}`);
  for (const [text, error] of [
    [`{"documents":${list("{}", 50_001)}}`, "has a list of more than 50000 items"],
    [`{"documents":[${list("1", 100_001)}]}`, "has an item with more than 100000 values"],
    [`{"a":{"b":${list("1", 100_001)}}}`, "has an item with more than 100000 values"],
    [list(LARGE, 200), "has more than 4000000 values"],
    [JSON.stringify(Array(20).fill(0).map(names)), "has more than 750000 different strings"],
    ["[".repeat(101), "is nested more than 100 levels deep"],
  ] as const)
    expect(await parse(text)).toEqual({ ok: false, error });
  expect((await parse(JSON.stringify([`\\"${"[,".repeat(300_000)}`]))).ok).toBe(true);
});

test("a large text pauses after each step", async () => {
  let pauses = 0;
  await parse(`{"documents":[${Array(10).fill(LARGE).join(",")}]}`, async () => void pauses++);
  expect(pauses).toBe(1 + 10);
});
