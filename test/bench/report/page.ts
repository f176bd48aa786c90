// Renders the benchmark pages and the chart from the saved results.
import { figureTable } from "#test/bench/table.ts";
import { chart } from "./chart.ts";
import { productionChart, productionSection } from "./production.ts";
import type { Results } from "./results.ts";
import { ZTUNNEL_SECTION } from "./separate-runs.ts";
import { barsOf, summaryOf } from "./summary.ts";
import { targetsPage } from "./targets-page.ts";

const TITLE = "Bare traffic: CPU of two agents, relative to two HAProxy processes with mTLS";

/** Returns the text of each file, by its path. */
export const render = (results: Results): { readonly [path: string]: string } => ({
  "docs/benchmarks.md": page(results),
  "docs/development/benchmark-targets.md": targetsPage(results),
  "docs/images/benchmarks-production.svg": productionChart(results),
  "docs/images/benchmarks.svg": chart(TITLE, barsOf(results)),
});

function caveatsOf({ cases, repeated }: Results): string {
  const absent = Object.keys(cases).filter((name) => cases[name]?.length === 0);
  return [
    absent.length === 0 ? "" : `\n**These cases failed or did not run:** ${absent.join(", ")}.`,
    repeated.length === 0 ? "" : `\nThese cases come from a separate run: ${repeated.join(", ")}.`,
  ].join("");
}

function page(results: Results): string {
  const { date, machine, versions, loadAverage, pace } = results;
  const { deno = [], production, features, matching, ...cases } = results.cases;
  const rows = Object.values(cases).flat();
  const lines = summaryOf(results).map((line) => `- ${line}`);
  return `# Benchmarks

The cost of a request depends on the features that it uses. [Sizing](operations/sizing.md) has the figures of the config server.

${productionSection(results)}

## Bare traffic
Unless a row says otherwise, **all further figures are for bare traffic**: one route, and no access log, token or policy.

![${TITLE}](images/benchmarks.svg)

${lines.join("\n")}

## Method
\`npm run bench\` measured these figures on ${date}.${caveatsOf(results)}

- **Machine:** ${machine}. The load average before the run was ${loadAverage.toFixed(1)}. Ratios carry over to other machines better than absolute figures do.
- **Versions:** ${versions}.
- **Rounds:** Agents warm up until their JIT compiler is nearly idle, for at most ${pace.warmUpSeconds} s. The contenders then take turns of ${pace.seconds} s, or up to 3 s in some cases. Figures are medians; the number of rounds is ${pace.rounds}. Some cases that the summary does not quote have three or fewer.
- **Hosts** are network namespaces. Clients and servers share one core, and both proxies share the other, with one data thread each. In rows that name cores, proxies use all of them.
- **CPU** is the scheduler's count for all threads of the proxies, including their time in the kernel.
- **Ironmesh** has its default settings, with the redirect, identities, metrics and request ids.
- **HAProxy, nginx and Envoy** reuse HTTP connections and set request ids. Pairs use TLS 1.3 and verify both certificates. Clients connect to them without a redirect, but their packets pass the agents' firewall rules.
- **Databases and transfers** use redis-benchmark, pgbench (select only), curl, iperf3 and grpc-js. HAProxy relays them in TCP mode, with a TLS connection for each client connection.
- **Opening connections** is subtracted from the CPU of persistent database connections. All other figures include it, once in each turn.
- **Delay and loss** come from a process between two TUN devices with an MTU of 9,000. The link with loss has a round trip of 1 ms, and drops packets in both directions.
- **Transfers over 40 ms** open a new connection, and carry 50 MB or last 2 s. Agents can exceed the speed without a mesh, because their own connection has finished slow start.

In the tables, \`ratio\` is Ironmesh's figure divided by the peer's. Where \`range\` shows the rounds' lowest and highest ratio, \`ratio\` is their median.
"c64" means 64 connections.

## Against other proxies, and without a mesh
${figureTable(rows.filter(({ peerName }) => peerName !== "baseline"))}

${ZTUNNEL_SECTION}

## Under Deno
A mesh [under Deno](operations/deno.md) takes turns with a mesh of the standard executable, which uses Bun.

${figureTable(deno)}
`;
}
