// Wires the DNS resolution of endpoint host names. worker.ts loads it for the first name.
import { SeededRandom } from "#agent/base/clock.ts";
import type { Network } from "#agent/base/net/net.ts";
import type { ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { SeriesTable } from "#agent/observe/metrics/series.ts";
import { HostsFile } from "#agent/os/host/hosts-file.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { ResolutionEvent } from "#agent/policy/resolved-hosts.ts";
import { lookUp } from "#agent/proxy/dns/lookup.ts";
import { DnsRefresher } from "#agent/proxy/dns/refresher.ts";
import { forwardersOf, randomId } from "./dns.ts";

export async function startLookups(
  loop: Loop,
  network: Network,
  config: ThreadConfig,
  { metrics, report }: LookupsDeps,
): Promise<DnsRefresher> {
  const deps = { forwarders: forwardersOf(loop, network), timers: loop.wheel, randomId };
  const hostsFile = new HostsFile();
  await loop.waitFor(hostsFile.preload());
  return new DnsRefresher(
    config, // read at each query
    {
      lookUp: (question, done) =>
        lookUp({ ...question, isOutsideMesh: true }, config.resolvers, deps, (outcome) => {
          metrics.counter("ironmesh_dns_lookups_total", { outcome: outcome.is }).add();
          done(outcome);
        }),
      staticAddresses: (name) => hostsFile.addressesOf(name),
      timers: loop.wheel,
      random: new SeededRandom(config.seed),
      nowMs: () => loop.nowMs(),
      report,
    },
  );
}

export interface LookupsDeps {
  readonly metrics: SeriesTable;
  bug(error: unknown): void;
  report(event: ResolutionEvent): void;
}
