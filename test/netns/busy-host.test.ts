// On a busy host, nft can time out, and the guard's process can be late.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { runProgram } from "#agent/io/program.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import {
  applyGuard,
  guardDifferences,
  guardEndpoints,
  restrictToSupported,
} from "#agent/redirect/guard/guard.ts";
import { NO_OLDER } from "#agent/redirect/guard/ruleset.ts";
import { canRun, Lab, PEER } from "./support/lab.ts";
import { BACKENDS, inputFor, planned } from "./support/redirect-plan.ts";

const NFT = BACKENDS[2];
const ENDPOINTS = [[PEER.ip, 7_100]] as const;
const failure = (text: string) => ({ ok: false, error: expect.stringContaining(text) });

describe.skipIf(!canRun("busy-host"))("on a busy host", () => {
  let lab: Lab;
  const changed = planned(NFT, { endpoints: ENDPOINTS });
  const timingOut = (word: string): Runner => ({
    ...lab.runner,
    run: (argv, input) =>
      `${argv} ${input}`.includes(word)
        ? runProgram(["sleep", "60"], 1)
        : lab.runner.run(argv, input),
  });

  beforeAll(async () => {
    lab = await Lab.up();
    expect(await applyGuard(planned(NFT), NO_OLDER, lab.guard, lab.runner)).toMatchObject({
      ok: true,
    });
  });
  afterAll(() => lab.down());

  test.each<[string, string, (runner: Runner) => Promise<unknown>]>([
    ["the plan", "firewalld", (runner) => restrictToSupported(inputFor(NFT), runner)],
    ["the plan", "ironmesh_probe", (runner) => restrictToSupported(inputFor(NFT), runner)],
    ["a change", "ironmesh_probe", (runner) => applyGuard(changed, NO_OLDER, lab.guard, runner)],
    ["a comparison", "ironmesh_probe", (runner) => guardDifferences(planned(NFT), runner)],
    [
      "a new endpoint",
      "element",
      (runner) => guardEndpoints(ENDPOINTS, NO_OLDER, lab.guard, runner),
    ],
  ])("%s fails if nft times out on %s", async (_, word, step) => {
    expect(await step(timingOut(word))).toMatchObject(failure("nft timed out"));
  });

  test("the error names a late guard process, and the next change succeeds", async () => {
    const pids = await lab.guardPids();
    const change = () => applyGuard(changed, NO_OLDER, lab.guard, lab.runner);
    for (const pid of pids) process.kill(pid, "SIGSTOP");
    const late = await change();
    for (const pid of pids) process.kill(pid, "SIGCONT");
    expect(late).toMatchObject(failure("the process that holds the guard"));
    expect(await change()).toMatchObject({ ok: true, value: { weakness: undefined } });
  });
});
