// Causes outages, and measures the time until the first entry of `meshctl status` names their cause.
// An even seed forces a change, and an odd seed injects a fault. A case counts only if the clients
// fail until its end, unless its fault fails none of their calls.
import { CHAIN_FAULTS } from "./chain.ts";
import type { Failure } from "./client.ts";
import { FAULTS, type Fault } from "./faults.ts";
import { type Mesh, summarize } from "./mesh.ts";
import { choose, mutate, randomFrom } from "./mutation.ts";
import { type Problem, readProblems, untilNoProblems } from "./problems.ts";
import { listing, printCase, type Row } from "./report.ts";
import { GATEWAY_HOSTS } from "./topology.ts";

const WITHIN_MS = 30_000;
/** A latency baseline needs one whole minute. */
const WARM_UP_MS = 130_000;

interface Outage {
  readonly seed: number;
  readonly isNamed: boolean;
}

const isChange = (seed: number): boolean => seed % 2 === 0;

export async function runOutages(
  meshes: readonly Mesh[],
  seeds: Iterator<number>,
  count: number,
): Promise<Row[]> {
  const outages: Outage[] = [];
  const wanted = { changes: Math.floor(count / 2), faults: Math.ceil(count / 2) };
  async function work(mesh: Mesh): Promise<void> {
    while (wanted.changes + wanted.faults > 0) {
      const { done, value: seed } = seeds.next();
      if (done) return;
      const group = isChange(seed) ? "changes" : "faults";
      if (wanted[group] === 0) continue;
      wanted[group]--;
      const outage = await tryOutage(mesh, seed);
      if (outage === undefined) wanted[group]++;
      else outages.push(outage);
    }
  }
  await Bun.sleep(WARM_UP_MS);
  await Promise.all(meshes.map(work));
  const missed = outages.filter(({ isNamed }) => !isNamed);
  return [
    {
      title: `of ${outages.length} outages, named first within 30 s`,
      count: outages.length - missed.length,
    },
    listing("not named", missed),
  ];
}

async function forceChange(mesh: Mesh, seed: number): Promise<Fault | undefined> {
  const { original, changed, description } = mutate(mesh.files.documents, seed);
  if ((await mesh.force(changed)) !== undefined) return undefined;
  return { description, places: [original.metadata.name], undo: () => mesh.force(original) };
}

/** A change has no host, so the services and gateways that fail also count as its place. */
const failingPlaces = (failures: readonly Failure[]): string[] =>
  failures.flatMap(({ client, service }) =>
    client === "browser" ? [service, "edge", ...GATEWAY_HOSTS] : [service],
  );

async function tryOutage(mesh: Mesh, seed: number): Promise<Outage | undefined> {
  const earlier = await untilNoProblems(mesh);
  const random = randomFrom(seed);
  const startMs = Date.now();
  const fault = await (isChange(seed)
    ? forceChange(mesh, seed)
    : choose(random, seed % 4 === 1 ? FAULTS : CHAIN_FAULTS)(mesh, random));
  if (fault === undefined) return undefined;
  let failures = await mesh.judge();
  const places = new Set([...fault.places, ...(isChange(seed) ? failingPlaces(failures) : [])]);
  const isFirst = (listed: readonly Problem[]): boolean => {
    const first = listed.find(({ place }) => !earlier.some((problem) => problem.place === place));
    return first?.place.split(/[^\w-]+/).some((word) => places.has(word)) ?? false;
  };
  const isOutage = () => fault.failsNoCall === true || failures.length > 0;
  let problems: readonly Problem[] = [];
  let afterMs = 0;
  // The clients keep opening connections, so that an outage of only new connections continues.
  while (isOutage() && afterMs < WITHIN_MS && !isFirst(problems)) {
    const judged = mesh.judge();
    do {
      problems = await readProblems(mesh);
      afterMs = Date.now() - (fault.startMs ?? startMs);
    } while (!isFirst(problems) && !(await Promise.race([judged, Bun.sleep(2_000)])));
    failures = await judged;
  }
  const isNamed = isFirst(problems) && afterMs <= WITHIN_MS;
  const result = isNamed ? "named" : "not named";
  const outcome = isOutage() ? result : "no outage";
  printCase(
    {
      seed,
      cause: fault.description,
      outcome,
      afterMs,
      places: [...places],
      evidence: summarize(failures),
      problems,
      earlier,
    },
    `${seed} ${outcome} after ${afterMs} ms: ${fault.description}`,
  );
  await fault.undo();
  await mesh.recover();
  return isOutage() ? { seed, isNamed } : undefined;
}
