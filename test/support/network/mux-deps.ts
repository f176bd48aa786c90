// Default dependencies of a MuxPool in tests.
import type { Clock, Timers } from "#agent/base/clock.ts";
import type { Network } from "#agent/base/net/net.ts";
import { FRAME } from "#agent/protocol/mesh/mux/frame.ts";
import type { MuxPoolDeps } from "#agent/protocol/mesh/mux/pool.ts";
import { STAGE_BYTES } from "#agent/protocol/mesh/mux/receiver.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";

/** Events run one at a time, so all pools share it. */
const stage = { bytes: new Uint8Array(STAGE_BYTES), start: 0, end: STAGE_BYTES };

export const muxDeps = (network: Network, clock: Pick<Clock, "nowMs"> & Timers): MuxPoolDeps => ({
  network,
  clock,
  timers: clock,
  budget: new TestWindowBudget(),
  stage,
  soon: (task) => void clock.after(0, task),
  bug: (error) => {
    throw error;
  },
  randomBytes: (count) => crypto.getRandomValues(new Uint8Array(count)),
  boundSource: () => undefined,
  refuse: (stream) => stream.reset(),
  onStream: (stream) => stream.reset(),
  onResumeRequest: (request, { id }) =>
    request.closeWith(id === undefined ? FRAME.accept : FRAME.unknown),
  onRetiring() {},
  onTruncated() {},
  onResumed() {},
  onNotResumed() {},
});
