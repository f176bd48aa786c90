import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { compareReleases, isTooOld, PREVIOUS_VERSION, VERSION } from "./release.ts";

test("the version is that of package.json, and follows the previous release", () => {
  expect(VERSION).toBe(JSON.parse(readFileSync("package.json", "utf8")).version);
  expect(compareReleases(VERSION, PREVIOUS_VERSION)).toBeGreaterThan(0);
});

test("releases are ordered by number, and a patch or a build counts as its release", () => {
  const ordered = ["", "0.2.0", "0.10.0", "1.0.0"];
  expect(ordered.toReversed().toSorted(compareReleases)).toEqual(ordered);
  expect(compareReleases("0.2.7", "0.2.0+20270108125331-1f0c9a77")).toBe(0);
});

test("only a program from before the previous release is too old", () => {
  expect(["0.0.9", "x", PREVIOUS_VERSION, VERSION, "99.0.0"].filter(isTooOld)).toEqual([
    "0.0.9",
    "x",
  ]);
});
