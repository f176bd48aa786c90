// Which workload a container of this host calls as. Its runtime tells names and addresses some milliseconds after a container starts, so a call that comes
// before waits for them.
import type { Timer, Timers } from "../../base/clock.ts";
import type { ContainerNames } from "../../policy/lookup/container-networks.ts";
import type { MeshView } from "./mesh-view.ts";

/** The program that asks the runtimes may have to start first. */
const WAIT_MS = 2_000;
const WAITING_MAX = 1_024;
/** Addresses of which no runtime knows, whose calls have waited once. */
const UNKNOWN_ADDRESSES_MAX = 4_096;

export class ContainerCallers {
  readonly #timers: Timers;
  #isLive = true;
  readonly #names = new Map<string, string[]>();
  readonly #unknownAddresses = new Set<string>();
  readonly #waiting = new Map<() => void, { readonly address: string; readonly timer: Timer }>();

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  /** All that is known from now on. */
  update({ containers, isLive }: ContainerNames): void {
    this.#isLive = isLive;
    this.#names.clear();
    for (const [name, address] of containers) {
      this.#unknownAddresses.delete(address);
      const names = this.#names.get(address);
      if (names === undefined) this.#names.set(address, [name]);
      else names.push(name);
    }
    for (const [resume, { address, timer }] of [...this.#waiting]) {
      if (isLive && !this.#names.has(address)) continue;
      timer.cancel();
      this.#waiting.delete(resume);
      resume();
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
      this.#unknownAddresses.has(address)
    );
  }

  /** Calls `goOn` when the container is known, or is not going to be. */
  wait(address: string, resume: () => void): void {
    if (this.#waiting.size >= WAITING_MAX) {
      resume();
      return;
    }
    const timer = this.#timers.after(WAIT_MS, () => {
      this.#waiting.delete(resume);
      if (this.#unknownAddresses.size >= UNKNOWN_ADDRESSES_MAX) this.#unknownAddresses.clear();
      this.#unknownAddresses.add(address);
      resume();
    });
    this.#waiting.set(resume, { address, timer });
  }
}
