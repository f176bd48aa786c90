import { expect, test } from "bun:test";
import * as z from "zod";
import { zodFacts } from "../readers/format.ts";
import {
  below,
  CLOSED,
  type Fact,
  factsOf,
  linesOf,
  OUTPUT,
  readLines,
  writeLines,
} from "./facts.ts";
import { findIncompatibilities, findUnreviewed, type Review } from "./incompatibilities.ts";

const ack = z.object({ type: z.literal("ack"), version: z.int() });
const hello = z.object({
  type: z.literal("hello"),
  host: z.string().max(128),
  mode: z.enum(["on", "off"]).optional(),
});

function recordOf(variants: readonly z.ZodObject[], ...markers: readonly string[]): string[] {
  const facts = [...zodFacts(z.union(variants)), ...markers.map((one): Fact => ["", one])];
  return linesOf(below("message", facts));
}

const HELLO = "message(type=hello)";
const withHello = (fields: z.ZodRawShape) => [ack, hello.extend(fields)];

test("a schema gives one line for each field, and the file gives the same lines back", () => {
  const lines = recordOf([ack, hello], CLOSED);
  expect(lines).toEqual([
    "message(type=ack).version: integer",
    `${HELLO}.host: string maxLength=128`,
    `${HELLO}.mode?: "off" | "on"`,
    "message: closed",
  ]);
  expect(readLines(writeLines(lines))).toEqual(lines);
});

// The change, its new variants, and the findings for a lenient reader and for a strict one.
const CHANGES: readonly [string, z.ZodObject[], string[], string[]?][] = [
  ["an optional field", withHello({ a: z.int().optional() }), [], [`added ${HELLO}.a?`]],
  ["an optional object", withHello({ a: ack.optional() }), [], [`added ${HELLO}.a?`]],
  [
    "a message",
    [ack, hello, ack.extend({ type: z.literal("bye") })],
    [],
    ["added message(type=bye)"],
  ],
  [
    "a name",
    withHello({ mode: z.enum(["on", "off", "auto"]).optional() }),
    [],
    [`added ${HELLO}.mode?`],
  ],
  ["a required field", withHello({ a: z.int() }), [`required ${HELLO}.a`]],
  ["a required object", withHello({ a: ack }), [`required ${HELLO}.a`]],
  ["a removed field", [ack, hello.omit({ host: true })], [`removed ${HELLO}.host`]],
  ["a removed name", withHello({ mode: z.enum(["on"]).optional() }), [`changed ${HELLO}.mode?`]],
  ["another bound", withHello({ host: z.string().max(256) }), [`changed ${HELLO}.host`]],
  ["null", withHello({ host: hello.shape.host.nullable() }), [`changed ${HELLO}.host`]],
  [
    "a new default",
    withHello({ mode: hello.shape.mode.default("on") }),
    [`changed ${HELLO}.mode?`],
  ],
];

function found(variants: readonly z.ZodObject[], ...markers: readonly string[]): string[] {
  const [before, after] = [recordOf([ack, hello], ...markers), recordOf(variants)];
  return findIncompatibilities(factsOf(before), factsOf(after)).map(
    ({ is, path }) => `${is} ${path}`,
  );
}

test.each(CHANGES.map((one) => [one[0], one] as const))(
  "the comparison judges %s by the previous release's reader",
  (_, [, variants, lenient, strict = lenient]) => {
    expect(found(variants)).toEqual(lenient);
    expect(found(variants, CLOSED)).toEqual(strict);
  },
);

test("output for users may gain a required field, but not lose one", () => {
  expect(found(withHello({ a: z.int() }), OUTPUT)).toEqual([]);
  expect(found(withHello({ host: hello.shape.host.optional() }), OUTPUT)).toEqual([
    `removed ${HELLO}.host`,
  ]);
});

const unreviewed = (variants: z.ZodObject[], reviews: Review[], changelog = "") =>
  findUnreviewed(
    { previous: recordOf([ack, hello], CLOSED), current: recordOf(variants) },
    reviews,
    changelog,
  );
const containing = (text: string) => [expect.stringContaining(text)];

test("a break passes only with a review of its own path and its words in the changelog", () => {
  const variants = [ack, hello.omit({ host: true })];
  const paths = [`${HELLO}.host`];
  const review = { paths, reason: "unused", changelog: "no host" };
  expect(unreviewed(variants, [])).toEqual(containing(`${HELLO}.host is gone`));
  expect(unreviewed(variants, [{ paths, olderPeer: "ignores it" }])).toEqual(containing("is gone"));
  expect(unreviewed(variants, [{ ...review, paths: ["message"] }], "no host")).toHaveLength(2);
  expect(unreviewed(variants, [review])).toEqual(containing("CHANGELOG.md lacks"));
  expect(unreviewed(variants, [review], "A hello has no host.")).toEqual([]);
});

test("a review of an addition passes only while the addition exists", () => {
  const reviews = [{ paths: [`${HELLO}.a?`], olderPeer: "never receives it" }];
  expect(unreviewed(withHello({ a: z.int().optional() }), reviews)).toEqual([]);
  expect(unreviewed([ack, hello], reviews)).toEqual(containing("needs no review"));
});

test("a renamed path must keep its values", () => {
  const previous = ["mux(FRAME)(open): 1"];
  const reviews = [{ renamed: "mux(FRAME)", to: "mux(KIND)" }];
  expect(findUnreviewed({ previous, current: ["mux(KIND)(open): 1"] }, reviews, "")).toEqual([]);
  expect(findUnreviewed({ previous, current: ["mux(KIND)(open): 2"] }, reviews, "")).toEqual(
    containing("mux(KIND)(open) has changed"),
  );
});
