import { expect, test } from "bun:test";
import { Serial } from "./serial.ts";

test("a task starts only after the previous one has ended, even if that one failed", async () => {
  const serial = new Serial();
  const gate = Promise.withResolvers<void>();
  const events: string[] = [];
  const first = serial.run(() => gate.promise);
  const second = serial.run(() => events.push("second"));
  const idle = serial.idle().then(() => events.push("idle"));
  await Bun.sleep(1);
  expect(events).toEqual([]);
  gate.reject(new Error("first failed"));
  await expect(first).rejects.toThrow("first failed");
  expect(await second).toBe(1);
  await idle;
  expect(events).toEqual(["second", "idle"]);
});

test("the error of an enqueued task is an unhandled rejection", async () => {
  const script = `import { Serial } from "${import.meta.dir}/serial.ts";
    process.on("unhandledRejection", (error) => console.log(error.message));
    new Serial().enqueue(() => Promise.reject(new Error("a bug")));`;
  const child = Bun.spawn([process.execPath, "-e", script]);
  expect(await child.stdout.text()).toBe("a bug\n");
});
