// `npm run bench:control` measures the control plane with many hosts. USAGE lists the options.
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { writePage } from "#test/bench/report/page.ts";
import { describeRun, recordCase } from "#test/bench/report/results.ts";
import { figureTable } from "#test/bench/table.ts";
import { type Results, smallChanges } from "./change-cases.ts";
import { commandCosts } from "./command-case.ts";
import { TEAMS, teamMesh } from "./documents.ts";
import { buildNow, commandOf } from "./executables.ts";
import { CONTROL_CASES, type Figure, toRow } from "./figures.ts";
import { type Contender, Fleet } from "./fleet.ts";
import { enterNamespaces, ownResolver } from "./network.ts";
import { atRest, failover, restart, restartFigures } from "./outage-cases.ts";
import { prepareMesh } from "./prepared-mesh.ts";
import { PROBES } from "./probes.ts";
import { SHAPES } from "./shapes.ts";
import { traffic } from "./traffic-case.ts";

const USAGE = `npm run bench:control -- [OPTION]...
  --only CASE,...         of ${CONTROL_CASES.join(", ")}; default: all but traffic and commands
  --agents N              default 1000, at least ${TEAMS}; a host has room for 99 services, and each runs on two
  --services N            default 2000
  --real-agents N         of the case traffic; default 60
  --no-probe              in the case traffic the app has no probe, and hosts start one by one
  --workloads N,...       the mesh sizes of the case commands; default 4,200,2000,10000
  --shapes NAME,...       its meshes, of ${Object.keys(SHAPES).join(", ")}; default: both
  --commands REGEX        selects its commands and routes by name, such as '^(apply|get all)'
  --list                  prints those names
  --cold                  each command follows a change, so that it finds no cached result
  --meshes DIR            keeps the prepared meshes there, for later runs
  --rounds N              default 3
  --meshctl FILE          the executable, or cli/main.ts; default: build dist/meshctl
  --old FILE|REVISION     also measures this executable, which must use the same protocol
  --json                  prints the figures as JSON
  --write                 records these cases, and rewrites docs/benchmarks.md`;

const text = { type: "string" } as const;
const flag = { type: "boolean", default: false } as const;
const { values } = parseArgs({
  options: {
    only: text,
    agents: text,
    services: text,
    "real-agents": text,
    "no-probe": flag,
    workloads: text,
    shapes: text,
    commands: text,
    list: flag,
    cold: flag,
    meshes: text,
    rounds: text,
    meshctl: text,
    old: text,
    json: flag,
    write: flag,
    help: flag,
  },
});

function fail(message: string): never {
  console.error(`bench:control: ${message}\n\n${USAGE}`);
  process.exit(2);
}

function count(name: keyof typeof values, otherwise: number, least: number): number {
  const value = Number(values[name] ?? otherwise);
  if (Number.isInteger(value) && value >= least) return value;
  return fail(`--${name} must be a whole number of at least ${least}`);
}

if (values.help) {
  console.log(USAGE);
  process.exit(0);
}
const probes = PROBES.filter(({ name }) => new RegExp(values.commands ?? "").test(name));
if (probes.length === 0) fail("--commands matches no name: see --list");
if (values.list) {
  console.log(probes.map(({ name }) => name).join("\n"));
  process.exit(0);
}
const workloads = (values.workloads ?? "4,200,2000,10000").split(",").map(Number);
if (!workloads.every((size) => Number.isInteger(size) && size >= 4))
  fail("--workloads must list whole numbers of at least 4");
const shapes = (values.shapes?.split(",") ?? Object.keys(SHAPES)).map(
  (name) => SHAPES[name] ?? fail(`there is no shape ${name}`),
);
const sizes = {
  agents: count("agents", 1_000, TEAMS),
  services: count("services", 2_000, TEAMS + 1),
};
const realAgents = count("real-agents", 60, 4);
const rounds = count("rounds", 3, 1);
const wanted = new Set(
  values.only?.split(",") ??
    CONTROL_CASES.filter((name) => name !== "traffic" && name !== "commands"),
);
for (const name of wanted) if (!CONTROL_CASES.includes(name)) fail(`there is no case ${name}`);
if (values.write && values.old !== undefined)
  fail("the page shows no older executable: omit --old or --write");
if (process.getuid?.() !== 0) fail("it makes network namespaces: run it as root");
enterNamespaces();

const simulatedRun = describeRun(
  `${sizes.agents} simulated agents, ${sizes.services} services, ${rounds} rounds`,
);
const trafficRun = describeRun(`${realAgents} real agents`);
const commandRun = describeRun(`${sizes.agents} simulated agents and a real one, ${rounds} rounds`);
const directory = mkdtempSync(`${tmpdir()}/ironmesh-bench-control-`);
process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
const now: Contender = { name: "now", meshctl: commandOf(values.meshctl ?? buildNow()), directory };
const { old } = values;
const contenders: readonly Contender[] =
  old === undefined ? [now] : [{ name: "before", meshctl: commandOf(old), directory }, now];
const figures: Figure[] = [];

async function timed<T>(name: string, task: () => Promise<T>): Promise<T> {
  const startMs = performance.now();
  const result = await task();
  console.error(`bench:control: ${name} took ${Math.round((performance.now() - startMs) / 1e3)} s`);
  return result;
}

/** Prints and writes each case's figures at once, so that a later failure does not lose them. */
async function run(name: string, task: () => Promise<Figure[]>): Promise<void> {
  if (!wanted.has(name)) return;
  const found = await timed(name, task);
  if (wanted.size > 1) console.error(figureTable(found.map(toRow)));
  figures.push(...found);
  const description = { traffic: trafficRun, commands: commandRun }[name] ?? simulatedRun;
  if (values.write) writePage(recordCase(name, { run: description, rows: found.map(toRow) }));
}

/** Each executable prepares its own state, because the formats of their stores may differ. */
function joinedMesh({ name, meshctl }: Contender, plan = teamMesh(sizes)) {
  const parent = resolve(values.meshes ?? directory, name);
  mkdirSync(parent, { recursive: true });
  return timed(`preparing (${name})`, () => prepareMesh(meshctl, parent, plan));
}

if (["change", "memory", "restart"].some((name) => wanted.has(name))) {
  const fleets = new Map<Contender["name"], Fleet>();
  for (const contender of contenders) {
    const { name } = contender;
    const mesh = await joinedMesh(contender);
    fleets.set(name, await timed(`connecting (${name})`, () => Fleet.start(contender, mesh)));
  }
  await run("change", () => smallChanges(fleets, rounds));
  await run("memory", () => atRest(fleets));
  await run("restart", async () => {
    const results: Results<Awaited<ReturnType<typeof restart>>> = {};
    for (const [name, fleet] of fleets) {
      results[name] = await restart(fleet);
      await fleet.stop();
    }
    return restartFigures(results);
  });
  for (const fleet of fleets.values()) await fleet.stop();
}
await run("failover", async () => failover(now, await joinedMesh(now)));
await run("traffic", () => traffic(now, realAgents, !values["no-probe"]));
await run("commands", () => {
  ownResolver(directory);
  const meshes = shapes.flatMap((shape) =>
    workloads.map((size) => () => shape(size, sizes.agents)),
  );
  return commandCosts({ contenders, meshes, probes, rounds, isCold: values.cold }, joinedMesh);
});

console.log(values.json ? JSON.stringify(figures) : figureTable(figures.map(toRow)));
process.exit(0);
