// The recorded time of each job, on two cores. `--record` renews it, and the tiers order their jobs by it.
import { writeFileSync } from "node:fs";
import type { Job, JobTime } from "./runner.ts";
import recorded from "./times.json";

type Times = Readonly<Record<string, JobTime>>;
const TIMES: Readonly<Record<string, Times>> = recorded;

/** No long job then runs alone at the end. A new job comes first. */
export function longestFirst(tier: string, jobs: readonly Job[]): Job[] {
  const seconds = ({ name }: Job) => TIMES[tier]?.[name]?.seconds ?? Number.MAX_SAFE_INTEGER;
  return jobs.toSorted((a, b) => seconds(b) - seconds(a));
}

/** Keeps the earlier time of each of the tier's `jobs` that did not run. */
export function recordTimes(tier: string, jobs: readonly Job[], measured: Times): void {
  const known = { ...TIMES[tier], ...measured };
  const names = jobs.map(({ name }) => name).filter((name) => name in known);
  const times = Object.fromEntries(names.sort().map((name) => [name, known[name]]));
  const text = JSON.stringify({ ...TIMES, [tier]: times }, null, 2);
  const oneLineEach = text.replace(/\n {6}|\n {4}(?=\})/g, " ");
  writeFileSync(new URL("./times.json", import.meta.url), `${oneLineEach}\n`);
}
