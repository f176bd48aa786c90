import { expect } from "bun:test";
import { spawn } from "node:child_process";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { testIf } from "#test/support/base/test-if.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { createIncludeFile, INCLUDE_FD, sendByInclude } from "./nft-include.ts";

const test = testIf(await canRun("a container's nft"));

test("a command never goes to the nft of a container whose pipe has the same path", async () => {
  const directory = mkdtempSync(`${tmpdir()}/nft-include-`);
  const script = `mount -t tmpfs none pipes; mkfifo pipes/guard; exec ./nft 60 0<>pipes/guard`;
  Bun.spawnSync(["sh", "-c", "mkdir pipes; mkfifo pipes/guard"], { cwd: directory });
  symlinkSync("/bin/sleep", `${directory}/nft`);
  const [file, pipe] = [createIncludeFile() ?? -1, openSync(`${directory}/pipes/guard`, "r+")];
  const stdio = [...Array<"ignore">(INCLUDE_FD).fill("ignore"), file];
  const other = spawn("unshare", ["--mount", "sh", "-ec", script], { cwd: directory, stdio });
  try {
    await eventually("it runs", () => readFileSync(`/proc/${other.pid}/comm`, "utf8") === "nft\n");
    expect(await sendByInclude(pipe, "add table inet ours", async () => {})).toBe(false);
    expect(readFileSync(`/proc/${other.pid}/fd/${INCLUDE_FD}`, "utf8")).toBe("");
  } finally {
    other.kill();
    for (const fd of [file, pipe]) closeSync(fd);
    rmSync(directory, { recursive: true });
  }
});
