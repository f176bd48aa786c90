// Lazy wrapper: loads lookups.ts, on the one data thread that resolves endpoint host names, when
// the first name is used.
import type { Network } from "../base/net/net.ts";
import type { ThreadConfig } from "../control/supervisor/thread-messages.ts";
import type { Loop } from "../os/loop/loop.ts";
import type { DnsRefresher } from "../proxy/dns/refresher.ts";
import type { LookupsDeps } from "./lookups.ts";

export class LazyLookups {
  readonly #load: () => Promise<DnsRefresher>;
  readonly #bug: (error: unknown) => void;
  #watch: Promise<DnsRefresher> | undefined;

  constructor(loop: Loop, network: Network, config: ThreadConfig, deps: LookupsDeps) {
    this.#bug = deps.bug;
    const load = async (): Promise<DnsRefresher> => {
      const { startLookups } = await import("./lookups.ts");
      return startLookups(loop, network, config, deps);
    };
    this.#load = () => loop.waitFor(load());
  }

  update(names: readonly string[], dropped: readonly string[]): void {
    if (this.#watch === undefined && names.length === 0) return;
    this.#watch ??= this.#load();
    this.#watch
      .then((watch) => {
        for (const name of dropped) watch.drop(name);
        for (const name of names) watch.want(name);
      })
      .catch(this.#bug);
  }
}
