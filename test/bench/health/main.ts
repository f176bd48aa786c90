// `npm run bench:health` compares the mesh's reports of health with the experience of real clients.
// It needs root. Each run has its own namespaces. See docs/development/health-benchmark.md.
import { parseArgs } from "node:util";
import { buildNow } from "#test/bench/control/executables.ts";
import { enterNamespaces, ownResolver } from "#test/bench/control/network.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { withChain } from "./chain.ts";
import { runChanges } from "./changes.ts";
import { prepareFiles } from "./files.ts";
import { Mesh } from "./mesh.ts";
import { runOutages } from "./outages.ts";
import { runQuiet } from "./quiet.ts";
import { printRow, type Row } from "./report.ts";
import { withRoles } from "./roles.ts";

const USAGE = `npm run bench:health -- changes|outages|quiet [OPTION]... > cases.jsonl
  --seed N         the first seed; default 0
  --seeds A,B,C    run exactly these seeds
  --count N        changes: N harmful and N harmless ones, half from each source, default 100;
                   outages: default 30
  --minutes N      the duration of quiet; default 60
  --meshes N       meshes that work in parallel; default 1
  --rate N         calls a second on each of the clients' 49 connections; default 3
  --meshctl FILE   default: build dist/meshctl
  --keep           keep the directory with the logs`;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    seed: { type: "string", default: "0" },
    seeds: { type: "string" },
    count: { type: "string" },
    minutes: { type: "string", default: "60" },
    meshes: { type: "string", default: "1" },
    rate: { type: "string", default: "3" },
    meshctl: { type: "string" },
    keep: { type: "boolean" },
    help: { type: "boolean" },
  },
});

function* seeds(): Generator<number> {
  if (values.seeds !== undefined) yield* values.seeds.split(",").map(Number);
  else for (let seed = Number(values.seed); ; seed++) yield seed;
}
const countOr = (usual: number): number =>
  values.seeds === undefined ? Number(values.count ?? usual) : Infinity;

const MODES: Record<string, (meshes: readonly Mesh[]) => Promise<Row[]>> = {
  changes: (meshes) => runChanges(meshes, seeds(), countOr(100)),
  outages: (meshes) => runOutages(meshes, seeds(), countOr(30)),
  quiet: (meshes) => runQuiet(meshes, Number(values.seed), Number(values.minutes)),
};
const mode = MODES[positionals.join(" ")];
const isValid =
  /^\d+(,\d+)*$/.test(values.seeds ?? values.seed) &&
  [values.count ?? 1, values.minutes, values.meshes, values.rate].every((text) => Number(text) > 0);
if (values.help || mode === undefined || !isValid) {
  console.log(USAGE);
  process.exit(values.help ? 0 : 2);
}

enterNamespaces();
const shared = new PublicDir("ironmesh-bench-health");
if (values.keep) console.error(`logs: ${shared.directory}`);
else process.on("exit", () => shared.remove());
ownResolver(shared.directory);
const prepared = await prepareFiles(shared, values.meshctl ?? buildNow());
const files = ["outages", "quiet"].includes(`${positionals}`)
  ? withChain(prepared)
  : withRoles(prepared);
const meshes: Mesh[] = [];
for (let index = 0; index < Number(values.meshes); index++)
  meshes.push(await new Mesh(files, index).start(Number(values.rate)));
const rows = await mode(meshes);
for (const row of rows) printRow(row);
process.exit(0);
