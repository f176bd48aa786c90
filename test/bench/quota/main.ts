// `npm run bench:quota` measures the accuracy and fairness of mesh-wide rate limits, and prints a
// table. It exits with 1 if a limit admitted more than its bound.
import { parseArgs } from "node:util";
import { buildNow } from "#test/bench/control/executables.ts";
import { cutFromConsul, enterNamespaces } from "#test/bench/control/network.ts";
import { SHAPES, type Tally } from "#test/support/quota/load.ts";
import { type Scenario, simulate } from "#test/support/quota/scenarios.ts";
import { RealMesh } from "./real-mesh.ts";

const USAGE = `npm run bench:quota -- [OPTION]...
  --only PART,...   of simulated, real, faults; default: all. The last two need root
  --agents N        real agents; default 10
  --rate N          requests per second to the real agents; default 10000
  --seconds N       of each case; default 60
  --meshctl FILE    default: build dist/meshctl`;

const { values } = parseArgs({
  options: {
    only: { type: "string", default: "simulated,real,faults" },
    agents: { type: "string", default: "10" },
    rate: { type: "string", default: "10000" },
    seconds: { type: "string", default: "60" },
    meshctl: { type: "string" },
    help: { type: "boolean" },
  },
});
const parts = values.only.split(",");
const [agents, rate, seconds] = [
  Number(values.agents),
  Number(values.rate),
  Number(values.seconds),
];
if (
  values.help ||
  !(agents >= 2 && rate >= 100 && seconds >= 5) ||
  parts.some((one) => !/^(simulated|real|faults)$/.test(one))
) {
  console.log(USAGE);
  process.exit(values.help ? 0 : 2);
}
const isReal = parts.some((one) => one !== "simulated");
if (isReal) enterNamespaces();

type Case = Omit<Scenario, "hosts">;
const percent = (part: number): string => `${(100 * part).toFixed(2)} %`;
const printRow = (...cells: unknown[]): void => console.log(`| ${cells.join(" | ")} |`);

function report(
  hosts: string,
  one: Case,
  { tally, worstShare }: { tally: Tally; worstShare: number },
  event = "",
): void {
  if (tally.excess > 0) process.exitCode = 1;
  printRow(
    hosts,
    `${one.shape}, ${one.offered} of ${one.limit}${event && `, ${event}`}`,
    one.hasHoarder ? "" : percent(tally.ofIdeal),
    Math.ceil(tally.excess),
    tally.worstSecond.toFixed(2),
    percent(tally.waited / tally.offered),
    percent(tally.unavailable / tally.offered),
    one.hasHoarder ? percent(worstShare) : "",
  );
}

/** `below` is a load under its limit, and `above` one of three times its limit. */
const casesOf = (below: number, above: number): Case[] => [
  ...SHAPES.map((shape) => ({ shape, seconds, offered: below, limit: Math.round(below * 1.1) })),
  ...SHAPES.map((shape) => overload(above, shape)),
  ...SHAPES.slice(0, 2).map((shape) => ({ ...overload(above, shape), hasHoarder: true })),
];
const overload = (offered: number, shape: Case["shape"] = "even"): Case => ({
  shape,
  seconds,
  offered,
  limit: Math.round(offered / 3),
});

async function runFaults(mesh: RealMesh): Promise<void> {
  const restartLeader = async (): Promise<void> => {
    const leader = await mesh.leader();
    await leader.stop("SIGKILL");
    await leader.start();
  };
  await mesh.limit({ requests: 20, per: "30d" });
  let admitted = 0;
  for (let i = 0; i < 30; i++) {
    if (i === agents) await restartLeader();
    admitted += Number((await mesh.status(i)) === 200);
  }
  await mesh.expectUsed(20);
  if (admitted > 20) process.exitCode = 1;
  printRow(
    `${agents} real`,
    "20 in 30 days, leader killed",
    percent(admitted / 20),
    Math.max(0, admitted - 20),
    "",
    "",
    "",
    "",
  );
  const events = {
    "agent upgraded": async () => mesh.hosts[0]?.upgrade(),
    "leader killed": restartLeader,
    "leader cut off": async () => cutFromConsul((await mesh.leader()).machine),
  };
  const one = overload(rate * 0.3);
  for (const [event, disturb] of Object.entries(events))
    report(`${agents} real`, one, await mesh.run(one, disturb), event);
}

printRow(
  "Hosts",
  "Requests per second, of the limit",
  "Admitted, of ideal",
  "Beyond the bound",
  "Worst second",
  "Waited",
  "503",
  "Fair share beside a hoarder",
);
printRow(...Array(8).fill("---"));
if (parts.includes("simulated")) {
  const faults = (["killed", "cut_off", "frozen"] as const).map((fault) => ({
    ...overload(30_000),
    fault,
  }));
  for (const one of [
    ...casesOf(10_000, 30_000),
    ...faults,
    ...SHAPES.map((shape) => overload(300, shape)),
    { ...overload(300), hasHoarder: true },
  ])
    report(
      "200 simulated",
      one,
      await simulate({ ...one, hosts: 200 }),
      one.fault && `leader ${one.fault.replace("_", " ")}`,
    );
}
if (isReal) {
  const mesh = await RealMesh.start(values.meshctl ?? buildNow(), agents);
  if (parts.includes("real")) {
    await mesh.run({ ...overload(rate / 3), seconds: 5 }); // lets the runtime compile the data path
    for (const one of casesOf(rate, rate * 0.3)) report(`${agents} real`, one, await mesh.run(one));
  }
  if (parts.includes("faults")) await runFaults(mesh);
}
process.exit();
