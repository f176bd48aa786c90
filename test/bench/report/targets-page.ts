// Renders the contributors' page, with our own targets and the comparison with the baseline.
import { detailTable, markdownTable, resultTable, verdict } from "#test/bench/table.ts";
import { type Results, rowOf, type Selector } from "./results.ts";

/** ztunnel's lowest and highest cost relative to the baseline, in two earlier runs. */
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

const ztunnelTable = (results: Results): string =>
  markdownTable(
    ["case", "Ironmesh, this run", "ztunnel, earlier measurement", "Ironmesh costs"],
    estimatesOf(results).map(({ label, ratio, range, cost }) => [
      label,
      ratio.toFixed(2),
      range,
      cost,
    ]),
  );

export function targetsPage(results: Results): string {
  const rows = Object.values(results.cases).flat();
  const targets = rows.filter(({ must }) => must !== undefined);
  const missed = targets.filter((row) => verdict(row) === "**no**");
  return `# Benchmark targets

\`npm run bench\` generated this page on ${results.date}, from [these results](benchmark-results.json). [Benchmarks](../benchmarks.md) has the method and the other figures.
The config server has [its own benchmarks](control-plane-benchmarks.md).

Ironmesh misses ${missed.length} of its ${targets.length} targets. \`must\` and \`goal\` apply to the ratio, or to the figure if the row has no ratio.

## Against other proxies, and without a mesh
${resultTable(targets.filter(({ peerName }) => peerName !== "baseline"))}

## Against the baseline
The baseline is a fixed build of Ironmesh that opens a TLS connection for each TCP connection. It gives separate runs a common scale.

${resultTable(rows.filter(({ peerName }) => peerName === "baseline"))}

## Estimate for ztunnel
**ztunnel was not part of this run.** Its figures come from two earlier runs in turns with the baseline, with mTLS and one thread each.
Both columns are CPU or memory relative to the baseline. Differences within 10 % count as the same.

${ztunnelTable(results)}

## Under load
${detailTable(rows)}
`;
}
