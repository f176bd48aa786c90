// `npm run bench [-- OPTIONS]` runs the data plane benchmark, and prints the rows of each case.
//   --only CASE,...   cases of case-list.ts, or `targets` for those against the baseline
//   --scenario NAME,...  only these scenarios of the cases `production`, `features` and `matching`
//   --rounds N        turns of each contender; --seconds N: of each turn; --warm-up N: the most seconds before them
//   --brief           fewer peers and sizes
//   --meshctl FILE    the executable to measure, instead of a new build
//   --old FILE        an executable or a git revision, instead of the baseline
//   --write           with --only: replaces these cases in the saved results and in the page
//   --render          only renders the page again from the saved results
// A run of all cases against the baseline saves its results after each case, and writes docs/benchmarks.md.
import { existsSync, writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { messageOf } from "#agent/base/errors.ts";
import { buildForDeno } from "./build.ts";
import { CASES, SHORTENED, TARGET_CASES } from "./case-list.ts";
import type { Pace } from "./cases/load-cases.ts";
import { buildNow, executableOf } from "./control/executables.ts";
import { down, logTails } from "./hosts.ts";
import { BASELINE, Lab } from "./lab.ts";
import { holdAlone } from "./lock.ts";
import { render } from "./report/page.ts";
import { newResults, type Results, readResults, writeResults } from "./report/results.ts";
import { type Row, resultTable } from "./table.ts";

const { values } = parseArgs({
  options: {
    only: { type: "string" },
    scenario: { type: "string" },
    rounds: { type: "string", default: "7" },
    seconds: { type: "string", default: "0.7" },
    "warm-up": { type: "string", default: "20" },
    brief: { type: "boolean", default: false },
    meshctl: { type: "string" },
    write: { type: "boolean", default: false },
    render: { type: "boolean", default: false },
    old: { type: "string" },
  },
});

function positive(name: "rounds" | "seconds" | "warm-up"): number {
  const value = Number(values[name]);
  if (!(value > 0)) throw new Error(`--${name} ${values[name]}: write a positive number`);
  return value;
}

function wanted(): string[] {
  const known = Object.keys(CASES);
  const names = (values.only?.split(",") ?? known).flatMap((name) =>
    name === "targets" ? Object.keys(TARGET_CASES) : name,
  );
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) throw new Error(`no case ${unknown}; there are: ${known.join(", ")}`);
  return names;
}

/** Returns undefined if the case failed. */
async function runCase(name: string, meshctl: string, pace: Pace): Promise<Row[] | undefined> {
  const startedMs = performance.now();
  try {
    if (name === "deno") buildForDeno();
    const lab = await Lab.up(meshctl, () => executableOf(values.old ?? BASELINE));
    const rows = (await CASES[name]?.(lab, pace)) ?? [];
    const seconds = Math.round((performance.now() - startedMs) / 1_000);
    console.log(`\n${name} (${seconds} s)\n${resultTable(rows)}`);
    if (rows.length === 0 || rows.some(({ ours, peer = 0 }) => !Number.isFinite(ours + peer)))
      throw new Error("a figure is missing");
    return rows;
  } catch (error) {
    console.error(`${logTails()}\nbench: case ${name} failed: ${messageOf(error)}`);
    return undefined;
  } finally {
    down();
  }
}

/** The results that this run adds to, or undefined if it saves none. */
function resultsFor(names: readonly string[], pace: Pace): Results | undefined {
  if (values.old !== undefined || values.brief || values.scenario !== undefined) {
    if (values.write)
      throw new Error("--write needs whole cases: omit --old, --brief and --scenario");
    return undefined;
  }
  if (values.only === undefined) return newResults(names, pace);
  return values.write ? readResults() : undefined;
}

function writePage(): void {
  for (const [path, text] of Object.entries(render(readResults()))) writeFileSync(path, text);
}

const paceOf = (name: string, pace: Pace): Pace =>
  values.only === undefined && SHORTENED.names.includes(name)
    ? { ...pace, rounds: Math.min(pace.rounds, SHORTENED.rounds) }
    : pace;

async function main(): Promise<void> {
  const names = wanted();
  const pace: Pace = {
    rounds: positive("rounds"),
    seconds: positive("seconds"),
    warmUpSeconds: positive("warm-up"),
    scenarios: values.scenario?.split(","),
    isBrief: values.brief,
    hasOld: values.old !== undefined,
  };
  if (process.getuid?.() !== 0) throw new Error("network namespaces need root: run it as root");
  await holdAlone("ironmesh-bench");
  const results = resultsFor(names, pace);
  const meshctl = values.meshctl ?? buildNow();
  if (!existsSync(meshctl)) throw new Error(`no ${meshctl}: \`npm run build\` makes an executable`);
  if (names.some((name) => name in TARGET_CASES)) executableOf(values.old ?? BASELINE);
  const failed: string[] = [];
  for (const name of names) {
    const rows = await runCase(name, meshctl, paceOf(name, pace));
    if (rows === undefined) failed.push(name);
    if (results === undefined) continue;
    results.cases[name] = rows ?? [];
    if (values.only !== undefined && !results.repeated.includes(name)) results.repeated.push(name);
    writeResults(results);
    writePage();
  }
  if (failed.length > 0) throw new Error(`cases failed: repeat them with --only ${failed}`);
}

try {
  if (values.render) writePage();
  else await main();
  process.exit(0);
} catch (error) {
  console.error(`bench: ${messageOf(error)}`);
  process.exit(1);
}
