// Stops a server whose watch lags from replacing another server's newer rows
// (docs/design/sources.md). A server's view is at least as new as the rows that were stored before
// it listed, and as those that it wrote.
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { serviceKey } from "#agent/api/operator/discovered.ts";
import { findRow } from "#registry/store/sorted-rows.ts";

/** How long the server that wrote last may take to store a change. */
const TAKEOVER_MS = 1_000;

/** Sorted by serviceKey(). */
type Rows = readonly DiscoveredService[];

interface PendingRow {
  readonly stored: DiscoveredService | undefined;
  readonly sinceMs: number;
}

export class WriteFence {
  #replaceable: Rows = [];
  #pending = new Map<string, PendingRow>();

  /** Call with the stored rows before each list, and after each own write. */
  allow(stored: Rows): void {
    this.#replaceable = stored;
  }

  /**
   * Decides on a change of the rows with these `keys`. `wait`: another server has written since.
   * `take_over`: it has missed a row, and has written none of these. `relist`: either of them lags.
   */
  check(
    stored: Rows,
    keys: readonly string[],
    nowMs: number,
  ): "write" | "wait" | "take_over" | "relist" {
    const earlier = this.#pending;
    this.#pending = new Map();
    if (keys.length === 0 || areIdentical(stored, this.#replaceable)) return "write";
    const rows = keys.map((key) => {
      const row = findRow(stored, serviceKey, key);
      const known = earlier.get(key);
      const sinceMs = known !== undefined && known.stored === row ? known.sinceMs : nowMs;
      this.#pending.set(key, { stored: row, sinceMs });
      return {
        isOverdue: nowMs - sinceMs >= TAKEOVER_MS,
        isForeign: row !== findRow(this.#replaceable, serviceKey, key),
      };
    });
    if (rows.some(({ isOverdue, isForeign }) => isOverdue && isForeign)) return "relist";
    if (rows.some(({ isForeign }) => isForeign)) return "wait";
    return rows.some(({ isOverdue }) => isOverdue) ? "take_over" : "wait";
  }
}

/** Compares objects and not their content, so that a change that was reverted also counts. */
const areIdentical = (left: Rows, right: Rows): boolean =>
  left.length === right.length && left.every((row, index) => row === right[index]);
