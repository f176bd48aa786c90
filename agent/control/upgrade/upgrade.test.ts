// Tests the order of steps in an in-place upgrade.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { Upgrade } from "./upgrade.ts";

const SOCKETS = [{ name: "tcp 127.0.0.1 15001", fd: 7 }];

/** Creates an upgrade that records its steps in order. */
function world(started: () => Promise<Result<number, string>>) {
  const steps: string[] = [];
  const drained = Promise.withResolvers<void>();
  const lingered = Promise.withResolvers<void>();
  const upgrade = new Upgrade(
    { args: ["agent", "--no-dns"], drainLimitMs: 60_000 },
    {
      start: (args, sockets) => {
        steps.push(`start ${args.join(" ")} with ${sockets.map(({ name }) => name).join()}`);
        return started();
      },
      sockets: async () => SOCKETS,
      pause: async () => void steps.push("pause"),
      resume: () => void steps.push("resume"),
      release: (pid) => void steps.push(`release to ${pid}`),
      drain: (limitMs) => {
        steps.push(`drain ${limitMs}`);
        return drained.promise;
      },
      shrink: () => void steps.push("shrink"),
      wait: () => lingered.promise,
      log: SILENT_LOG,
    },
  );
  return { steps, upgrade, drained, lingered };
}

test("disk writers pause before the successor starts, and listeners are released only once it serves", async () => {
  const serves = Promise.withResolvers<Result<number, string>>();
  const { steps, upgrade, drained, lingered } = world(() => serves.promise);
  const outcome = upgrade.run();
  while (steps.length < 2) await Promise.resolve();
  expect(steps).toEqual(["pause", "start agent --no-dns with tcp 127.0.0.1 15001"]);
  serves.resolve(ok(42));
  expect(await outcome).toEqual(ok(42));
  expect(steps.slice(2)).toEqual(["release to 42", "drain 60000"]);
  let isOver = false;
  void upgrade.over.then(() => {
    isOver = true;
  });
  drained.resolve();
  await new Promise((resolve) => setImmediate(resolve));
  expect([upgrade.isDone, isOver]).toEqual([true, false]); // Pending DNS queries are still being served.
  lingered.resolve();
  await upgrade.over;
  expect(steps.at(-1)).toBe("shrink");
});

test("a successor that fails to start changes nothing, and the upgrade can be retried", async () => {
  const { steps, upgrade } = world(async () => err("it ended with 1"));
  expect(await upgrade.run()).toEqual(err("it ended with 1"));
  expect([steps.at(-1), upgrade.isDone]).toEqual(["resume", false]);
  await upgrade.run();
  expect(steps.filter((one) => one === "pause")).toHaveLength(2);
});

test("only one upgrade runs at a time", async () => {
  const { steps, upgrade } = world(() => new Promise(() => {}));
  void upgrade.run();
  expect(await upgrade.run()).toMatchObject({ ok: false });
  expect(steps.filter((one) => one === "pause")).toHaveLength(1);
});
