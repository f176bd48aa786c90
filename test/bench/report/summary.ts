// The opening of docs/benchmarks.md. Every figure and every judgement follows from the results.
import { markdownTable, verdict } from "#test/bench/table.ts";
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

/** ztunnel's lowest and highest cost relative to the baseline, in the two runs of issue 45. */
const ZTUNNEL: readonly (readonly [label: string, Selector, least: number, most: number])[] = [
  ["Redis with 50 connections", ["redis50", "baseline"], 0.55, 0.69],
  ["Redis with 1 connection", ["redis1", "baseline"], 0.63, 0.8],
  ["new connections", ["redis-new", "baseline"], 0.22, 0.22],
  ["memory of idle connections", ["memory", "baseline", "the first"], 0.26, 0.26],
  ["HTTP download", ["download", "baseline"], 0.56, 0.64],
  ["TCP upload", ["iperf", "baseline"], 0.8, 0.8],
];
/** Smaller differences between separate runs count as noise. */
const MARGIN = 1.1;

const estimatesOf = (results: Results) =>
  ZTUNNEL.flatMap(([label, selector, least, most]) => {
    const ratio = rowOf(results, selector)?.ratio;
    if (ratio === undefined) return [];
    const otherwise = ratio > most * MARGIN ? "more" : "about the same";
    const range = least === most ? least.toFixed(2) : `${least.toFixed(2)} to ${most.toFixed(2)}`;
    return { label, ratio, range, cost: ratio * MARGIN < least ? "less" : otherwise };
  });

export const ztunnelTable = (results: Results): string =>
  markdownTable(
    ["case", "Ironmesh, this run", "ztunnel, earlier measurement", "Ironmesh costs"],
    estimatesOf(results).map(({ label, ratio, range, cost }) => [
      label,
      ratio.toFixed(2),
      range,
      cost,
    ]),
  );

const list = (items: readonly string[]): string => new Intl.ListFormat("en-GB").format(items);
const rounded = (value: number | undefined): string =>
  value?.toLocaleString("en", { maximumSignificantDigits: 2 }) ?? "(not measured)";

function ztunnelLine(results: Results): string {
  const sentences = ["less", "about the same", "more"].flatMap((cost) => {
    const labels = estimatesOf(results).flatMap((one) => (one.cost === cost ? one.label : []));
    return labels.length === 0 ? [] : `Ironmesh costs ${cost} for ${list(labels)}.`;
  });
  return `**Istio's ztunnel**, [estimated from an earlier measurement](#ztunnel): ${sentences.join(" ")}`;
}

function lossLine(results: Results): string {
  const losses = barsOf(results)
    .filter(({ ratio }) => ratio > 1)
    .map(({ label, ratio }) => `${label} (${ratio.toFixed(2)} times)`)
    .reverse();
  const verdicts = Object.values(results.cases).flat().map(verdict).filter(Boolean);
  const missed = verdicts.filter((one) => one === "**no**").length;
  const cpu = losses.length === 0 ? "" : `It needs more CPU than HAProxy for ${list(losses)}. `;
  return `**Where Ironmesh loses:** ${cpu}It misses ${missed} of its own ${verdicts.length} targets below.`;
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
    `**HTTP:** At full load, a request costs both agents together ${both("pair", "µs of CPU", "1 KB, c64")}. That is ${ratio("envoy", "envoy")} times the cost of two Envoys.`,
    `**Databases:** A Redis request costs ${both("redis50", "µs")}, and a PostgreSQL query ${both("postgres", "µs")}, with many busy connections.`,
    `**New connections:** A TCP connection with one request costs ${both("redis-new", "µs")}.`,
    `**Bulk transfers:** One core that runs both agents carries ${both("iperf", "Mbit/s", "Mbit/s")}.`,
    `**Between regions:** Over a round trip of 40 ms, TCP reaches ${ratio("long-tcp", "no mesh")} times its speed without a mesh, HTTP ${ratio("long-http", "no mesh")} and gRPC ${ratio("long-grpc", "no mesh")}.`,
    `**Latency:** At 1,000 requests/s, two agents add ${both("rates", "ms at p90", "p90")} and ${both("rates", "ms at p99", "p99")}.`,
    `**Congested links:** A Redis call's p99 is ${ours("p99-same-port", "baseline")} ms beside a bulk transfer from that Redis, and ${ours("p99-loss", "baseline")} ms with 1 % packet loss.`,
    `**Memory:** An idle agent uses ${rounded(idle?.ours)} MB, and two busy ones ${rounded(loaded[0]?.rss)} MB (HAProxy: ${rounded(loaded[1]?.rss)}). An idle TCP connection adds ${both("memory", "KB")}.`,
    ztunnelLine(results),
    lossLine(results),
  ];
}
