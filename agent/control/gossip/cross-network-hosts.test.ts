import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import { FarHosts, PAUSE_MS, PAUSE_MS_MAX } from "./cross-network-hosts.ts";

test("a lost host takes no traffic for a while, longer each time, until it is well", () => {
  const clock = new VirtualClock();
  const told: string[] = [];
  const onHealth = (host: string, health: string) => told.push(`${host} ${health}`);
  const hosts = new FarHosts({ clock, timers: clock, onHealth });
  const pauseOf = (): number => {
    told.length = 0;
    hosts.lose("b");
    hosts.lose("b"); // another thread found out, too
    const sinceMs = clock.nowMs();
    clock.until(() => told.length > 1, 2 * PAUSE_MS_MAX);
    expect(told).toEqual(["b silent", "b up"]);
    return clock.nowMs() - sinceMs;
  };
  expect([pauseOf(), pauseOf(), pauseOf()]).toEqual([PAUSE_MS, 2 * PAUSE_MS, 4 * PAUSE_MS]);
  expect([pauseOf(), pauseOf()]).toEqual([8 * PAUSE_MS, PAUSE_MS_MAX]);
  clock.pass(PAUSE_MS_MAX);
  expect(pauseOf()).toBe(PAUSE_MS);
  hosts.lose("b");
  hosts.stop();
  told.length = 0;
  clock.pass(PAUSE_MS_MAX);
  expect(told).toEqual([]);
});
