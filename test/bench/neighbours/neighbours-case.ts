// The latency of a quiet tenant beside a busy one, and the busy one's throughput without neighbours.
import { once } from "node:events";
import { chmodSync, readFileSync, writeFileSync } from "node:fs";
import { RECENT_MS } from "#agent/base/scheduler.ts";
import { BOTH_CORES, DIRECTORY, runToEnd, start } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { median, share } from "#test/bench/measure.ts";
import { declare } from "#test/bench/mesh.ts";
import { program } from "#test/bench/programs.ts";
import type { Row } from "#test/bench/table.ts";
import { compare, type Figures, type Pace, type Series } from "#test/bench/turns.ts";
import { type Load, viaGateway } from "./loads.ts";
import { type Routes, startTenants, TENANTS } from "./tenants.ts";

/** Not a divisor of the kernel's tick rate. */
const CALLS_PER_SECOND = 47;
/** Shop's load begins this long before bank's calls, and lasts as long after them. */
const MARGIN_SECONDS = 0.25;
/** Without a mesh, a flood can cost bank some DNS queries. Each counts as glibc's timeout. */
const FAILED_CALL_MS = 5_000;

/** Returns the sorted milliseconds of bank's calls. A failed call has Infinity. */
function callAsBank(routes: Routes, { bankCalls }: Load, seconds: number): number[] {
  const run = (command: readonly string[]): string =>
    runToEnd(routes.site.a, command, { core: BOTH_CORES, uid: TENANTS.bank.uid });
  if (bankCalls === "resolver") {
    const command = program(
      "dns",
      "query",
      ...routes.resolver,
      `${CALLS_PER_SECOND}`,
      `${seconds}`,
    );
    return run(command)
      .trim()
      .split("\n")
      .map(Number)
      .sort((a, b) => a - b);
  }
  if (bankCalls === "new connections") {
    const urls = `${routes.apps.bank}/?[1-${Math.ceil(CALLS_PER_SECOND * seconds)}]`;
    const options = ["--rate", `${CALLS_PER_SECOND}/s`, "-H", "connection: close"];
    const output = run(["curl", "-s", ...options, "-w", " %{http_code} %{time_total}\\n", urls]);
    return [...output.matchAll(/ (\d+) (\S+)$/gm)]
      .map(([, status, time]) => (status === "200" ? Number(time) * 1_000 : Infinity))
      .sort((a, b) => a - b);
  }
  const log = `${DIRECTORY}/bank.tsv`;
  writeFileSync(log, "");
  chmodSync(log, 0o666);
  const target =
    bankCalls === "gateway" ? viaGateway(routes, "bank", ":authority") : [`${routes.apps.bank}/`];
  const pace = [`--rps=${CALLS_PER_SECOND}`, `-D${Math.round(seconds * 1_000)}ms`];
  run(["h2load", "--h1", "-c1", `--log-file=${log}`, ...pace, ...target]);
  // Each line has the start time, the status and the duration in microseconds.
  const calls =
    readFileSync(log, "latin1")
      .match(/\t.*/g)
      ?.map((line) => line.split("\t")) ?? [];
  const times = calls.map(([, status, micros]) =>
    status === "200" ? Number(micros) / 1_000 : Infinity,
  );
  return times.length === 0 ? [seconds * 1_000] : times.sort((a, b) => a - b);
}

/** Resolves to shop's requests a second. The program runs before the promise is awaited. */
async function loadAsShop(routes: Routes, load: Load, seconds: number): Promise<number> {
  const log = `${DIRECTORY}/shop.out`;
  writeFileSync(log, "");
  const options = { core: BOTH_CORES, uid: TENANTS.shop.uid, log };
  await once(start(routes.site.a, load.command(routes, seconds), options), "exit");
  return load.rate(readFileSync(log, "latin1"), seconds);
}

async function besideShop(routes: Routes, load: Load, seconds: number): Promise<Figures> {
  const aloneMs = median(callAsBank(routes, load, seconds / 2));
  const rate = loadAsShop(routes, load, seconds + 2 * MARGIN_SECONDS);
  Bun.sleepSync(MARGIN_SECONDS * 1_000);
  const calls = callAsBank(routes, load, seconds);
  const shopRate = await rate;
  if (routes.name === "Ironmesh" && calls.includes(Infinity))
    throw new Error(`${load.title}: a call of bank has failed`);
  const times = calls.map((ms) => Math.min(ms, FAILED_CALL_MS));
  await Bun.sleep(MARGIN_SECONDS * 1_000); // the agents finish shop's last requests
  return {
    "bank's median ms alone": aloneMs,
    "bank's median ms": median(times),
    "times its median alone": median(times) / aloneMs,
    "bank's p90 ms": share(times, 0.9),
    "shop's requests/s": shopRate,
  };
}

/** Like alternate() of turns.ts. Shop's load warms each mesh up. */
async function inTurns(
  all: readonly Routes[],
  load: Load,
  { rounds, warmUpSeconds }: Pace,
  turn: (routes: Routes) => Promise<Figures>,
): Promise<Series[]> {
  const documents = load.resources?.().map((document) => JSON.stringify(document));
  for (const routes of all.filter(({ gateway }) => gateway !== undefined)) {
    if (documents !== undefined) await declare("load", documents.join("\n---\n"), routes.site);
    await loadAsShop(routes, load, warmUpSeconds / 4);
  }
  const series = all.map((routes) => ({ routes, name: routes.name, rounds: [] as Figures[] }));
  for (let round = 0; round < rounds; round++)
    for (const one of round % 2 === 0 ? series : series.toReversed())
      one.rounds.push(await turn(one.routes));
  return series;
}

async function startAll(lab: Lab): Promise<{ meshes: Routes[]; direct: Routes[] }> {
  const all: (readonly [Routes, Routes])[] = [];
  for (const mesh of lab.meshes) all.push(await startTenants(mesh));
  return { meshes: all.map(([mesh]) => mesh), direct: all.slice(0, 1).map(([, one]) => one) };
}

/** The same without a mesh shows how much shop's own programs delay bank. */
export const neighboursCase =
  (loads: readonly Load[]) =>
  async (lab: Lab, pace: Pace): Promise<Row[]> => {
    const { meshes, direct } = await startAll(lab);
    const rows: Row[] = [];
    for (const load of loads) {
      const turn = (routes: Routes) => besideShop(routes, load, pace.seconds);
      rows.push(...compare(load.title, await inTurns([...meshes, ...direct], load, pace, turn)));
    }
    return rows;
  };

/** Bank sends nothing. Compare it with `--old`. */
export const withoutNeighboursCase =
  (loads: readonly Load[]) =>
  async (lab: Lab, pace: Pace): Promise<Row[]> => {
    const { meshes } = await startAll(lab);
    await Bun.sleep(RECENT_MS + 3_000); // the agents have just checked both tenants' endpoints
    const rows: Row[] = [];
    for (const load of loads) {
      const turn = async (routes: Routes) => ({
        "shop's requests/s": await loadAsShop(routes, load, pace.seconds),
      });
      rows.push(...compare(`${load.title}, alone`, await inTurns(meshes, load, pace, turn)));
    }
    return rows;
  };
