// Tests canary upgrades, pinning and rollback of builds. Each BuildSwitch represents one process of
// a host. They share real links in a temporary directory.

import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { parseOrder } from "#agent/control/admin/server-queries.ts";
import { findBuilds } from "#agent/os/process/builds.ts";
import { agentFacts } from "#test/support/base/check-facts.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  BuildSwitch,
  healthProblemOf,
  PROVEN_AFTER_MS,
  REVERT_AGAIN_MS,
  REVERT_GRACE_MS,
} from "./build-switch.ts";

const directory = mkdtempSync(join(tmpdir(), "im-builds-"));
afterAll(() => rmSync(directory, { recursive: true }));

class Host {
  readonly clock = new VirtualClock();
  readonly root = mkdtempSync(join(directory, "host-"));
  readonly processes: BuildSwitch[] = [];
  readonly killed: number[] = [];
  isStartable = true;
  isAlive = true;
  isStuck = false;
  problem: string | undefined;

  constructor() {
    this.install("1.0");
    this.run(this.pathOf("1.0"));
    this.install("2.0");
  }
  pathOf = (build: string): string => join(this.root, "builds", build, "meshctl");

  install(build: string): void {
    mkdirSync(join(this.root, "builds", build), { recursive: true });
    writeFileSync(this.pathOf(build), "");
    rmSync(join(this.root, "installed"), { force: true });
    symlinkSync(`builds/${build}`, join(this.root, "installed"));
  }

  buildsAt = (path: string) => findBuilds({ root: this.root, stateDir: this.root }, path);

  /** Creates a process that does not serve yet. */
  load(executable: string, canaryMs?: number): BuildSwitch {
    return new BuildSwitch(
      { canaryMs },
      {
        clock: this.clock,
        timers: this.clock,
        log: SILENT_LOG,
        healthProblem: () => this.problem,
        builds: this.buildsAt(executable),
        start: async (target) => {
          if (this.isStuck) await new Promise(() => {});
          return this.isStartable
            ? ok(this.run(target?.executable ?? executable, target?.canaryMs))
            : err("it ended with 1");
        },
        signal: (pid, signal) => (signal === 0 ? this.isAlive : this.killed.push(pid) > 0),
      },
    );
  }

  run(executable: string, canaryMs?: number): number {
    const started = this.load(executable, canaryMs);
    started.begin();
    return this.processes.push(started);
  }

  get agent(): BuildSwitch {
    return this.processes.at(-1) as BuildSwitch;
  }
  get pinned(): string | undefined {
    return this.buildsAt(this.pathOf("1.0"))?.read("pinned");
  }

  async wait(ms: number): Promise<void> {
    for (let left = ms; left > 0; left -= 250) {
      this.clock.pass(250);
      for (let i = 0; i < 10; i++) await undefined;
    }
  }

  /** Starts a canary. The returned function reports whether the old process may end. */
  async try(): Promise<() => boolean> {
    const old = this.agent;
    expect(old.order({ action: "try", build: "2.0", canarySeconds: 10 }).ok).toBe(true);
    await this.wait(250);
    let hasEnded = false;
    void old.until(Promise.resolve()).then(() => {
      hasEnded = true;
    });
    return () => hasEnded;
  }
}

test("a canary does not move the pin, and `promote` moves it and ends the old process", async () => {
  const host = new Host();
  const hasOldEnded = await host.try();
  await host.wait(1_000);
  expect(host.agent.status).toMatchObject({
    running: "2.0",
    previous: "1.0",
    canarySecondsLeft: 9,
  });
  expect([host.pinned, hasOldEnded()]).toEqual(["1.0", false]);
  expect(host.agent.order({ action: "promote", build: "2.0" }).ok).toBe(true);
  await host.wait(60_000);
  expect([host.pinned, hasOldEnded(), host.killed]).toEqual(["2.0", true, []]);
  expect(host.agent.status).toMatchObject({ running: "2.0", canarySecondsLeft: undefined });
});

test("a reload keeps the running build although another is installed", async () => {
  const host = new Host();
  expect((await host.agent.reload()).ok).toBe(true);
  expect(host.processes).toHaveLength(2);
  expect(host.agent.status).toMatchObject({ running: "1.0", installed: "2.0" });
  expect(host.pinned).toBe("1.0");
});

test("a canary refuses a reload, which would pin it, and still rolls back", async () => {
  const host = new Host();
  await host.try();
  expect(await host.agent.reload()).toEqual(err(expect.stringContaining("already running")));
  await host.wait(60_000);
  expect([host.agent.running, host.pinned]).toEqual(["1.0", "1.0"]);
});

test("an unconfirmed canary rolls back at its deadline", async () => {
  const host = new Host();
  await host.try();
  await host.wait(60_000);
  expect(host.agent.status).toMatchObject({ running: "1.0", installed: "2.0" });
  expect([host.pinned, host.killed]).toEqual(["1.0", []]);
});

test("the old process kills a build that hangs in its rollback", async () => {
  const host = new Host();
  const hasOldEnded = await host.try();
  host.isStuck = true;
  await host.wait(10_000 + REVERT_GRACE_MS - 500);
  expect(host.killed).toEqual([]);
  await host.wait(1_000);
  expect([host.killed, hasOldEnded(), host.pinned]).toEqual([[2], true, "1.0"]);
});

test("a canary keeps serving while the previous build fails to start, and rolls back once it starts", async () => {
  const host = new Host();
  await host.try();
  host.isStartable = false;
  await host.wait(10_000 + 3 * REVERT_AGAIN_MS);
  expect([host.killed, host.pinned]).toEqual([[], "1.0"]);
  expect(host.agent.status).toMatchObject({
    running: "2.0",
    failure: expect.stringContaining("ended with 1"),
  });
  host.isStartable = true;
  await host.wait(REVERT_AGAIN_MS);
  expect(host.agent.status?.running).toBe("1.0");
});

test("a process that does not serve yet rejects orders, and reports that it is switching", () => {
  const host = new Host();
  const early = host.load(host.pathOf("2.0"), 10_000);
  expect(early.order({ action: "promote", build: "2.0" }).ok).toBe(false);
  expect([early.status?.isSwitching, host.pinned]).toEqual([true, "1.0"]);
});

test("a canary needs a build to roll back to", () => {
  const host = new Host();
  rmSync(host.pathOf("1.0"));
  expect(host.agent.order({ action: "try", build: "2.0", canarySeconds: 10 })).toEqual(
    err(expect.stringContaining("could not roll back")),
  );
});

test("the old process ends at once when the canary crashes", async () => {
  const host = new Host();
  const hasOldEnded = await host.try();
  host.isAlive = false;
  await host.wait(500);
  expect(hasOldEnded()).toBe(true);
});

test("a build that does not start is reported, and is never pinned", async () => {
  const host = new Host();
  host.isStartable = false;
  await host.try();
  expect(host.agent.status).toMatchObject({ running: "1.0", failure: "it ended with 1" });
  expect((await host.agent.upgrade()).ok).toBe(false);
  expect(host.pinned).toBe("1.0");
});

test("a rollback pins the previous build, and a second one does not undo it", async () => {
  const host = new Host();
  await host.agent.upgrade();
  await host.agent.upgrade(); // A reinstallation.
  expect(host.agent.status).toMatchObject({ running: "2.0", previous: "1.0" });
  await host.agent.rollBack();
  expect(host.pinned).toBe("1.0");
  expect(await host.agent.rollBack()).toEqual(err(expect.stringContaining("no previous build")));
});

test("a server can neither start another build than the installed one nor undo a kept one", async () => {
  const host = new Host();
  await host.agent.upgrade();
  expect(host.agent.order({ action: "try", build: "1.0", canarySeconds: 10 }).ok).toBe(false);
  expect(host.agent.order({ action: "promote", build: "1.0" }).ok).toBe(false);
  host.agent.order({ action: "abort" });
  await host.wait(1_000);
  expect([host.agent.status?.running, host.pinned]).toEqual(["2.0", "2.0"]);
  const parses = (order: object): boolean => parseOrder(order) !== undefined;
  expect(parses({ action: "try", build: "2.0", canarySeconds: 10 })).toBe(true);
  expect(parses({ action: "try", build: "2/../../../tmp", canarySeconds: 10 })).toBe(false);
  expect(parses({ action: "try", build: "2.0", canarySeconds: 1e12 })).toBe(false);
});

test("a link outside the builds directory selects nothing, and other executables have no builds", () => {
  const host = new Host();
  rmSync(join(host.root, "build-pinned"));
  symlinkSync("/tmp/..", join(host.root, "build-pinned"));
  expect(host.pinned).toBeUndefined();
  expect(host.buildsAt("/opt/1.0/meshctl")).toBeUndefined();
});

test("a failed redirect fails a canary, but the weaker guard of an old kernel does not", () => {
  const { status } = agentFacts();
  const redirect = { ...status.redirect, problem: "no table owners" };
  expect(healthProblemOf({ ...status, redirect })).toBeUndefined();
  expect(healthProblemOf({ ...status, redirect: { ...redirect, hasFailed: true } })).toContain(
    "failed",
  );
});

test.each<[string, number, string | undefined, string]>([
  ["ran briefly", PROVEN_AFTER_MS - 1, undefined, "1.0"],
  ["was never healthy", 3 * PROVEN_AFTER_MS, "the redirect failed", "1.0"],
  ["ran healthy for long enough", PROVEN_AFTER_MS, undefined, "2.0"],
])("the rollback target of 3.0, after a 2.0 that %s", async (_, ms, problem, previous) => {
  const host = new Host();
  host.problem = problem;
  await host.agent.upgrade();
  host.clock.pass(ms);
  host.install("3.0");
  await host.agent.upgrade();
  expect(host.agent.status).toMatchObject({ running: "3.0", previous });
});

test("a build that passed its canary is the rollback target at once", async () => {
  const host = new Host();
  await host.try();
  host.agent.order({ action: "promote", build: "2.0" });
  host.install("3.0");
  await host.agent.upgrade();
  expect(host.agent.status).toMatchObject({ running: "3.0", previous: "2.0" });
});
