// The dependencies that most components have in common. Tests pass a virtual clock and a silent log.
import type { Clock, Timers } from "./clock.ts";
import type { Log } from "./log.ts";

export interface RuntimeDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
}
