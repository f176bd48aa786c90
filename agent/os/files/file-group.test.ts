// Tests granting a group access to a file.
import { afterAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { chmodSync, chownSync, mkdtempSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isSkipped, NEEDS_ROOT } from "#test/support/base/skip.ts";
import { setGroupOfFile } from "./file-group.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-group-"));
afterAll(() => rmSync(directory, { recursive: true }));
const [OWN, FIRST, SECOND, USER] = [64_001, 64_002, 64_003, 64_004];

// test/vm/service.test.ts tests this as the agent's user.
test.skipIf(isSkipped("group of a file", NEEDS_ROOT))(
  "a file is accessible to exactly one group at a time",
  () => {
    const path = join(directory, "file");
    chmodSync(directory, 0o755);
    writeFileSync(path, "");
    chownSync(path, 0, OWN);
    chmodSync(path, 0o660);
    const admitted = (): readonly number[] =>
      [OWN, FIRST, SECOND].filter(
        (gid) => spawnSync("test", ["-r", path, "-a", "-w", path], { uid: USER, gid }).status === 0,
      );
    expect(admitted()).toEqual([OWN]);
    for (const group of [FIRST, SECOND, OWN]) {
      expect(setGroupOfFile(path, group).ok).toBe(true);
      expect(admitted()).toEqual([group]);
      expect(statSync(path).mode & 0o777).toBe(0o660);
    }
  },
);

test("setting the group of a missing file returns ENOENT", () => {
  expect(setGroupOfFile(join(directory, "absent"), FIRST)).toEqual({ ok: false, error: "ENOENT" });
});
