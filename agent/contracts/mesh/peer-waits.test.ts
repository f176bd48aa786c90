import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { PeerWaits } from "./peer-waits.ts";

test.each([
  ["a host that responds", 10, 0, "listening", false, true],
  ["a host that responds after 70 s", 80, 70, "listening", false, true],
  ["a host that never responds", 900, 9_999, "listening", true, true],
  ["a silent host, without memory to spare", 10, 70, "listening", false, false],
  ["an agent that has paused it and listens", 120, 0, "listening", true, true],
  ["an agent that has paused it and stopped", 20, 0, "refused", true, true],
] as const)("a stream waits for %s for %d s", (_, seconds, outage, result, isAnnounced, lasts) => {
  const clock = new VirtualClock();
  const startMs = clock.nowMs();
  const elapsed = () => (clock.nowMs() - startMs) / 1_000;
  let probes = 0;
  const waits: PeerWaits = new PeerWaits({
    clock,
    timers: clock,
    probe: (address) => {
      probes++;
      waits.onProbed(address, elapsed() <= outage ? "unreachable" : result);
    },
  });
  const ends: number[] = [];
  const wait = { address: "peer", isAnnounced, outlastsOutage: () => lasts };
  for (let i = 0; i < 2; i++) waits.start(wait, () => ends.push(elapsed()));
  clock.pass(2_000_000);
  expect([ends, waits.isEmpty]).toEqual([[seconds, seconds], true]);
  expect(probes).toBeLessThanOrEqual(seconds);
});

test.each([7_000, 30_000])("a stall of this thread for %d ms restarts the wait", (stallMs) => {
  const clock = new VirtualClock();
  const waits = new PeerWaits({ clock, timers: clock, probe() {} });
  let isOver = false;
  waits.start({ address: "peer", isAnnounced: false, outlastsOutage: () => true }, () => {
    isOver = true;
  });
  clock.pass(2_000);
  clock.stall(stallMs);
  clock.pass(9_900);
  expect(isOver).toBe(false);
  clock.pass(200);
  expect(isOver).toBe(true);
});
