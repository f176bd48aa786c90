// `npm run bench:pods`: the config server's CPU time for a change of one pod, by the cluster's size.
// The cases run in turns, each in its own process.
import { execFileSync } from "node:child_process";

const ROUNDS = 3;
const cases = [
  { services: 5, pods: 50 },
  { services: 500, pods: 5_000 },
  { services: 5, pods: 5_000 },
].map((size) => ({ ...size, timesMs: [] as number[] }));

for (let round = 0; round < ROUNDS; round++)
  for (const { services, pods, timesMs } of cases) {
    const command = [`${import.meta.dir}/server-case.ts`, `${services}`, `${pods}`];
    timesMs.push(Number(execFileSync(process.execPath, command, { encoding: "utf8" })));
  }

const median = (values: readonly number[] = []) =>
  values.toSorted((a, b) => a - b)[ROUNDS >> 1] ?? 0;
console.table(
  cases.map(({ timesMs, ...size }) => ({
    ...size,
    "CPU ms per change": median(timesMs).toFixed(2),
    ratio: (median(timesMs) / median(cases[0]?.timesMs)).toFixed(2),
  })),
);
