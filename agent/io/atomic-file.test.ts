import { afterAll, expect, test } from "bun:test";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { copyAtomicSync, writeAtomicSync } from "./atomic-file.ts";

const root = mkdtempSync(join(tmpdir(), "atomic-file-"));
afterAll(() => rmSync(root, { recursive: true }));
const newPath = (): string => join(mkdtempSync(join(root, "case-")), "file");

test.each([
  [{}, 0o600],
  [{ mode: 0o644 }, 0o644],
  [{ mode: "umask" }, 0o640],
] as const)("%o sets the mode under a umask of 027", (options, mode) => {
  const path = newPath();
  writeFileSync(path, "old", { mode: 0o777 });
  const before = process.umask(0o027);
  try {
    writeAtomicSync(path, "new", options);
  } finally {
    process.umask(before);
  }
  expect([readFileSync(path, "utf8"), statSync(path).mode & 0o777]).toEqual(["new", mode]);
});

test("a symlink is replaced, and its target stays unchanged", () => {
  const [path, target] = [newPath(), newPath()];
  writeFileSync(target, "target");
  symlinkSync(target, path);
  writeAtomicSync(path, "new");
  expect([readFileSync(path, "utf8"), readFileSync(target, "utf8")]).toEqual(["new", "target"]);
});

test("a failed write leaves no temporary file", () => {
  const path = newPath();
  mkdirSync(path);
  expect(() => writeAtomicSync(path, "new")).toThrow();
  expect(readdirSync(join(path, ".."))).toEqual(["file"]);
});

test("a copy removes the temporary file of an interrupted copy, and no other file", () => {
  const [source, path] = [newPath(), newPath()];
  for (const file of [source, `${path}.1234.draft`, `${path}s.draft`]) writeFileSync(file, "x");
  copyAtomicSync(source, path, 0o755);
  expect(readdirSync(join(path, "..")).sort()).toEqual(["file", "files.draft"]);
});
