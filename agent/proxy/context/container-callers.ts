// Which workload a container of this host calls as. Its runtime tells names and addresses some milliseconds after a container starts, so a call that comes
// before waits for them.
import type { Timer, Timers } from "../../base/clock.ts";
import type { ContainerNames } from "../../policy/lookup/container-networks.ts";
import type { MeshView } from "./mesh-view.ts";

/** The program that asks the runtimes may have to start first. */
const WAIT_MS = 2_000;
const WAITING_MAX = 1_024;
/** Addresses of which no runtime knows, whose calls have waited once. */
const STRANGERS_MAX = 4_096;

export class ContainerCallers {
  readonly #timers: Timers;
  #isLive = true;
  readonly #names = new Map<string, string[]>();
  readonly #strangers = new Set<string>();
  readonly #waiting = new Map<() => void, { readonly address: string; readonly timer: Timer }>();

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** All that is known from now on. */
  hear({ containers, isLive }: ContainerNames): void {
    this.#isLive = isLive;
    this.#names.clear();
    for (const [name, address] of containers) {
      this.#strangers.delete(address);
      const names = this.#names.get(address);
      if (names === undefined) this.#names.set(address, [name]);
      else names.push(name);
    }
    for (const [goOn, { address, timer }] of [...this.#waiting]) {
      if (isLive && !this.#names.has(address)) continue;
      timer.cancel();
      this.#waiting.delete(goOn);
      goOn();
    }
  }

  /** Undefined: as the host. */
  workloadOf(view: MeshView, address: string): number | undefined {
    return view.tables.containers.workloadOf(address, this.#names.get(address));
  }

  /** False: a runtime may tell its name in a moment. */
  isKnown(view: MeshView, address: string): boolean {
    return (
      !view.tables.containers.hasNames ||
      !this.#isLive ||
      this.#names.has(address) ||
      this.#strangers.has(address)
    );
  }

  /** Calls `goOn` when the container is known, or is not going to be. */
  wait(address: string, goOn: () => void): void {
    if (this.#waiting.size >= WAITING_MAX) {
      goOn();
      return;
    }
    const timer = this.#timers.after(WAIT_MS, () => {
      this.#waiting.delete(goOn);
      if (this.#strangers.size >= STRANGERS_MAX) this.#strangers.clear();
      this.#strangers.add(address);
      goOn();
    });
    this.#waiting.set(goOn, { address, timer });
  }
}
