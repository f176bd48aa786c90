// Formats the benchmark's results as a Markdown table.
import { median } from "./measure.ts";

export interface Row {
  readonly name: string;
  readonly measure: string;
  readonly ours: number;
  readonly peer?: {
    readonly name: string;
    readonly value: number;
    /** Our figure divided by the peer's, in each round. */
    readonly ratios: readonly number[];
  };
}

/** Omits a case's repeated name, and the columns that are empty in all rows. */
export function figureTable(rows: readonly Row[]): string {
  const cells = rows.map(({ name, measure, ours, peer }, i) => [
    name === rows[i - 1]?.name ? "" : name,
    measure,
    shown(ours),
    peer === undefined ? "" : `${shown(peer.value)} ${peer.name}`,
    peer === undefined ? "" : ratioCell(peer.ratios),
  ]);
  const columns = ["Case", "Measure", "Ironmesh", "Peer", "Ratio"].flatMap((title, i) => {
    const width = Math.max(0, ...cells.map((row) => row[i]?.length ?? 0));
    return width === 0 ? [] : { title, i, width: Math.max(width, title.length) };
  });
  const line = (cell: (column: (typeof columns)[number]) => string): string =>
    `| ${columns.map((column) => cell(column).padEnd(column.width)).join(" | ")} |`;
  return [
    line(({ title }) => title),
    line(({ width }) => "-".repeat(width)),
    ...cells.map((row) => line(({ i }) => row[i] ?? "")),
  ].join("\n");
}

export function ratioCell(ratios: readonly number[]): string {
  const range = ` (${Math.min(...ratios).toFixed(2)}–${Math.max(...ratios).toFixed(2)})`;
  return median(ratios).toFixed(2) + (ratios.length > 1 ? range : "");
}

export const shown = (value: number): string =>
  `${value < 100 ? Number(value.toPrecision(3)) : Math.round(value)}`;
