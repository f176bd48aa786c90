// Stops a server whose watch lags from replacing another server's newer rows (ADR 193). A server's
// view is at least as new as the rows that were stored before it listed, and as those that it wrote.
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";

/** How long the server that wrote last may take to store a change. */
const TAKEOVER_MS = 1_000;

type Rows = readonly DiscoveredService[];

export class WriteFence {
  #replaceable: Rows = [];
  #waiting: { readonly stored: Rows; readonly sinceMs: number } | undefined;

  /** Call with the stored rows before each list, and after each own write. */
  allow(stored: Rows): void {
    this.#replaceable = stored;
  }

  /** `wait`: another server has written since. `relist`: it has stopped, or this one lags. */
  check(stored: Rows, hasChange: boolean, nowMs: number): "write" | "wait" | "relist" {
    if (!hasChange || areIdentical(stored, this.#replaceable)) {
      this.#waiting = undefined;
      return "write";
    }
    if (this.#waiting === undefined || !areIdentical(stored, this.#waiting.stored))
      this.#waiting = { stored, sinceMs: nowMs };
    return nowMs - this.#waiting.sinceMs < TAKEOVER_MS ? "wait" : "relist";
  }
}

/** Compares objects and not their content, so that a change that was reverted also counts. */
const areIdentical = (left: Rows, right: Rows): boolean =>
  left.length === right.length && left.every((row, index) => row === right[index]);
