// Tests the rule "use first, store afterwards, keep trying".
import { afterAll, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { blockDirectory, stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { STORE_RETRY_MS, type StateFiles } from "./state-files.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-state-files-"));
afterAll(() => rmSync(root, { recursive: true }));
let directory: string;
let clock: VirtualClock;
let files: StateFiles;
beforeEach(() => {
  directory = mkdtempSync(join(root, "state-"));
  clock = new VirtualClock();
  files = stateFilesIn(directory, clock);
});
const onDisk = (path: string): string | undefined =>
  existsSync(join(directory, path)) ? readFileSync(join(directory, path), "utf8") : undefined;

/** Lets the retry timer fire, and waits for the attempt that it starts. */
function retry(of: StateFiles): Promise<void> {
  const attempted = new Promise<void>((resolve) => of.watch(() => resolve()));
  clock.pass(STORE_RETRY_MS);
  return attempted;
}

test("a failed write is reported, read from memory, and retried with the latest content", async () => {
  const unblock = blockDirectory(join(directory, "keys"));
  expect(await files.store("keys/a", "one")).toBe(false);
  expect(await files.store("keys/a", "two")).toBe(false);
  expect(await files.read("keys/a", 100)).toBe("two");
  expect(files.problem).toBe(`cannot store keys/a in ${directory}: ENOTDIR: not a directory`);
  await retry(files);
  unblock();
  await retry(files);
  expect([onDisk("keys/a"), files.problem, files.unstored]).toEqual(["two", undefined, []]);
});

test("a failing file does not block other files", async () => {
  blockDirectory(join(directory, "keys"));
  void files.store("keys/a", "one");
  expect(await files.store("b", "two")).toBe(true);
  expect(files.failed).toEqual(["keys/a"]);
});

test("a group stops at its first failure, so a removal waits for the file that replaces it", async () => {
  await files.store("log", "old");
  const unblock = blockDirectory(join(directory, "new"));
  await files.storeGroup("all", [{ path: "new/a", text: "new" }, { path: "log" }]);
  expect([onDisk("log"), files.has("log"), files.has("new/a")]).toEqual(["old", false, true]);
  unblock();
  expect(await files.names("new")).toEqual(["a"]);
  await files.flush();
  expect([onDisk("log"), onDisk("new/a")]).toEqual([undefined, "new"]);
});

test("an unchanged file is not written again", async () => {
  await files.store("a", "one");
  const { ino } = statSync(join(directory, "a"));
  await files.store("a", "one");
  expect(statSync(join(directory, "a")).ino).toBe(ino);
});

test("a paused process writes nothing, and its successor stores the inherited content", async () => {
  await files.store("a", "old");
  await files.pause();
  expect(await files.store("a", "new")).toBe(false);
  await files.flush();
  const successor = stateFilesIn(directory, clock, JSON.parse(JSON.stringify(files.unstored)));
  expect([onDisk("a"), await successor.read("a", 100)]).toEqual(["old", "new"]);
  await retry(successor);
  expect([onDisk("a"), successor.problem]).toEqual(["new", undefined]);
});

test("after a failed upgrade, the content from the pause is stored", async () => {
  await files.pause();
  await files.store("a", "new");
  const attempted = new Promise<void>((resolve) => files.watch(() => resolve()));
  files.resume();
  await attempted;
  expect(onDisk("a")).toBe("new");
});
