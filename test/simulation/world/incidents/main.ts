// `npm run simulate:incidents`. See docs/development/health-benchmark.md#in-the-simulation.
import { parseArgs } from "node:util";
import { SeededRandom } from "#agent/base/clock.ts";
import { loadPrograms, PRODUCT } from "#test/simulation/world/bundle.ts";
import { CAUSES, ShopMesh } from "./shop-mesh.ts";

const WITHIN_MS = 30_000;
const POLL_MS = 2_500;
/** A baseline needs one whole minute. */
const WARM_UP_MS = 130_000;

const { values } = parseArgs({
  options: {
    seed: { type: "string", default: `${Math.floor(Math.random() * 1e9)}` },
    count: { type: "string", default: "20" },
    cause: { type: "string", multiple: true, default: Object.keys(CAUSES) },
    "quiet-minutes": { type: "string", default: "0" },
    trace: { type: "boolean" },
  },
});
const [seed, count, quietMinutes] = [values.seed, values.count, values["quiet-minutes"]].map(
  Number,
);
if (![seed, count, quietMinutes].every(Number.isInteger))
  throw new Error("--seed, --count and --quiet-minutes need whole numbers");

const random = new SeededRandom(Bun.hash.murmur32v3(values.seed));
const choose = <T>(...items: T[]): T => items[Math.floor(random.unit() * items.length)] as T;

await loadPrograms("product", PRODUCT);
const world = new ShopMesh(Number(seed), values.trace ? console.log : () => {});
const { shop, mesh } = world;
const { scheduler } = mesh;

/** Returns whether the first problem named the cause in time. */
async function runIncident(index: number): Promise<boolean> {
  const kind = values.cause[index % values.cause.length] ?? "";
  const cause = CAUSES[kind];
  if (cause === undefined) throw new Error(`--cause needs one of: ${Object.keys(CAUSES)}`);
  shop.rate = choose(5, 8, 12);
  shop.timeouts = { poolMs: choose(2_000, Infinity), clientMs: choose(5_000, 5_000, Infinity) };
  await scheduler.sleep(65_000 + 5_000 * random.unit());
  const startMs = scheduler.nowMs;
  const { description, expected, undo } = await cause(world, choose);
  let namedMs: number | undefined;
  let entries = 0;
  // The cause must be the first entry at the end, so a lucky moment does not count.
  for (let atMs = POLL_MS * 4; atMs <= WITHIN_MS; atMs += POLL_MS) {
    await scheduler.sleep(Math.max(0, startMs + atMs - scheduler.nowMs));
    const problems = await world.problems(index);
    namedMs = Bun.deepMatch(expected, problems[0] ?? {}) ? (namedMs ?? atMs) : undefined;
    entries = problems.length;
  }
  const outcome = namedMs === undefined ? "MISSED" : `named after ${namedMs / 1_000} s`;
  const load = `${shop.rate}/s, timeouts of ${Object.values(shop.timeouts).join(" and ")} ms`;
  console.log(`${outcome}, ${entries} entries: ${kind}: ${description} (${load})`);
  console.log((await mesh.meshctl("status")).err.replace(/^(?=.)/gm, "    "));
  await undo();
  for (let polls = 0; (await world.problems(index)).length > 0; polls++) {
    if (polls === 30) throw new Error(`problems remain: ${(await mesh.meshctl("status")).err}`);
    await scheduler.sleep(5_000);
  }
  return namedMs !== undefined;
}

/** Returns the number of distinct problems in phases of very different load. */
async function runQuiet(minutes: number): Promise<number> {
  const places = new Set<string>();
  shop.timeouts = { poolMs: 2_000, clientMs: 5_000 };
  const failedBefore = shop.results.failed;
  for (const untilMs = scheduler.nowMs + minutes * 60_000; scheduler.nowMs < untilMs; ) {
    const seconds = choose(5, 15, 30, 60);
    shop.rate = seconds === 5 ? choose(0, 60, 150) : choose(0, 0.3, 1, 3, 3, 10);
    for (let second = 0; second < seconds; second += 5) {
      await scheduler.sleep(5_000);
      for (const { place, message } of await world.problems(second)) {
        if (!places.has(place)) console.log(`ALARM ${place}: ${message}`);
        places.add(place);
      }
    }
  }
  const failed = shop.results.failed - failedBefore;
  console.log(`${places.size} alarms and ${failed} failed requests in ${minutes} minutes`);
  return places.size;
}

async function run(): Promise<boolean> {
  await world.start();
  shop.rate = 5;
  await scheduler.sleep(WARM_UP_MS - 65_000);
  let named = 0;
  for (let index = 0; index < Number(count); index++) named += Number(await runIncident(index));
  console.log(`seed ${seed}: the first entry named ${named} of ${count} causes within 30 s`);
  const alarms = quietMinutes ? await runQuiet(quietMinutes) : 0;
  return named >= 0.9 * Number(count) && alarms === 0;
}

process.exit((await scheduler.run(run())) ? 0 : 1);
