// Tests how long a host waits for a slow config server before it refreshes without the lock.
import { expect, test } from "bun:test";
import { sleep } from "#agent/base/clock.ts";
import { ok } from "#agent/base/result.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { SharedSessions } from "./shared-sessions.ts";

test.each([
  [4_500, "locked"],
  [5_500, "alone"],
] as const)("if the server responds after %d ms, the result is %s", async (delayMs, is) => {
  const clock = new VirtualClock();
  const post = () => sleep(clock, delayMs).then(() => ok({ is: "locked" }));
  const client = () => ({ post }) as unknown as ServerClient;
  const sessions = new SharedSessions({ clock, timers: clock, client });
  const reply = sessions.lock({ policy: "default/wiki", id: "a", generation: 0 });
  for (let passedMs = 0; passedMs < delayMs; passedMs += 250) {
    clock.pass(250);
    await Bun.sleep(0);
  }
  expect(await reply).toEqual({ is });
});
