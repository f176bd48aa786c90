// The output of a run: one JSON line for each case on stdout, and text on stderr.

export interface Row {
  readonly title: string;
  readonly count: number;
  /** Absent: the row has no target. */
  readonly target?: { readonly is: "at least" | "at most"; readonly count: number };
  readonly seeds?: readonly number[];
}

export function printCase(record: object, summary: string): void {
  console.log(JSON.stringify(record));
  console.error(`${Math.round(performance.now() / 1_000)} s: ${summary.slice(0, 200)}`);
}

export const isMet = ({ count, target }: Row): boolean =>
  target === undefined ||
  (target.is === "at least" ? count >= target.count : count <= target.count);

export function printRow(row: Row): void {
  const { title, count, target, seeds = [] } = row;
  const verdict = target ? ` (${target.is} ${target.count}: ${isMet(row) ? "met" : "MISSED"})` : "";
  console.error(`${title}: ${count}${verdict}${seeds.length > 0 ? `, --seeds ${seeds}` : ""}`);
}

/** A row that counts these cases, and lists their seeds. */
export const listing = (title: string, cases: readonly { seed: number }[]): Row => ({
  title,
  count: cases.length,
  seeds: cases.map(({ seed }) => seed).sort((a, b) => a - b),
});
