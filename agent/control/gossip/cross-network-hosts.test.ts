// Tests the backoff for unreachable hosts of other networks.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { CrossNetworkHosts, PAUSE_MS, PAUSE_MS_MAX } from "./cross-network-hosts.ts";

test("a lost host is ejected with exponential backoff, which resets after it stays healthy", () => {
  const clock = new VirtualClock();
  const events: string[] = [];
  const onHealth = (host: string, health: string) => events.push(`${host} ${health}`);
  const hosts = new CrossNetworkHosts({ clock, timers: clock, onHealth });
  const pauseOf = (): number => {
    events.length = 0;
    hosts.markUnreachable("b");
    hosts.markUnreachable("b"); // A second thread reports the same loss.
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
