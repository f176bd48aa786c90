// The lifecycle of the components on the agent's main thread. agent/control/subsystems.ts has the
// list of them.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/** One component's part in each phase. Every hook is optional. */
export interface Subsystem {
  /** Runs before the data threads receive a snapshot. An old process skips it. */
  prepare?(snapshot: Snapshot): void;
  /** Runs as the data threads receive a snapshot, also in an old process. */
  apply?(snapshot: Snapshot): void;
  /** Runs once the threads serve a snapshot and its rules are applied. An old process skips it. */
  activated?(snapshot: Snapshot): void;
  /** An upgrade begins. Stops all writes to the state directory and the firewall. */
  pause?(): Promise<void> | void;
  /** The upgrade failed. Undoes `pause`. */
  resume?(): void;
  /** The successor `pid` serves. From here on, this is an old process. */
  handOver?(pid: number): void;
  /** Releases the resources that an old process does not need for its remaining connections. */
  shrink?(): void;
  /** The agent stops. Connections drain afterwards. */
  stop?(): Promise<void> | void;
  /** The current warnings, for `meshctl status`. */
  warnings?(): readonly (AgentWarning | undefined)[];
}

/**
 * Runs a phase on every subsystem. `pause` and `stop` run from last to first, and the other phases
 * from first to last. All hooks of a phase start in one tick, so no event can come between them.
 */
export class Subsystems {
  /** True from the signal on. `stop` may run some seconds later. */
  isStopping = false;
  readonly #all: Subsystem[] = [];

  add(...subsystems: readonly Subsystem[]): void {
    this.#all.push(...subsystems);
  }

  prepare(snapshot: Snapshot): void {
    for (const one of this.#all) one.prepare?.(snapshot);
  }
  apply(snapshot: Snapshot): void {
    for (const one of this.#all) one.apply?.(snapshot);
  }
  activated(snapshot: Snapshot): void {
    for (const one of this.#all) one.activated?.(snapshot);
  }
  async pause(): Promise<void> {
    await Promise.all(this.#all.toReversed().map((one) => one.pause?.()));
  }
  resume(): void {
    for (const one of this.#all) one.resume?.();
  }
  handOver(pid: number): void {
    for (const one of this.#all) one.handOver?.(pid);
  }
  shrink(): void {
    for (const one of this.#all) one.shrink?.();
  }
  async stop(): Promise<void> {
    await Promise.all(this.#all.toReversed().map((one) => one.stop?.()));
  }
  get warnings(): AgentWarning[] {
    return this.#all.flatMap((one) => one.warnings?.() ?? []).filter((one) => one !== undefined);
  }
}
