// `npm run bench:control` measures the control plane with many hosts. USAGE lists the options.
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { cpus, loadavg, tmpdir } from "node:os";
import { basename, resolve } from "node:path";
import { parseArgs } from "node:util";
import { agentBySize } from "./agent-cases.ts";
import { oneHost, type Results, rollout, smallChanges, titleOf } from "./change-cases.ts";
import { TEAMS } from "./documents.ts";
import { buildNow, commandOf } from "./executables.ts";
import { type Figure, figureTable, withCase } from "./figures.ts";
import { type Contender, Fleet } from "./fleet.ts";
import { bulkJoins } from "./join-case.ts";
import { enterNamespaces } from "./network.ts";
import { atRest, failover, restart, restartFigures } from "./outage-cases.ts";
import { prepareMesh } from "./prepared-mesh.ts";
import { traffic } from "./traffic-case.ts";

/** The cases, with their headings in docs/development/control-plane-benchmarks.md. */
const TITLES = {
  change: "A small change",
  host: "One host joins or leaves",
  memory: "The server's memory",
  restart: "A restart",
  failover: "Three servers",
  joins: "Joins in bulk",
  rollout: "A roll-out",
  agent: "An agent, by the number of services",
  traffic: "Real agents under traffic",
} as const;
type Case = keyof typeof TITLES;
const CASES = Object.keys(TITLES) as Case[];
const PAGE = "docs/development/control-plane-benchmarks.md";
const USAGE = `npm run bench:control -- [OPTION]...
  --only CASE,...         of ${CASES.join(", ")}; default: all but traffic
  --agents N              default 1000, at least ${TEAMS}; a host has room for 99 services, and each runs on two
  --services N            default 2000
  --rollout N             hosts of the roll-out; default 600
  --rollout-services N    default: as --services
  --real-agents N         of the case traffic; default 60
  --no-probe              in the case traffic the app has no probe, and hosts start one by one
  --rounds N              default 3
  --meshctl FILE          the executable, or cli/main.ts; default: build dist/meshctl
  --old FILE|REVISION     also measures this executable, which must use the same protocol
  --keep DIRECTORY        keeps prepared meshes there, and reuses them
  --prepare               only prepares the meshes of the chosen cases; needs --keep
  --json                  prints the figures as JSON
  --write                 replaces these cases in ${PAGE}; default: only without --only and without other sizes`;

const text = { type: "string" } as const;
const flag = { type: "boolean", default: false } as const;
const { values } = parseArgs({
  options: {
    only: text,
    agents: text,
    services: text,
    rollout: text,
    "rollout-services": text,
    "real-agents": text,
    "no-probe": flag,
    prepare: flag,
    rounds: text,
    meshctl: text,
    old: text,
    keep: text,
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
const sizes = {
  agents: count("agents", 1_000, TEAMS),
  services: count("services", 2_000, TEAMS + 1),
};
const rolloutSizes = {
  agents: count("rollout", 600, TEAMS),
  services: count("rollout-services", sizes.services, TEAMS + 1),
};
const realAgents = count("real-agents", 60, 4);
const rounds = count("rounds", 3, 1);
const wanted = new Set(values.only?.split(",") ?? CASES.filter((name) => name !== "traffic"));
for (const name of wanted) if (!CASES.some((one) => one === name)) fail(`there is no case ${name}`);
if (values.prepare && values.keep === undefined) fail("--prepare needs --keep DIRECTORY");
if (process.getuid?.() !== 0) fail("it makes network namespaces: run it as root");
enterNamespaces();

const loadBefore = loadavg()[0] ?? 0;
const directory = mkdtempSync(`${tmpdir()}/ironmesh-bench-control-`);
process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
const kept = resolve(values.keep ?? directory);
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

const INTRO = `Written by \`npm run bench:control\`; do not edit. The mesh is in \`test/bench/control/documents.ts\`.

- Agents are light stand-ins with real mTLS sessions, except in the last two cases. They acknowledge at once, do not gossip, and share the machine with the servers.
- With \`--old\`, the executables take turns. Figures of changes are medians. An executable skips its remaining rounds after 15 s of one kind of change.
- Three servers, joins in bulk and real traffic are measured for the new executable only.
- Bytes are counted on the server's network interface, with all headers. CPU is the scheduler's count for the server's process.
- The design page on gossip has the figures of gossip by the number of hosts, from \`test/simulation/large-pool.test.ts\`.`;

const isWhole = [values.only, values.agents, values.services, values.rollout].every((one) => !one);
const writes = values.write || isWhole;

/** Prints and writes each case's figures at once, so that a later failure does not lose them. */
async function run(name: Case, task: () => Promise<Figure[]>): Promise<void> {
  if (!wanted.has(name)) return;
  const found = await timed(name, task);
  if (wanted.size > 1) console.error(figureTable(found));
  figures.push(...found);
  if (!writes) return;
  const hasOwnSizes = ["rollout", "agent", "traffic"].includes(name);
  const facts = [
    ...(hasOwnSizes ? [] : [`agents x services: ${titleOf(sizes)}`]),
    ...(["change", "host"].includes(name) ? [`rounds: ${rounds}`] : []),
    ...(found.some(({ before }) => before !== undefined) ? [`before: ${basename(old ?? "")}`] : []),
    `${cpus().length} cores (${cpus()[0]?.model.trim()})`,
    `load average at the start: ${loadBefore.toFixed(1)}`,
  ];
  const part = `${new Date().toISOString().slice(0, 10)}; ${facts.join("; ")}\n\n${figureTable(found)}`;
  const layout = { intro: INTRO, titles: Object.values(TITLES) };
  writeFileSync(PAGE, withCase(readFileSync(PAGE, "utf8"), layout, TITLES[name], part));
}

/** Each executable prepares its own state, because the formats of their stores may differ. */
function prepare({ name, meshctl }: Contender, meshSizes: typeof sizes, joinedHosts: number) {
  mkdirSync(`${kept}/${name}`, { recursive: true });
  return timed(`preparing (${name})`, () =>
    prepareMesh(meshctl, `${kept}/${name}`, meshSizes, joinedHosts),
  );
}
const joinedMesh = (contender: Contender) => prepare(contender, sizes, sizes.agents);
const emptyMesh = (contender: Contender) => prepare(contender, rolloutSizes, 0);
const usesFleets = ["change", "host", "memory", "restart"].some((name) => wanted.has(name));

if (values.prepare) {
  for (const contender of contenders) {
    if (usesFleets || wanted.has("failover") || wanted.has("joins")) await joinedMesh(contender);
    if (wanted.has("rollout")) await emptyMesh(contender);
  }
  process.exit(0);
}
if (usesFleets) {
  const fleets = new Map<Contender["name"], Fleet>();
  for (const contender of contenders) {
    const { name } = contender;
    const mesh = await joinedMesh(contender);
    fleets.set(name, await timed(`connecting (${name})`, () => Fleet.start(contender, mesh)));
  }
  await run("change", () => smallChanges(fleets, rounds));
  await run("host", () => oneHost(fleets, rounds));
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
await run("joins", async () => bulkJoins(now, await joinedMesh(now)));
await run("rollout", () => rollout(contenders, rolloutSizes, emptyMesh));
await run("agent", () => agentBySize(contenders));
await run("traffic", () => traffic(now, realAgents, !values["no-probe"]));

console.log(values.json ? JSON.stringify(figures) : figureTable(figures));
process.exit(0);
