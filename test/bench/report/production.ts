// The first section of docs/benchmarks.md, and its chart: the scenarios against two Envoys.
import { figureTable } from "#test/bench/table.ts";
import { chart } from "./chart.ts";
import { type Results, rowOf } from "./results.ts";

const TITLE = "Two agents, relative to two Envoys with the same features";
const ALL = "A production request";

/** The production request comes first, and the CPU of the other scenarios follows. */
export function productionChart({ cases }: Results): string {
  const rows = (cases["production"] ?? []).filter(({ peerName }) => peerName === "envoy");
  const bars = rows
    .toSorted((a, b) => Number(b.name.startsWith(ALL)) - Number(a.name.startsWith(ALL)))
    .map(({ name, measure, ratio = 1 }) => ({ label: `${name}: ${measure.split(" ")[0]}`, ratio }));
  return chart(TITLE, bars);
}

export function productionSection(results: Results): string {
  const { production = [], matching = [], features = [] } = results.cases;
  const ratio = (measure: string): string =>
    rowOf(results, ["production", "envoy", `${ALL}: ${measure}`])?.ratio?.toFixed(2) ??
    "(not measured)";
  return `## With production features
**At full load, a production request costs ${ratio("CPU")} of Envoy's CPU, with ${ratio("p99")} of its p99 latency and ${ratio("RSS")} times its memory.**

![${TITLE}](images/benchmarks-production.svg)

A production request has all of these:

- A browser's 20 headers, with 1.4 KB of cookies, and one of 2,000 paths.
- An access log line in Istio's format, on both hosts.
- One of 200 regex routes, and one of 200 ALLOW rules with path templates.
- The RS256 token of one of 20,000 users, each with 20 groups.

Two agents and two Envoys take turns, with mTLS, one thread each, 32 connections and responses of 1 KB.
The agents live through all rows of a table, and Envoy starts anew for each. The machine's speed drifts, so compare only within a row.
The agents first warm up for up to ${results.pace.warmUpSeconds} s. Until then, they need two to three times the CPU.
The agents cache verified tokens. Envoy's token cache is off, which is its default.

${figureTable(production.filter(({ peer }) => peer !== undefined))}

### Other features
Each row turns on one feature, most with a browser's requests. Large uploads and gRPC streams gain the least, because the kernel and TLS do most of their work.

${figureTable(features)}

### Long lists of routes and rules
${figureTable(matching)}`;
}
