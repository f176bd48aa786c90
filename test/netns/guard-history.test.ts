// Tests that the guard's holder does not grow with its commands, with the real nft.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { readLink } from "#agent/io/host-files.ts";
import { sendToGuardOwner, stopGuardOwner } from "#agent/redirect/guard/owner-process.ts";
import { canRun, eventually, Lab } from "./support/lab.ts";

describe.skipIf(!canRun("the guard's holder"))("the guard's holder", () => {
  let lab: Lab;
  beforeAll(async () => {
    lab = await Lab.up();
  });
  afterAll(() => lab.down());

  const holder = () =>
    readdirSync("/proc").find((pid) => readLink(`/proc/${pid}/fd/0`) === lab.guard.path);
  // Only the holder's own user sends by `include`.
  const send = async (...lines: string[]) =>
    expect((await sendToGuardOwner({ ...lab.guard, uid: 0 }, lines, lab.runner)).ok).toBe(true);
  const untilChain = (name: string) =>
    expect(
      eventually(async () => (await lab.dump()).includes(`chain ${name} `), 10_000),
    ).resolves.toBe(true);

  test("runs each command once and in order, and keeps none of them", async () => {
    await send("add table inet t; add chain inet t c0");
    await untilChain("c0");
    const kib = () =>
      Number(/RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${holder()}/status`, "utf8"))?.[1]);
    const before = kib();
    // Each line needs the previous one. Together they have 8 MB.
    const step = (i: number) => `delete chain inet t c${i}; add chain inet t c${i + 1} #`;
    await send(...Array.from({ length: 200 }, (_, i) => step(i).padEnd(40_000, "x")));
    await untilChain("c200");
    expect(kib() - before).toBeLessThan(4_000);
  });

  test("loses no command while it is stopped, or after a wrong one", async () => {
    const pid = Number(holder());
    process.kill(pid, "SIGSTOP");
    await send("add chain inet t a", "nonsense", "delete chain inet t a; add chain inet t b");
    process.kill(pid, "SIGCONT");
    await send("nonsense", "delete chain inet t b; add chain inet t last");
    await untilChain("last");
  });

  test("ends on request", async () => {
    expect((await stopGuardOwner(lab.guard, lab.runner)).ok).toBe(true);
    expect(await eventually(() => holder() === undefined, 10_000)).toBe(true);
  });
});
