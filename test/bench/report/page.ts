// Renders docs/benchmarks.md and its charts. Every measured figure comes from the recorded results.
import { writeFileSync } from "node:fs";
import {
  BARE_CASES,
  FEATURE_CASES,
  NEIGHBOUR_CASES,
  UNDECLARED_CASES,
} from "#test/bench/case-list.ts";
import { CONTROL_CASES } from "#test/bench/control/figures.ts";
import { median } from "#test/bench/measure.ts";
import { figureTable } from "#test/bench/table.ts";
import { type Bar, chart } from "./chart.ts";
import type { Results } from "./results.ts";

const titleFor = (peer: string): string => `CPU and memory of Ironmesh, relative to ${peer}`;

export function writePage(results: Results): void {
  for (const [path, text] of Object.entries(render(results))) writeFileSync(path, text);
}

/** Returns the text of each file, by its path. */
export const render = (results: Results): { readonly [path: string]: string } => ({
  "docs/benchmarks.md": page(results),
  "docs/images/benchmarks-production.svg": chart(titleFor("Envoy"), costs(results, "Envoy")),
  "docs/images/benchmarks.svg": chart(titleFor("HAProxy"), costs(results, "HAProxy")),
});

/** The ratios of CPU and memory against one peer, lowest first. */
const costs = (results: Results, peerName: string): Bar[] =>
  Object.values(results)
    .flatMap(({ rows }) => rows)
    .flatMap(({ name, measure, peer }) =>
      peer?.name === peerName && /^(CPU|RSS)/.test(measure)
        ? { label: `${name}: ${measure.split(" ")[0]}`, ratio: median(peer.ratios) }
        : [],
    )
    .sort((a, b) => a.ratio - b.ratio);

function losses(results: Results, peer: string): string {
  const lines = costs(results, peer)
    .filter(({ ratio }) => ratio > 1)
    .map(({ label, ratio }) => `- ${label}, ${ratio.toFixed(2)} times`);
  return lines.length === 0
    ? ""
    : `\n\n**Ironmesh costs more than ${peer} here:**\n\n${lines.reverse().join("\n")}`;
}

function table(results: Results, names: readonly string[]): string {
  const rows = names.flatMap((name) => results[name]?.rows ?? []);
  const absent = names.filter((name) => results[name] === undefined);
  return [
    rows.length > 0 && figureTable(rows),
    absent.length > 0 && `**Not measured:** ${absent.join(", ")}.`,
  ]
    .filter(Boolean)
    .join("\n\n");
}

const runs = (results: Results): string =>
  [...Map.groupBy(Object.keys(results), (name) => results[name]?.run)]
    .map(([run, names]) => `- **${names.join(", ")}:** ${run}.`)
    .join("\n");

const page = (results: Results): string => `# Benchmarks

The cost of a request depends on its features and on the request rate. [Sizing](operations/sizing.md) turns these figures into advice.

Unless a row says otherwise, figures are for the client's and the server's proxy together, with mTLS, at full load.
A ratio is Ironmesh's figure divided by the peer's. The machine's speed drifts, so compare only within a row.

An agent's RSS includes the code that it [locks in memory](operations/sizing.md#the-agent). Only the production loads and the hosts with several services are measured with today's lock. In the other rows, each agent locks 57 MB more.

## With production features
![${titleFor("Envoy")}](images/benchmarks-production.svg)${losses(results, "Envoy")}

A production request has a response of 1 KB, and all of these:

- A browser's 20 headers, with 1.4 KB of cookies, and one of 2,000 paths.
- An access log line in Istio's format, on both hosts.
- One of 200 regex routes, and one of 200 ALLOW rules with path templates.
- The RS256 token of one of 50 users. The agent and Envoy both cache verified tokens.

The same processes serve these loads in rising order, so full load has not warmed them for the lower rates. Those have random arrivals.

${table(results, ["production"])}

### Older processes
These proxies took turns at 20 requests a second for an hour. The burst offers 1,000 requests a second for 2 s.

${table(results, ["aged"])}

### One Envoy for each service
Consul and Kuma run an Envoy beside each service, while one agent serves the whole host. Each service here has its own identity, and gets 20 bare requests a second.
The figures are for that host alone. The Envoys share their executable, so its memory counts once.

${table(results, ["services"])}

### Single features
${table(results, Object.keys(FEATURE_CASES))}

## Bare traffic
Bare traffic has one route, and no access log, token or policy.

![${titleFor("HAProxy")}](images/benchmarks.svg)${losses(results, "HAProxy")}

${table(results, Object.keys(BARE_CASES))}

- At the fixed rates, proxies may use both cores, and full load has warmed the agents.
- For databases and transfers, HAProxy runs in TCP mode, with a TLS connection for each client connection. The CPU of persistent database connections excludes opening them.
- A transfer over a round trip of 40 ms opens a new connection. Agents can exceed the speed without a mesh, because their own connection has finished slow start.

## Undeclared traffic
This traffic bypasses the agents, but passes their firewall rules. Each host has 60 workloads. The hosts without an agent have one conntrack rule and one NAT rule.

${table(results, Object.keys(UNDECLARED_CASES))}

## Neighbours
Tenant \`bank\` makes 47 calls a second while tenant \`shop\` causes load. They share both agents and two cores.
Bank sends its overdue calls in a burst after a stall, which lowers its median, so compare the p90 too.

${table(results, Object.keys(NEIGHBOUR_CASES))}

## Under Deno
A mesh [under Deno](operations/installing.md#run-under-deno) takes turns with the standard executable, which uses Bun.

${table(results, ["deno"])}

## The config server
Unless a row says otherwise, the agents are simulated: they have real mTLS sessions, acknowledge at once, and share the servers' machine.
The real agents carry traffic while hosts join, endpoints change and a server fails.

${table(results, CONTROL_CASES)}

## Method
- **Rounds:** Agents warm up for 20 s at each load. Before that, their JIT compiler needs more CPU. The contenders then take turns. Figures are medians, and parentheses show the rounds' lowest and highest ratio.
- **Hosts** are network namespaces. Clients and servers share one core. Both proxies share the other, with one data thread each.
- **CPU** is the scheduler's count for all threads of the proxies, including their time in the kernel.
- **Ironmesh** has its default settings, with the redirect, identities, metrics and request ids.
- **HAProxy and Envoy** reuse HTTP connections, set request ids, use TLS 1.3 and verify both certificates. They have no control plane or redirect, but their packets pass the agents' firewall rules.
- **Clients** are wrk, h2load, redis-benchmark, pgbench (select only), curl and iperf3.

To measure your own machine, run \`npm run bench\` or \`npm run bench:control\` as root in a checkout. This page is generated from these runs:

${runs(results)}
`;
