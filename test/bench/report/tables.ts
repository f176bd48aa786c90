// Turns recorded results into the tables and lists of docs/benchmarks.md.
import { median } from "#test/bench/measure.ts";
import { type Row, ratioCell, shown } from "#test/bench/table.ts";
import type { Results } from "./results.ts";

const PROXIES = ["Envoy", "HAProxy"];
const COSTS = { CPU: /^CPU/, Memory: /^(RSS|Rss|memory)/, Latency: /^p\d\d/ };
const THROUGHPUT = /^(requests|Mbit)\/s/;

const rowsOf = (results: Results, cases: readonly string[]): Row[] =>
  cases.flatMap((name) => results[name]?.rows ?? []);

/** Writes a part of the page from the rows of some cases, and names the cases without results. */
export function part(
  results: Results,
  cases: readonly string[],
  write: (rows: readonly Row[]) => string,
): string {
  const rows = rowsOf(results, cases);
  const absent = cases.filter((name) => results[name] === undefined);
  return [
    rows.length > 0 && write(rows),
    absent.length > 0 && `**Not measured:** ${absent.join(", ")}.`,
  ]
    .filter(Boolean)
    .join("\n\n");
}

/** The results store the figure of a failed measurement as null. */
const figure = (value: number | undefined): string =>
  value !== undefined && Number.isFinite(value) ? shown(value) : "failed";

export const find = (rows: readonly Row[], name: RegExp, measure: RegExp): Row[] =>
  rows.filter((row) => name.test(row.name) && measure.test(row.measure));

export const ratioOf = ({ peer }: Row): number => median(peer?.ratios ?? []);

/** The lowest and the highest value, or one value if both look the same. */
export function span(
  values: readonly number[],
  format: (value: number) => string = figure,
): string {
  if (values.length === 0) return "(not measured)";
  return [...new Set([Math.min(...values), Math.max(...values)].map(format))].join(" to ");
}

export const twoDecimals = (ratio: number): string => ratio.toFixed(2);

const markdown = ([head = [], ...body]: readonly (readonly string[])[]): string =>
  [head, head.map(() => "---"), ...body].map((cells) => `| ${cells.join(" | ")} |`).join("\n");

/** One line for each case, with its CPU and the further measures. A cell has our figure and the peer's. */
export function comparison(rows: readonly Row[], further: Record<string, RegExp> = {}): string {
  const pair = (row?: Row) => (row ? `${figure(row.ours)} / ${figure(row.peer?.value)}` : "");
  const lines = find(rows, /./, COSTS.CPU).map((cpu) => [
    cpu.name,
    `${pair(cpu)} ${cpu.measure.replace("CPU ", "").replace("/request", "")}`,
    cpu.peer ? ratioCell(cpu.peer.ratios) : "",
    ...Object.values(further).map((measure) =>
      pair(rows.find((row) => row.name === cpu.name && measure.test(row.measure))),
    ),
  ]);
  return markdown([["Case", "CPU", "CPU ratio", ...Object.keys(further)], ...lines]);
}

/** The ratios of CPU and memory, for the chart. */
export const bars = (results: Results, cases: readonly string[]) =>
  (["CPU", "Memory"] as const).flatMap((cost) =>
    find(rowsOf(results, cases), /./, COSTS[cost]).map((row) => ({
      label: `${cost}: ${row.name}`,
      ratio: ratioOf(row),
    })),
  );

/** Lists every recorded case in which another proxy did better, the largest gap first. */
export function losses(results: Results): string {
  const rows = rowsOf(results, Object.keys(results));
  // A load with pauses sets its own rate, so that rate is no throughput.
  const lost = (measure: RegExp) =>
    measure === THROUGHPUT
      ? find(rows, /^(?!.*requests\/s)/, measure).filter((row) => ratioOf(row) < 1)
      : find(rows, /./, measure).filter((row) => ratioOf(row) > 1);
  const gap = (row: Row) => Math.abs(Math.log(ratioOf(row)));
  const lines = PROXIES.flatMap((proxy) =>
    Object.entries({ ...COSTS, Throughput: THROUGHPUT }).flatMap(([cost, measure]) => {
      const cases = lost(measure)
        .filter(({ peer }) => peer?.name.startsWith(proxy))
        .sort((a, b) => gap(b) - gap(a))
        .map((row) => {
          const percentile = COSTS.Latency.exec(row.measure)?.[0];
          return `${row.name} (${percentile ? `${percentile}, ` : ""}${twoDecimals(ratioOf(row))})`;
        });
      return cases.length === 0 ? [] : `- **${cost}, against ${proxy}:** ${cases.join("; ")}.`;
    }),
  );
  return lines.join("\n") || "The recorded results have no such case.";
}

/** One line for each command, and one column for each size of mesh. A figure is the worst of the shapes. */
export function commandTable(rows: readonly Row[]): string {
  const parsed = rows.map((row) => {
    const [, command = row.name, size = ""] = /^(.*): (\d+) Workloads/.exec(row.name) ?? [];
    return { ...row, command, size: Number(size) };
  });
  const sizes = [...new Set(parsed.map(({ size }) => size))].sort((a, b) => a - b);
  const worst = (shapes: readonly Row[]) =>
    figure(Math.max(...shapes.map(({ ours }) => ours ?? Number.NaN)));
  const lines = [...Map.groupBy(parsed, ({ command }) => command)].map(([command, own]) => {
    const measures = [...new Set(own.map(({ measure }) => measure))];
    const cell = (size: number) =>
      measures
        .map((measure) => worst(own.filter((row) => row.size === size && row.measure === measure)))
        .join(" / ");
    const label = measures.map((measure) => measure.replace(/,? CPU ms$/, "")).join(" / ");
    return [`${command}: ${label}`, ...sizes.map(cell)];
  });
  return markdown([["Workloads", ...sizes.map((size) => size.toLocaleString("en-US"))], ...lines]);
}

/** Names the cases of each machine and their dates, and then the programs' versions. */
export function machines(results: Results): string {
  const runs = Object.entries(results).map(([name, { run }]) => {
    const [date = "", machine = "unknown", , , versions] = run.split("; ");
    return { name, date, machine, versions: versions?.split(", ") ?? [] };
  });
  const groups = [...Map.groupBy(runs, ({ machine }) => machine)].sort(
    ([, a], [, b]) => a.length - b.length,
  );
  const lines = groups.map(([machine, own], i) => {
    const dates = own.map(({ date }) => date).sort();
    const isRest = i > 0 && i === groups.length - 1;
    const cases = isRest ? "all other cases" : own.map(({ name }) => `\`${name}\``).join(", ");
    return `- ${machine}, ${[...new Set([dates[0], dates.at(-1)])].join(" to ")}: ${cases}.`;
  });
  const versions = [...new Set(runs.flatMap(({ versions }) => versions))];
  return `${lines.join("\n")}\n\nThe programs were ${versions.join(", ")}.`;
}
