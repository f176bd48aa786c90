// Records the return of a host with an expired certificate. A full disk on the server does not keep
// the host out: the return is logged at once, and recorded when the disk has space (ADR 95).
import type { Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { STORE_RETRY_MS } from "#agent/io/state-files.ts";
import { type HostReturn, recordHostReturn } from "#registry/changes/host-changes.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { StoreDiskFault } from "#registry/store/store.ts";

export interface HostReturnsDeps {
  readonly mesh: Pick<Mesh, "changeHosts">;
  readonly timers: Timers;
  readonly log: Log;
}

export class HostReturns {
  readonly #deps: HostReturnsDeps;
  /** The latest unrecorded return of each host. */
  readonly #pending = new Map<string, ReturnType<typeof recordHostReturn>>();

  constructor(deps: HostReturnsDeps) {
    this.#deps = deps;
  }

  /**
   * See recordHostReturn(). Resolves to false if the host was removed meanwhile. Rejects if the
   * store is unavailable for another reason than its disk.
   */
  async record(host: string, returned: HostReturn, from: string): Promise<boolean> {
    const { mesh, timers, log } = this.#deps;
    const change = recordHostReturn(host, returned, from);
    try {
      return (await mesh.changeHosts(`host/${host}`, change)).ok;
    } catch (cause) {
      if (!(cause instanceof StoreDiskFault)) throw cause;
      log.warn("a host came back, and its audit record waits for the disk", { host, from });
      if (this.#pending.size === 0) timers.after(STORE_RETRY_MS, () => void this.#retry());
      this.#pending.set(host, change);
      return true;
    }
  }

  async #retry(): Promise<void> {
    const { mesh, timers, log } = this.#deps;
    for (const [host, change] of this.#pending) {
      try {
        await mesh.changeHosts(`host/${host}`, change);
      } catch (cause) {
        if (cause instanceof StoreDiskFault)
          return void timers.after(STORE_RETRY_MS, () => void this.#retry());
        log.error("cannot record that a host came back", { host, cause: String(cause) });
      }
      this.#pending.delete(host);
    }
  }
}
