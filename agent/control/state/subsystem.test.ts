// Tests the order in which subsystems pass through a phase.
import { expect, test } from "bun:test";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { LazySubsystem, loadNeeded, Subsystems } from "./subsystem.ts";

test("pause and stop run in reverse order, and resume and handOver in list order", async () => {
  const calls: string[] = [];
  const subsystems = new Subsystems();
  for (const name of ["a", "b"])
    subsystems.add(
      {},
      {
        pause: () => void calls.push(`pause ${name}`),
        resume: () => void calls.push(`resume ${name}`),
        handOver: (pid) => void calls.push(`${name} to ${pid}`),
        stop: () => void calls.push(`stop ${name}`),
      },
    );
  await subsystems.pause();
  subsystems.resume();
  subsystems.handOver(7);
  await subsystems.stop();
  expect(calls.join(", ")).toBe(
    "pause b, pause a, resume a, resume b, a to 7, b to 7, stop b, stop a",
  );
});

test.each(["pause", "stop"] as const)(
  "%s starts every hook at once, and waits for a pending one",
  async (phase) => {
    const flush = Promise.withResolvers<void>();
    const events: string[] = [];
    const subsystems = new Subsystems();
    subsystems.add({ [phase]: () => void events.push("other") }, { [phase]: () => flush.promise });
    const done = subsystems[phase]().then(() => events.push("done"));
    expect(events).toEqual(["other"]);
    await new Promise((resolve) => setImmediate(resolve));
    events.push("flushed");
    flush.resolve();
    await done;
    expect(events).toEqual(["other", "flushed", "done"]);
  },
);

test("a lazy subsystem joins the phases from the first snapshot that needs it", async () => {
  const applied: number[] = [];
  const subsystems = new Subsystems();
  const load = async () => ({ apply: ({ version }: Snapshot) => void applied.push(version) });
  subsystems.add(new LazySubsystem(({ version }) => version % 2 === 0, load));
  for (const version of [1, 2, 3, 4]) {
    const loading = subsystems.load({ version } as Snapshot);
    expect(loading !== undefined).toBe(version === 2);
    await loading;
    subsystems.apply({ version } as Snapshot);
  }
  expect(applied).toEqual([2, 3, 4]);
});

test("a failed load rejects, so that no snapshot is served without its code", async () => {
  const broken = new LazySubsystem(
    () => true,
    () => Promise.reject(new Error("no such module")),
  );
  await expect(loadNeeded([broken], {} as Snapshot)).rejects.toThrow("no such module");
});
