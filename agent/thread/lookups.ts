// Looking up names of endpoints, wired: see lookups-when-used.ts.
import { SeededRandom } from "../base/clock.ts";
import type { Network } from "../base/net/net.ts";
import type { ThreadConfig } from "../control/supervisor/thread-messages.ts";
import type { SeriesTable } from "../observe/metrics/series.ts";
import type { Loop } from "../os/loop/loop.ts";
import { isLocalAddress } from "../os/netlink/route.ts";
import type { NameNews } from "../policy/resolved-hosts.ts";
import { lookUp } from "../proxy/dns/lookup.ts";
import { NameWatch } from "../proxy/dns/refresher.ts";
import { forwardersOf, randomId } from "./dns.ts";

export function startLookups(
  loop: Loop,
  network: Network,
  config: ThreadConfig,
  { metrics, tell }: LookupsDeps,
): NameWatch {
  const deps = { forwarders: forwardersOf(loop, network), timers: loop.wheel, randomId };
  return new NameWatch(
    config, // read at each question
    {
      lookUp: (question, done) =>
        lookUp(question, config.resolvers, deps, (outcome) => {
          metrics.counter("ironmesh_lookups_total", { outcome: outcome.is }).add();
          done(outcome);
        }),
      timers: loop.wheel,
      random: new SeededRandom(config.seed),
      nowMs: () => loop.nowMs(),
      isLocalAddress: (address) => isLocalAddress(loop, address),
      tell,
    },
  );
}

export interface LookupsDeps {
  readonly metrics: SeriesTable;
  bug(error: unknown): void;
  tell(news: NameNews): void;
}
