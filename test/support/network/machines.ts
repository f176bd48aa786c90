// The simulated mesh's network, for tests that run many instances of one component without processes.
import { Network } from "#test/simulation/world/kernel/network.ts";
import { Scheduler } from "#test/simulation/world/kernel/scheduler.ts";
import type { VirtualClock } from "#test/support/base/virtual-clock.ts";

/** The test advances the clock itself, so it gets each error that an event throws. */
export const createNetwork = (seed: number, clock: VirtualClock): Network =>
  new Network(new Scheduler(seed, clock), { onPayload() {}, onUncaught() {} });
