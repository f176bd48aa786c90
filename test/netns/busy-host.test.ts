// On a busy host, firewall programs can time out, and the guard's process can be late.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { runProgram } from "#agent/io/program.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { applyGuarded, guardedStatus, removeGuarded } from "#agent/redirect/guard/apply.ts";
import { chooseBackend } from "#agent/redirect/guard/capabilities.ts";
import { NO_OLDER } from "#agent/redirect/guard/commands.ts";
import { listPortConflicts } from "#agent/redirect/guard/exemptions.ts";
import {
  applyGuard,
  guardDifferences,
  guardEndpoints,
  restrictToSupported,
} from "#agent/redirect/guard/guard.ts";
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
    ["the choice of a backend", "list,tables", chooseBackend],
    ["the list of port conflicts", "wildcard", listPortConflicts],
    ["the list of port conflicts", "ironmesh_guard", listPortConflicts],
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

  test("a killed ipset does not select nft", async () => {
    expect(await chooseBackend(timingOut("ipset"))).toMatchObject(failure("timed out"));
  });

  const plan = planned(BACKENDS[0], { endpoints: ENDPOINTS });
  const apply = (runner: Runner, wanted = plan) =>
    applyGuarded(wanted, undefined, lab.guard, runner);

  test.each(["-6,route,show", "ipset,save", "tcp_syncookies", "address,show", "fwmark_accept"])(
    "a repair fails, and removes nothing, if %s times out",
    async (word) => {
      expect(await apply(lab.runner)).toMatchObject({ ok: true });
      const repaired = await apply(timingOut(word));
      expect(await guardedStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
      expect(repaired).toMatchObject(failure("timed out"));
    },
  );

  test.each(["ipset,list", "ip6tables"])("a removal fails if %s times out", async (word) => {
    expect(await removeGuarded(lab.guard, timingOut(word))).toMatchObject(failure("timed out"));
  });
});
