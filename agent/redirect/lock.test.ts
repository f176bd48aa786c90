// Tests the lock that serialises changes of the redirect rules.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { withRedirectLock } from "./lock.ts";

const busy = (reason: string): never => {
  throw new Error(reason);
};

test.skipIf(isSkipped("the lock", needsProgram("flock")))(
  "a change starts only after the previous one has ended, in any process",
  async () => {
    const directory = mkdtempSync(join(tmpdir(), "change-alone-"));
    const lock = { path: join(directory, "guard"), uid: 0 };
    const seen: string[] = [];
    // A lock belongs to the open file, so two calls here behave like two processes.
    const first = withRedirectLock(
      lock,
      async () => {
        const second = withRedirectLock(lock, async () => void seen.push("second"), busy);
        const other = Bun.spawnSync(["flock", "--nonblock", directory, "true"]);
        seen.push(`another process: ${other.exitCode}`);
        await new Promise((resolve) => setTimeout(resolve, 30));
        seen.push("first");
        return { second };
      },
      busy,
    );
    await (await first).second;
    expect(seen).toEqual(["another process: 1", "first", "second"]);
    rmSync(directory, { recursive: true });
  },
);

test("a failed change releases the lock, and a host without a state directory needs none", async () => {
  const directory = mkdtempSync(join(tmpdir(), "change-alone-"));
  const lock = { path: join(directory, "guard"), uid: 0 };
  const failing = withRedirectLock(lock, () => Promise.reject(new Error("no")), busy);
  await expect(failing).rejects.toThrow("no");
  expect(await withRedirectLock(lock, async () => "done", busy)).toBe("done");
  rmSync(directory, { recursive: true });
  expect(await withRedirectLock(lock, async () => "done", busy)).toBe("done");
});

test("a change does not run while another process keeps the lock", async () => {
  const directory = mkdtempSync(join(tmpdir(), "change-alone-"));
  const lock = { path: join(directory, "guard"), uid: 0 };
  const second = () =>
    withRedirectLock(
      lock,
      async () => "changed",
      (reason) => reason,
      20,
    );
  expect(await withRedirectLock(lock, second, busy)).toContain(`locks ${directory}`);
  rmSync(directory, { recursive: true });
});
