// Tests how a program that cannot start is reported. The guard's probes depend on the difference.
import { expect, spyOn, test } from "bun:test";
import { EventEmitter } from "node:events";
import { PassThrough } from "node:stream";
import { runProgram } from "./program.ts";

test.each([
  ["ENOENT", 127, undefined],
  ["EACCES", 126, undefined],
  ["EAGAIN", 126, true],
  ["ENOMEM", 126, true],
  ["EMFILE", 126, true],
  ["ENFILE", 126, true],
] as const)(
  "a start that fails with %s has code %d, and isKilled %p",
  async (errno, code, isKilled) => {
    const [stdin, stdout, stderr] = [new PassThrough(), new PassThrough(), new PassThrough()];
    const child = Object.assign(new EventEmitter(), { stdin, stdout, stderr });
    // No limit of processes applies to root, so the test supplies the error.
    using _ = spyOn(process.getBuiltinModule("node:child_process"), "spawn").mockReturnValue(
      child as never,
    );
    const running = runProgram(["nft"], 1_000);
    child.emit("error", Object.assign(new Error(`spawn nft ${errno}`), { code: errno }));
    const result = await running;
    expect([result.code, result.isKilled]).toEqual([code, isKilled]);
  },
);
