// Renders docs/benchmarks.md and its chart. The page shows a selection of the recorded results, and
// every loss. Each measured figure comes from those results, so no sentence may assume a value.
import { writeFileSync } from "node:fs";
import { FEATURE_CASES } from "#test/bench/case-list.ts";
import type { Row } from "#test/bench/table.ts";
import { chart } from "./chart.ts";
import { RESULTS_FILE, type Results } from "./results.ts";
import {
  bars,
  commandTable,
  comparison,
  find,
  losses,
  machines,
  part,
  ratioOf,
  span,
  twoDecimals,
} from "./tables.ts";

const CHART_TITLE = "CPU and memory of Ironmesh, relative to Envoy";
const HAPROXY_CASES = ["http", "rates", "redis50", "redis-new", "postgres", "iperf"];
const NEIGHBOUR_CASES = ["neighbours", "neighbours-further"];
const SERVER_CASES = ["change", "memory", "restart", "failover"];

type Rows = readonly Row[];

export function writePage(results: Results): void {
  for (const [path, text] of Object.entries(render(results))) writeFileSync(path, text);
}

/** Returns the text of each file, by its path. */
export const render = (results: Results): { readonly [path: string]: string } => ({
  "docs/benchmarks.md": page(results),
  "docs/images/benchmarks.svg": chart(CHART_TITLE, bars(results, ["production"])),
});

const ours = (rows: Rows, name: RegExp, measure: RegExp): string =>
  span(find(rows, name, measure).map((row) => row.ours));

const seconds = (rows: Rows, name: RegExp, measure: RegExp): string =>
  span(find(rows, name, measure).map((row) => Number((row.ours / 1_000).toPrecision(2))));

const ratios = (rows: Rows, name: RegExp, measure: RegExp): string =>
  span(find(rows, name, measure).map(ratioOf), twoDecimals);

const production = (rows: Rows): string =>
  `Two agents need ${ratios(rows, /, 20 requests/, /^CPU/)} times the CPU of two Envoys at 20 requests a second, and ${ratios(rows, /full load/, /^CPU/)} times at full load, and ${ratios(rows, /./, /^RSS/)} times the memory. A request is cheaper on a busy agent, which batches its work and keeps its CPU caches warm.

![${CHART_TITLE}](images/benchmarks.svg)

${comparison(rows, { "Requests/s": /^requests/, "p99, ms": /^p99/, "RSS, MB": /^RSS/ })}`;

const services = (rows: Rows): string =>
  `The agent needs ${ratios(rows, /one service/, /^memory/)} times the Envoys' memory with one service, and ${ratios(rows, /20 services/, /^memory/)} times with twenty.

${comparison(rows, { "Memory, MB": /^memory/ })}`;

const undeclared = (rows: Rows): string =>
  `Traffic that bypasses the agents still passes their firewall rules. With 60 workloads on each host, Redis keeps ${ratios(rows, /50 connections/, /./)} of its rate on open connections, and ${ratios(rows, /per request/, /./)} with a connection per request. A UDP echo keeps ${ratios(rows, /^UDP/, /./)}. The baseline is a host with one conntrack rule and one NAT rule.`;

function neighbours(rows: Rows): string {
  const factors = find(rows, /./, /^times its median alone/);
  return `A quiet workload shares both agents and both cores with a busy one. Beside ${factors.length} kinds of load, from downloads to UDP floods, its median latency was ${span(factors.map((row) => Number(row.ours.toPrecision(2))))} times as high as alone, and its p90 was ${ours(rows, /./, /p90/)} ms.`;
}

const deno = (rows: Rows): string =>
  `Agents [under Deno](operations/installing.md#run-under-deno) need ${ratios(rows, /^HTTP/, /^CPU/)} times the CPU of the standard executable for HTTP, and ${ratios(rows, /^TCP/, /^CPU/)} times for a TCP upload.`;

const server = (rows: Rows, mesh = ""): string =>
  `These figures are for ${mesh.replace(/, \d+ rounds/, "").replace(", ", " and ")}. The agents have real mTLS sessions, but acknowledge at once and share the server's machine.

| Situation | Result |
| --- | --- |
| At rest | ${ours(rows, /at rest/, /^RSS/)} MB, and ${ours(rows, /at rest/, /^CPU/)} % of a core |
| Peak memory | ${ours(rows, /^server$/, /^peak RSS/)} MB |
| One route or endpoint changes | ${seconds(rows, /^one /, /CPU/)} s of CPU; 99 % of the agents have it after ${seconds(rows, /^one /, /^last ack/)} s |
| The server restarts | All agents are current after ${seconds(rows, /^restart/, /^all current/)} s |
| One of three servers is killed or frozen | All are current after ${seconds(rows, /killed|frozen/, /^all current/)} s |
| One of three servers loses Consul | All are current after ${seconds(rows, /without Consul/, /^all current/)} s |`;

const traffic = (rows: Rows): string =>
  `With ${rows[0]?.name}, ${ours(rows, /./, /^failed requests/)} of ${ours(rows, /./, /^requests$/)} requests failed while hosts joined, endpoints changed and a server failed.`;

const commands = (rows: Rows): string =>
  `The next table shows how commands scale with the number of Workloads, including the checks of \`apply\`. Each figure is CPU time in ms, for the costlier of two shapes of mesh.

${commandTable(rows)}`;

const page = (results: Results): string => `# Benchmarks

This page compares the agent's CPU and memory with those of Envoy and HAProxy, and shows what the config server needs. [Sizing](operations/sizing.md) turns the figures into advice.

Unless a case says otherwise, a figure is for the client's and the server's proxy together, with mTLS, at full load. A cell shows Ironmesh first and the other proxy second, and CPU in µs is per request. A ratio below 1 means that Ironmesh needs less. The machines differ and their speed drifts, so compare figures only within a row.

## A production request
This request uses the features that production turns on. It has a browser's 20 headers and an RS256 token, matches one of 200 regex routes and one of 200 ALLOW rules, and is logged on both hosts. The response has 1 KB.

${part(results, ["production"], production)}

## A host with several services
Consul and Kuma run an Envoy beside each service, while one agent serves the whole host. Here each service has its own identity and gets 20 bare requests a second, and the figures are for that host alone. The Envoys' shared executable counts once.

${part(results, ["services"], services)}

## Protocols
A *bare* request has one route, and no log, token or policy. This table shows what single kinds of HTTP traffic cost, against Envoy:

${part(results, Object.keys(FEATURE_CASES), comparison)}

HAProxy is a leaner proxy than Envoy, and so a harder comparison. It carries bare HTTP here, and runs in TCP mode for the rest. There it needs a TLS handshake for each client connection, while agents share their connections.

${part(results, HAPROXY_CASES, comparison)}

## Where Ironmesh loses
An agent contains a JavaScript runtime and the host's control logic, which cost memory, and cost CPU even when there is little traffic. These are all recorded cases in which the other proxy did better, each with Ironmesh's figure divided by the other's:

${losses(results)}

The proxies that are "an hour old" have served production requests for that long. Memory that was recorded before 2027-01-09 includes 57 MB for each agent that it no longer locks.

## Other costs
### Undeclared traffic
${part(results, ["undeclared"], undeclared)}

### Neighbours
${part(results, NEIGHBOUR_CASES, neighbours)}

### Under Deno
${part(results, ["deno"], deno)}

## The config server
${part(results, SERVER_CASES, (rows) => server(rows, results["change"]?.run.split("; ")[3]))}

${part(results, ["traffic"], traffic)}

${part(results, ["commands"], commands)}

## Method
To measure your own machine, run these commands as root in a checkout. They print more figures than this page shows, and all recorded ones are in \`${RESULTS_FILE}\`.

\`\`\`sh
npm run bench                        # the proxies; --help lists the cases
npm run bench -- --only production   # one case
npm run bench:control                # the config server
\`\`\`

Hosts are network namespaces. Clients and servers share one core, and both proxies share the other with one data thread each, except that bare HTTP at a fixed rate may use both cores. The proxies warm up and then take turns. Figures are medians, and a range in parentheses shows the lowest and highest round. CPU includes all threads and their time in the kernel.

Ironmesh runs with its defaults, including the redirect and metrics. HAProxy and Envoy use TLS 1.3, verify both certificates, reuse HTTP connections and set request ids, but have no control plane or redirect. The machines were:

${machines(results)}
`;
