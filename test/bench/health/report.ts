// The output of a run: one JSON line for each case on stdout, and text on stderr.

export interface Row {
  readonly title: string;
  readonly count: number;
  readonly seeds?: readonly number[];
}

export function printCase(record: object, summary: string): void {
  console.log(JSON.stringify(record));
  console.error(`${Math.round(performance.now() / 1_000)} s: ${summary.slice(0, 200)}`);
}

export function printRow(row: Row): void {
  const { title, count, seeds = [] } = row;
  console.error(`${title}: ${count}${seeds.length > 0 ? `, --seeds ${seeds}` : ""}`);
}

/** A row that counts these cases, and lists their seeds. */
export const listing = (title: string, cases: readonly { seed: number }[]): Row => ({
  title,
  count: cases.length,
  seeds: cases.map(({ seed }) => seed).sort((a, b) => a - b),
});
