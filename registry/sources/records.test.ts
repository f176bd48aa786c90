// Tests the readers of RecordIO streams and of newline-delimited streams.
import { expect, test } from "bun:test";
import { readLines, readRecords } from "./records.ts";

async function* chunksOf(...texts: readonly (string | Buffer)[]): AsyncIterable<Buffer> {
  for (const text of texts) yield Buffer.from(text);
}
const textsOf = async (records: AsyncIterable<Buffer>) =>
  (await Array.fromAsync(records)).map(String);

test("records are the same at every split point, and their length counts bytes", async () => {
  const stream = Buffer.from("4\né\n!0\n12\n123456789012");
  for (let at = 0; at <= stream.length; at++)
    expect(
      await textsOf(readRecords(chunksOf(stream.subarray(0, at), stream.subarray(at)), 100)),
    ).toEqual(["é\n!", "", "123456789012"]);
});

test.each([
  ["<html>", "not in RecordIO format"],
  ["\n", "not in RecordIO format"],
  ["-1\n", "not in RecordIO format"],
  ["0".repeat(21), "not in RecordIO format"],
  ["101\n", "larger than 100 bytes"],
  ["5\nab", "ended inside"],
])("the stream %j is rejected", (text, reason) =>
  expect(textsOf(readRecords(chunksOf(text), 100))).rejects.toThrow(reason),
);

test("lines are the same at every split point, and an unfinished one is dropped", async () => {
  const stream = Buffer.from("é\n\ntwo\nthr");
  for (let at = 0; at <= stream.length; at++)
    expect(
      await textsOf(readLines(chunksOf(stream.subarray(0, at), stream.subarray(at)), 100)),
    ).toEqual(["é", "two"]);
  await expect(textsOf(readLines(chunksOf("abc", "def"), 5))).rejects.toThrow("larger");
});
