// The lifecycle of the components on the agent's main thread. agent/control/subsystems.ts has the
// list of them.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { Lazy } from "#agent/base/lazy.ts";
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
  /** For `meshctl status`, from a component that has at most one. */
  readonly warning?: AgentWarning | undefined;
  readonly warnings?: readonly (AgentWarning | undefined)[];
}

/** A component of either kind of thread whose code is loaded for the first snapshot that needs it. */
export class LazySubsystem<T> extends Lazy<T> {
  readonly isNeeded: (snapshot: Snapshot) => boolean;

  constructor(isNeeded: (snapshot: Snapshot) => boolean, load: () => Promise<T>) {
    super(load);
    this.isNeeded = isNeeded;
  }
}

/** Loads the components that the snapshot needs. Returns undefined if none is missing. */
export function loadNeeded(
  components: readonly LazySubsystem<unknown>[],
  snapshot: Snapshot,
): Promise<unknown> | undefined {
  const missing = components.filter((lazy) => !lazy.isLoaded && lazy.isNeeded(snapshot));
  return missing.length === 0 ? undefined : Promise.all(missing.map((lazy) => lazy.load()));
}

/**
 * Runs a phase on every subsystem. `pause` and `stop` run from last to first, and the other phases
 * from first to last. All hooks of a phase start in one tick, so no event can come between them.
 */
export class Subsystems {
  /** True from the signal on. `stop` may run some seconds later. */
  isStopping = false;
  /** True during `stop` if systemd starts another process afterwards. */
  isRestarting = false;
  readonly #entries: (Subsystem | Lazy<Subsystem>)[] = [];

  /** A lazy subsystem takes part in the phases once it is loaded. */
  add(...subsystems: readonly (Subsystem | Lazy<Subsystem>)[]): void {
    this.#entries.push(...subsystems);
  }

  get #all(): Subsystem[] {
    return this.#entries.flatMap((entry) => (entry instanceof Lazy ? (entry.value ?? []) : entry));
  }

  /** Call it before a snapshot's other phases. */
  load(snapshot: Snapshot): Promise<unknown> | undefined {
    return loadNeeded(
      this.#entries.filter((entry) => entry instanceof LazySubsystem),
      snapshot,
    );
  }

  prepare(snapshot: Snapshot): void {
    for (const subsystem of this.#all) subsystem.prepare?.(snapshot);
  }
  apply(snapshot: Snapshot): void {
    for (const subsystem of this.#all) subsystem.apply?.(snapshot);
  }
  activated(snapshot: Snapshot): void {
    for (const subsystem of this.#all) subsystem.activated?.(snapshot);
  }
  async pause(): Promise<void> {
    await Promise.all(this.#all.toReversed().map((subsystem) => subsystem.pause?.()));
  }
  resume(): void {
    for (const subsystem of this.#all) subsystem.resume?.();
  }
  handOver(pid: number): void {
    for (const subsystem of this.#all) subsystem.handOver?.(pid);
  }
  shrink(): void {
    for (const subsystem of this.#all) subsystem.shrink?.();
  }
  async stop(): Promise<void> {
    await Promise.all(this.#all.toReversed().map((subsystem) => subsystem.stop?.()));
  }
  get warnings(): AgentWarning[] {
    return this.#all
      .flatMap(({ warning, warnings = [] }) => [warning, ...warnings])
      .filter((warning) => warning !== undefined);
  }
}
