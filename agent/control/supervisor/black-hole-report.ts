// Logs the path MTU black holes that data threads find, and reports them to `meshctl check`.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Timers } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Log } from "#agent/base/log.ts";
import { BLACK_HOLE_MS, SMALL_MSS } from "#agent/base/net/small-mss.ts";

const LISTED_MAX = 5;

export class BlackHoleReport {
  readonly #deps: { readonly log: Log; readonly timers: Timers };
  readonly #addresses = new Set<string>();

  constructor(deps: { readonly log: Log; readonly timers: Timers }) {
    this.#deps = deps;
  }

  add(address: string): void {
    if (this.#addresses.has(address)) return;
    this.#addresses.add(address);
    this.#deps.timers.after(BLACK_HOLE_MS, () => this.#addresses.delete(address));
    this.#deps.log.warn("path MTU black hole: large packets are lost, using small TCP segments", {
      address,
      mss: SMALL_MSS,
    });
  }

  get warning(): AgentWarning | undefined {
    const all = [...this.#addresses];
    if (all.length === 0) return undefined;
    return {
      code: "path_mtu_black_hole",
      message: `path MTU black hole towards ${formatList(all, LISTED_MAX)} within the last hour; mesh connections use small segments, but large datagrams are lost`,
      hint: `lower the MTU of the interface or route, or let ICMP "packet too big" pass; measure the path with tracepath ${all[0]}`,
    };
  }
}
