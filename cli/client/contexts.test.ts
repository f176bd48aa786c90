// Tests the contexts file, which stores the servers and tokens that meshctl is logged in to.
import { expect, test } from "bun:test";
import { chmodSync, mkdtempSync, readdirSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { chooseContext, contextsFile, readContexts, writeContext } from "./contexts.ts";

const context = (server: string) => ({ server, caPem: "PEM", token: "secret-token" });
const freshFile = (): string =>
  join(mkdtempSync(join(tmpdir(), "ironmesh-cli-")), "sub", "contexts.json");

test("contexts are stored in a file that only its owner can read, and the last written is current", () => {
  const file = freshFile();
  writeContext(file, "one", context("https://one:15010"));
  writeContext(file, "two", context("https://two:15010"));
  expect(statSync(file).mode & 0o777).toBe(0o600);
  expect(statSync(dirname(file)).mode & 0o777).toBe(0o700);
  expect(readdirSync(dirname(file))).toEqual(["contexts.json"]);
  const env = { IRONMESH_CONFIG: file };
  expect(chooseContext(env, undefined).server).toBe("https://two:15010");
  expect(chooseContext(env, "one").server).toBe("https://one:15010");
  expect(chooseContext({ ...env, IRONMESH_CONTEXT: "one" }, undefined).server).toBe(
    "https://one:15010",
  );
  expect(() => chooseContext(env, "three")).toThrow("known are one, two");
  expect(() => chooseContext(env, "toString")).toThrow("there is no context");
});

test("a contexts file that other users can read is rejected", () => {
  const file = freshFile();
  writeContext(file, "one", context("https://one:15010"));
  chmodSync(file, 0o644);
  expect(() => readContexts(file)).toThrow("others may read it");
});

test("a damaged contexts file is reported, not overwritten", () => {
  const file = freshFile();
  writeContext(file, "one", context("https://one:15010"));
  for (const text of ["", "{", "[]", '{"contexts":{"one":{"server":1}}}']) {
    writeFileSync(file, text);
    expect(() => writeContext(file, "two", context("https://two:15010"))).toThrow("is damaged");
  }
});

test("the contexts file's path follows XDG_CONFIG_HOME and IRONMESH_CONFIG", () => {
  expect(contextsFile({ HOME: "/h" })).toBe("/h/.config/ironmesh/contexts.json");
  expect(contextsFile({ HOME: "/h", XDG_CONFIG_HOME: "/x" })).toBe("/x/ironmesh/contexts.json");
  expect(contextsFile({ HOME: "/h", IRONMESH_CONFIG: "/c.json" })).toBe("/c.json");
});
