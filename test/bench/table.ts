// Formats the benchmark's results as Markdown tables: one row for each figure, with its targets.

export interface Detail {
  readonly case: string;
  readonly who: string;
  readonly cpu: number;
  readonly perSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly rss: number;
  readonly anonymous: number;
}

/**
 * `must` and `goal` apply to `ratio`, or to `ours` if there is no peer. A row without `must` is
 * informational.
 */
export interface Row {
  readonly name: string;
  readonly measure: string;
  readonly ours: number;
  readonly peer?: number;
  /** Default: haproxy. */
  readonly peerName?: string;
  readonly ratio?: number;
  /** The ratio of each round. */
  readonly ratios?: readonly number[];
  readonly must?: number;
  readonly goal?: number;
  readonly isMoreBetter?: boolean;
  readonly details?: readonly Detail[];
}

export function verdict(row: Row): string {
  if (row.must === undefined) return "";
  const value = row.ratio ?? row.ours;
  const reaches = (bound: number): boolean =>
    row.isMoreBetter === true ? value >= bound : value <= bound;
  if (!reaches(row.must)) return "**no**";
  return row.goal !== undefined && reaches(row.goal) ? "goal" : "yes";
}

export function markdownTable(
  header: readonly string[],
  rows: readonly (readonly string[])[],
): string {
  const widths = header.map((title, i) =>
    Math.max(title.length, ...rows.map((row) => row[i]?.length ?? 0)),
  );
  const line = (cells: readonly string[]): string =>
    `| ${cells.map((cell, i) => cell.padEnd(widths[i] ?? 0)).join(" | ")} |`;
  return [line(header), line(widths.map((width) => "-".repeat(width))), ...rows.map(line)].join(
    "\n",
  );
}

const FIGURE_COLUMNS = ["case", "measure", "ironmesh", "peer", "ratio", "range"];

const figureCells = (row: Row): string[] => [
  row.name,
  row.measure,
  shown(row.ours),
  row.peer === undefined ? "" : `${shown(row.peer)} ${row.peerName ?? "haproxy"}`,
  row.ratio === undefined ? "" : row.ratio.toFixed(2),
  rangeOf(row.ratios),
];

/** The figures without their targets, for users. */
export const figureTable = (rows: readonly Row[]): string =>
  markdownTable(FIGURE_COLUMNS, rows.map(figureCells));

export const resultTable = (rows: readonly Row[]): string =>
  markdownTable(
    [...FIGURE_COLUMNS, "must", "goal", "holds"],
    rows.map((row) => [...figureCells(row), shown(row.must), shown(row.goal), verdict(row)]),
  );

export function detailTable(rows: readonly Row[]): string {
  const cells = rows
    .flatMap((row) => row.details ?? [])
    .map((one) => [
      one.case,
      one.who,
      one.cpu.toFixed(1),
      one.perSecond.toFixed(0),
      one.p50Ms.toFixed(2),
      one.p99Ms.toFixed(2),
      `${one.rss.toFixed(0)} / ${one.anonymous.toFixed(0)}`,
    ]);
  return markdownTable(
    ["case", "proxy", "CPU us/request", "rps", "p50 ms", "p99 ms", "RSS / anon MB"],
    cells,
  );
}

const rangeOf = (ratios: readonly number[] = []): string =>
  ratios.length < 2 ? "" : `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;

function shown(value: number | undefined): string {
  if (value === undefined) return "";
  if (Number.isInteger(value) || value >= 100) return value.toFixed(0);
  return value.toFixed(Math.abs(value) < 10 ? 2 : 1);
}
