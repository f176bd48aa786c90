// Measures the CPU of each command and route through the real executable, on meshes of several sizes
// and shapes. It prints a table for each mesh, and returns only the main figures.
import { median } from "#test/bench/measure.ts";
import { both, type Results } from "./change-cases.ts";
import type { MeshPlan } from "./documents.ts";
import type { Figure } from "./figures.ts";
import type { Contender } from "./fleet.ts";
import { LiveMesh, type ProbeCost } from "./live-mesh.ts";
import type { PreparedMesh } from "./prepared-mesh.ts";
import { HEADLINES, type Probe } from "./probes.ts";
import type { ShapedMesh } from "./shapes.ts";

interface CommandCase {
  readonly contenders: readonly Contender[];
  readonly meshes: readonly (() => ShapedMesh)[];
  readonly probes: readonly Probe[];
  readonly rounds: number;
  readonly isCold: boolean;
}

type Prepare = (contender: Contender, plan: MeshPlan) => Promise<PreparedMesh>;

/** A probe that has used this much CPU skips its remaining rounds. */
const ROUNDS_CPU_MAX_MS = 10_000;
const COLUMNS = { cli: "CLI", server: "server", agent: "agent", wait: "/healthz wait" } as const;
const PARTS = Object.keys(COLUMNS) as (keyof typeof COLUMNS)[];

export async function commandCosts(options: CommandCase, prepare: Prepare): Promise<Figure[]> {
  const figures: Figure[] = [];
  for (const planOf of options.meshes) {
    const plan = planOf();
    const meshes = await startMeshes(options.contenders, plan, prepare);
    const title = `${plan.sizes.services} Workloads, ${plan.name}`;
    printHead(
      `${title}, ${plan.sizes.agents} agents: CPU ms (in brackets: the old figure, and the ratio)`,
    );
    const all = new Map<Probe, Results<ProbeCost>>();
    for (const probe of options.probes) {
      const costs: Results<ProbeCost> = {};
      for (const [name, mesh] of meshes) costs[name] = await inRounds(mesh, probe, options);
      console.error(rowOf(probe, costs));
      all.set(probe, costs);
    }
    figures.push(...mainFigures(title, all));
    for (const mesh of meshes.values()) await mesh.stop();
  }
  return figures;
}

/** Omits an older executable that rejects the mesh. 0.1.0 holds about 4,000 Workloads of the shape `flat`. */
async function startMeshes(contenders: readonly Contender[], plan: ShapedMesh, prepare: Prepare) {
  const meshes = new Map<Contender["name"], LiveMesh>();
  for (const contender of contenders) {
    const prepared = await prepare(contender, plan).catch((cause: unknown) => {
      if (contender.name === "now") throw cause;
      console.error(`bench:control: the old executable cannot store this mesh: ${cause}`);
    });
    if (prepared) meshes.set(contender.name, await LiveMesh.start(contender, plan, prepared));
  }
  return meshes;
}

function mainFigures(title: string, all: ReadonlyMap<Probe, Results<ProbeCost>>): Figure[] {
  const headlines = [...all].filter(([probe]) => HEADLINES.includes(probe));
  const longest = (name: Contender["name"]) => {
    const waits = [...all.values()].flatMap((costs) => costs[name]?.wait ?? []);
    return waits.length === 0 ? undefined : Math.max(...waits);
  };
  return [
    ...headlines.flatMap(([{ name }, costs]) =>
      (["cli", "server", "agent"] as const).map((part) => ({
        name: `${name}: ${title}`,
        measure: `${COLUMNS[part]} CPU ms`,
        ...both(costs, (cost) => (cost.failure === undefined ? cost[part] : Number.NaN)),
      })),
    ),
    {
      name: `these commands: ${title}`,
      measure: "longest wait of /healthz, CPU ms",
      before: longest("before"),
      now: longest("now"),
    },
  ];
}

function printHead(title: string): void {
  const titles = Object.values(COLUMNS);
  const rule = titles.map(() => "---");
  console.error(`\n${title}\n\n${lineOf("Command or route", titles)}\n${lineOf("---", rule)}`);
}

/** The median of each CPU time, and the longest wait. */
async function inRounds(
  mesh: LiveMesh,
  probe: Probe,
  { rounds, isCold }: CommandCase,
): Promise<ProbeCost> {
  const all: ProbeCost[] = [];
  const spentMs = () => all.reduce((sum, { cli, server, agent }) => sum + cli + server + agent, 0);
  while (all.length < rounds && spentMs() < ROUNDS_CPU_MAX_MS)
    all.push(await mesh.measure(probe, isCold));
  const middle = (part: keyof typeof COLUMNS) => median(all.map((one) => one[part]));
  return {
    cli: middle("cli"),
    server: middle("server"),
    agent: middle("agent"),
    wait: Math.max(...all.map(({ wait }) => wait)),
    failure: all.find(({ failure }) => failure !== undefined)?.failure,
    isCut: all.some(({ isCut }) => isCut),
  };
}

function rowOf({ name }: Probe, costs: Results<ProbeCost>): string {
  const cells = PARTS.map((part) => {
    const { now = 0, before } = both(costs, (cost) => cost[part]);
    return `${Math.round(now)}${before ? ` (${Math.round(before)}, ${(now / before).toFixed(2)})` : ""}`;
  });
  const failures = Object.entries(costs).flatMap(([who, { failure }]) =>
    failure === undefined ? [] : ` FAILED (${who}): ${failure.replace(/\s+/g, " ").slice(0, 200)}`,
  );
  const cuts = Object.entries(costs).flatMap(([who, { isCut }]) =>
    isCut ? ` (${who}: the prediction was cut short)` : [],
  );
  return lineOf(name, cells) + [...failures, ...cuts].join("");
}

const lineOf = (name: string, cells: readonly string[]): string =>
  `| ${name.padEnd(52)} | ${cells.map((cell) => cell.padEnd(18)).join(" | ")} |`;
