// `npm run bench` measures the data plane, and prints the rows of each case.
import { existsSync } from "node:fs";
import { parseArgs } from "node:util";
import { messageOf } from "#agent/base/errors.ts";
import { CASES } from "./case-list.ts";
import { buildNow, executableOf } from "./control/executables.ts";
import { down, logTails } from "./hosts.ts";
import { Lab } from "./lab.ts";
import { holdAlone } from "./lock.ts";
import { writePage } from "./report/page.ts";
import { describeRun, peerVersions, readResults, recordCase } from "./report/results.ts";
import { figureTable, type Row } from "./table.ts";
import type { Pace } from "./turns.ts";

const USAGE = `npm run bench -- [OPTION]...
  --only CASE,...       of ${Object.keys(CASES).join(", ")}; default: all but aged, which takes 80 minutes
  --rounds N            turns of each contender; default 7
  --seconds N           of a turn at full load; default 0.7
  --warm-up N           seconds of a mesh's warm-up, which also scale the idle periods; default 20
  --meshctl FILE        default: build dist/meshctl
  --old FILE|REVISION   also measures this executable
  --write               records these cases, and rewrites docs/benchmarks.md
  --render              only rewrites that page from the recorded results`;

const { values } = parseArgs({
  options: {
    only: { type: "string" },
    rounds: { type: "string", default: "7" },
    seconds: { type: "string", default: "0.7" },
    "warm-up": { type: "string", default: "20" },
    help: { type: "boolean", default: false },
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
  const names = values.only?.split(",") ?? known.filter((name) => name !== "aged");
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) throw new Error(`no case ${unknown}; there are: ${known.join(", ")}`);
  return names;
}

/** Returns undefined if the case failed. */
async function runCase(
  name: string,
  meshctl: string,
  old: string | undefined,
  pace: Pace,
): Promise<Row[] | undefined> {
  const startedMs = performance.now();
  try {
    const lab = await Lab.up(meshctl, old);
    const rows = (await CASES[name]?.(lab, pace)) ?? [];
    const seconds = Math.round((performance.now() - startedMs) / 1_000);
    console.log(`\n${name} (${seconds} s)\n${figureTable(rows)}`);
    if (
      rows.length === 0 ||
      rows.some(({ ours, peer }) => !Number.isFinite(ours + (peer?.value ?? 0)))
    )
      throw new Error("a figure is missing");
    return rows;
  } catch (error) {
    console.error(`${logTails()}\nbench: case ${name} failed: ${messageOf(error)}`);
    return undefined;
  } finally {
    down();
  }
}

async function main(): Promise<void> {
  const names = wanted();
  const pace: Pace = {
    rounds: positive("rounds"),
    seconds: positive("seconds"),
    warmUpSeconds: positive("warm-up"),
  };
  if (values.write && values.old !== undefined)
    throw new Error("the page shows no older executable: omit --old or --write");
  if (process.getuid?.() !== 0) throw new Error("network namespaces need root: run it as root");
  await holdAlone("ironmesh-bench");
  const settings = `${pace.rounds} rounds of ${pace.seconds} s, warm-up ${pace.warmUpSeconds} s`;
  const run = values.write ? describeRun(`${settings}; ${peerVersions()}`) : undefined;
  const meshctl = values.meshctl ?? buildNow();
  if (!existsSync(meshctl)) throw new Error(`no ${meshctl}: \`npm run build\` makes an executable`);
  const old = values.old === undefined ? undefined : executableOf(values.old);
  const failed: string[] = [];
  for (const name of names) {
    const rows = await runCase(name, meshctl, old, pace);
    if (rows === undefined) failed.push(name);
    else if (run !== undefined) writePage(recordCase(name, { run, rows }));
  }
  if (failed.length > 0) throw new Error(`cases failed: repeat them with --only ${failed}`);
}

try {
  if (values.help) console.log(USAGE);
  else if (values.render) writePage(readResults());
  else await main();
  process.exit(0);
} catch (error) {
  console.error(`bench: ${messageOf(error)}`);
  process.exit(1);
}
