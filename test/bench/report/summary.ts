// The summary in docs/benchmarks.md. Every figure and every judgement follows from the results.
import type { Bar } from "./chart.ts";
import { type Results, rowOf, type Selector } from "./results.ts";

const CHARTED: { readonly [label: string]: Selector } = {
  "HTTP at full load": ["pair", "haproxy", "1 KB, c64"],
  "HTTP at 1,000 requests/s": ["rates", "haproxy", "at 1000 "],
  "HTTP at 10 requests/s": ["rates", "haproxy", "at 10 "],
  "gRPC at full load": ["http2", "haproxy", "mTLS pair"],
  "Redis with 50 connections": ["redis50", "haproxy"],
  "Redis with 1 connection": ["redis1", "haproxy"],
  "Redis with new connections": ["redis-new", "haproxy"],
  "PostgreSQL with 16 connections": ["postgres", "haproxy"],
  "PostgreSQL with new connections": ["postgres-new", "haproxy"],
  "HTTP download": ["download", "haproxy"],
  "TCP upload": ["iperf", "haproxy"],
};

/** Ironmesh's CPU as a multiple of a HAProxy pair's, lowest first. */
export const barsOf = (results: Results): Bar[] =>
  Object.entries(CHARTED)
    .flatMap(([label, selector]) => {
      const ratio = rowOf(results, selector)?.ratio;
      return ratio === undefined ? [] : { label, ratio };
    })
    .sort((a, b) => a.ratio - b.ratio);

const list = (items: readonly string[]): string => new Intl.ListFormat("en-GB").format(items);
const rounded = (value: number | undefined): string =>
  value?.toLocaleString("en", { maximumSignificantDigits: 2 }) ?? "(not measured)";

function lossLines(results: Results): string[] {
  const losses = barsOf(results)
    .filter(({ ratio }) => ratio > 1)
    .map(({ label, ratio }) => `${label} (${ratio.toFixed(2)} times)`)
    .reverse();
  if (losses.length === 0) return [];
  return [`**Where Ironmesh loses:** It needs more CPU than HAProxy for ${list(losses)}.`];
}

export function summaryOf(results: Results): string[] {
  const ours = (...selector: Selector): string => rounded(rowOf(results, selector)?.ours);
  const peer = (...selector: Selector): string => rounded(rowOf(results, selector)?.peer);
  const ratio = (...selector: Selector): string => rounded(rowOf(results, selector)?.ratio);
  const both = (name: string, unit: string, text = ""): string =>
    `${ours(name, "haproxy", text)} ${unit} (HAProxy: ${peer(name, "haproxy", text)})`;
  const loaded = rowOf(results, ["pair", "haproxy", "1 KB, c64"])?.details ?? [];
  const idle = results.cases["idle"]?.find(({ measure }) => measure === "RSS MB");
  return [
    `**HTTP:** At full load, a bare request costs both agents together ${both("pair", "µs of CPU", "1 KB, c64")}.`,
    `**Databases:** A Redis request costs ${both("redis50", "µs")}, and a PostgreSQL query ${both("postgres", "µs")}, with many busy connections.`,
    `**New connections:** A TCP connection with one request costs ${both("redis-new", "µs")}.`,
    `**Bulk transfers:** One core that runs both agents carries ${both("iperf", "Mbit/s", "Mbit/s")}.`,
    `**Between regions:** Over a round trip of 40 ms, TCP reaches ${ratio("long-tcp", "no mesh")} times its speed without a mesh, HTTP ${ratio("long-http", "no mesh")} and gRPC ${ratio("long-grpc", "no mesh")}.`,
    `**Latency:** At 1,000 requests/s, two agents add ${both("rates", "ms at p90", "p90")} and ${both("rates", "ms at p99", "p99")}.`,
    `**Congested links:** A Redis call's p99 is ${ours("p99-same-port", "baseline")} ms beside a bulk transfer from that Redis, and ${ours("p99-loss", "baseline")} ms with 1 % packet loss.`,
    `**Memory:** An idle agent uses ${rounded(idle?.ours)} MB, and two busy ones ${rounded(loaded[0]?.rss)} MB (HAProxy: ${rounded(loaded[1]?.rss)}). An idle TCP connection adds ${both("memory", "KB")}.`,
    ...lossLines(results),
  ];
}
