import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import { CrossNetworkHosts, PAUSE_MS, PAUSE_MS_MAX } from "./cross-network-hosts.ts";

test("a lost host takes no traffic for a while, longer each time, until it is well", () => {
  const clock = new VirtualClock();
  const events: string[] = [];
  const onHealth = (host: string, health: string) => events.push(`${host} ${health}`);
  const hosts = new CrossNetworkHosts({ clock, timers: clock, onHealth });
  const pauseOf = (): number => {
    events.length = 0;
    hosts.markUnreachable("b");
    hosts.markUnreachable("b"); // another thread found out, too
    const sinceMs = clock.nowMs();
    clock.until(() => events.length > 1, 2 * PAUSE_MS_MAX);
    expect(events).toEqual(["b silent", "b up"]);
    return clock.nowMs() - sinceMs;
  };
  expect([pauseOf(), pauseOf(), pauseOf()]).toEqual([PAUSE_MS, 2 * PAUSE_MS, 4 * PAUSE_MS]);
  expect([pauseOf(), pauseOf()]).toEqual([8 * PAUSE_MS, PAUSE_MS_MAX]);
  clock.pass(PAUSE_MS_MAX);
  expect(pauseOf()).toBe(PAUSE_MS);
  hosts.markUnreachable("b");
  hosts.stop();
  events.length = 0;
  clock.pass(PAUSE_MS_MAX);
  expect(events).toEqual([]);
});
