import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { UnreachablePeers } from "./unreachable-peers.ts";

function suspected() {
  const clock = new VirtualClock();
  const state = { isUp: true, error: "ETIMEDOUT" as string | undefined, dials: 0 };
  const peers = new UnreachablePeers({
    clock,
    timers: clock,
    log: SILENT_LOG,
    liveHostAt: (address) => (state.isUp && address === "192.0.2.2" ? "vm2" : undefined),
    async dial() {
      state.dials++;
      return state.error;
    },
  });
  for (const address of ["192.0.2.2", "192.0.2.9"]) peers.suspect(address);
  async function pass(seconds: number) {
    for (let second = 0; second < seconds; second++) {
      clock.pass(1_000);
      await Bun.sleep(0);
    }
    return peers.warning?.peers;
  }
  return { state, pass };
}

test("a live host whose mesh port keeps failing is reported, until it connects", async () => {
  const { state, pass } = suspected();
  expect(await pass(5)).toBeUndefined();
  expect(await pass(3)).toEqual([{ host: "vm2", error: "ETIMEDOUT" }]);
  state.error = undefined;
  expect(await pass(3)).toBeUndefined();
  const { dials } = state;
  await pass(20);
  expect(state.dials).toBe(dials);
});

test("a host that gossip loses is not reported", async () => {
  const { state, pass } = suspected();
  await pass(8);
  state.isUp = false;
  expect(await pass(3)).toBeUndefined();
});

test("a host that no call needs is forgotten", async () => {
  expect(await suspected().pass(605)).toBeUndefined();
});
