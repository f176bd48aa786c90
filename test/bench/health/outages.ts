// Causes outages, and measures the time until `meshctl status` names their place. An even seed forces
// a change, and an odd seed injects a fault. A case counts only if the clients fail until its end.
import type { Failure } from "./client.ts";
import { FAULTS, type Fault } from "./faults.ts";
import { type Mesh, summarize } from "./mesh.ts";
import { choose, mutate, randomFrom } from "./mutation.ts";
import { type Problem, readProblems, untilNoProblems } from "./problems.ts";
import { listing, printCase, type Row } from "./report.ts";
import { GATEWAY_HOSTS } from "./topology.ts";

const WITHIN_MS = 30_000;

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
  await Promise.all(meshes.map(work));
  const missed = outages.filter(({ isNamed }) => !isNamed);
  return [
    {
      title: `of ${outages.length} outages, named within 30 s`,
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
    : choose(random, FAULTS)(mesh, random));
  if (fault === undefined) return undefined;
  let failures = await mesh.judge();
  const places = new Set([...fault.places, ...(isChange(seed) ? failingPlaces(failures) : [])]);
  const namesPlace = ({ place }: Problem) =>
    !earlier.some((problem) => problem.place === place) &&
    place.split(/[^\w-]+/).some((word) => places.has(word));
  let problems: readonly Problem[] = [];
  let afterMs = 0;
  // The clients keep opening connections, so that an outage of only new connections continues.
  while (failures.length > 0 && afterMs < WITHIN_MS && !problems.some(namesPlace)) {
    const judged = mesh.judge();
    do {
      problems = await readProblems(mesh);
      afterMs = Date.now() - (fault.startMs ?? startMs);
    } while (!problems.some(namesPlace) && !(await Promise.race([judged, Bun.sleep(2_000)])));
    failures = await judged;
  }
  const isNamed = problems.some(namesPlace) && afterMs <= WITHIN_MS;
  const result = isNamed ? "named" : "not named";
  const outcome = failures.length === 0 ? "no outage" : result;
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
  return failures.length === 0 ? undefined : { seed, isNamed };
}
