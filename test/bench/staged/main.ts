// `npm run bench:staged` applies seeded good and bad changes with `apply --staged`, and counts the
// wrong outcomes. It needs root. Several runs with different seeds can share a machine.
import { parseArgs } from "node:util";
import { buildNow } from "#test/bench/control/executables.ts";
import { enterNamespaces, ownResolver } from "#test/bench/control/network.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { changeOf } from "./changes.ts";
import { LoadedMesh, type Trial } from "./loaded-mesh.ts";

const USAGE = `npm run bench:staged -- [OPTION]... [SEED]...
  --from N         the first seed, unless seeds are given; default 0
  --count N        the number of changes, half of them bad; default 200
  --rate N         requests a second from each of six hosts; default 20
  --meshctl FILE   default: build dist/meshctl`;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    from: { type: "string", default: "0" },
    count: { type: "string", default: "200" },
    rate: { type: "string", default: "20" },
    meshctl: { type: "string" },
    help: { type: "boolean" },
  },
});
const range = Array.from({ length: Number(values.count) }, (_, i) => Number(values.from) + i);
const seeds = positionals.length > 0 ? positionals.map(Number) : range;
if (
  values.help ||
  seeds.length === 0 ||
  !seeds.every(Number.isInteger) ||
  !(Number(values.rate) > 0)
) {
  console.log(USAGE);
  process.exit(values.help ? 0 : 2);
}

const seconds = (ms = 0): string => `${(ms / 1_000).toFixed(1)} s`;
const isWrong = ({ isBad, outcome }: Trial): boolean => isBad === (outcome === "promoted");

function printTrial(trial: Trial): void {
  const { seed, isBad, kind, outcome, tookMs, harmed, harmMs, symptoms, document, output } = trial;
  console.log(
    `${seed} ${isBad ? "bad" : "good"} ${outcome} after ${seconds(tookMs)}, ${harmed} requests harmed in ${seconds(harmMs)} [${symptoms}]: ${kind}`,
  );
  if (isWrong(trial)) console.log(`WRONG: ${JSON.stringify(document.spec)}\n${output}`);
}

function printSummary(trials: readonly Trial[]): void {
  for (const [title, some] of Map.groupBy(
    trials,
    (one) => `${one.isBad ? "bad" : "good"} and ${one.outcome}`,
  ))
    console.log(`${title}: ${some.length}`);
  const times = trials
    .filter(({ isBad, outcome }) => isBad && outcome === "rolled_back")
    .map(({ harmMs }) => harmMs)
    .sort((a, b) => a - b);
  console.log(
    `from the first harmed request to the last: median ${seconds(times[times.length >> 1])}, longest ${seconds(times.at(-1))}`,
  );
}

enterNamespaces();
const place = new PublicDir("ironmesh-bench-staged");
process.on("exit", () => place.remove());
ownResolver(place.directory);
const mesh = new LoadedMesh({
  meshctl: place.copy(values.meshctl ?? (await buildNow()), "meshctl"),
  runtime: place.runtime,
  app: await place.program(new URL("app.ts", import.meta.url).pathname),
  directory: place.directory,
});
await mesh.start(Number(values.rate));
const trials: Trial[] = [];
for (const seed of seeds) {
  const trial = await mesh.try(changeOf(seed));
  printTrial(trial);
  trials.push(trial);
}
printSummary(trials);
process.exit(trials.some(isWrong) ? 1 : 0);
