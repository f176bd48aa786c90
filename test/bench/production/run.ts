// Measures scenarios in turns. The agents live through all of them, as they do in production, and
// Envoy starts anew for each.
import { existsSync } from "node:fs";
import { messageOf } from "#agent/base/errors.ts";
import type { Contender, Pace } from "#test/bench/cases/load-cases.ts";
import { startEnvoy } from "#test/bench/envoy.ts";
import { addressOf, listening, logTails, until } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { memoryOf } from "#test/bench/measure.ts";
import { type Mesh, meshctlOf } from "#test/bench/mesh.ts";
import { BACKEND_PORT, PEER_BACKEND_PORT, write } from "#test/bench/peers.ts";
import { type Row, resultTable } from "#test/bench/table.ts";
import { alternate, compare, withCpu } from "#test/bench/targets/turns.ts";
import { sendRequests, writeRequests } from "./requests.ts";
import type { Features, Scenario, Scenarios } from "./scenario.ts";

const OUTBOUND_PORT = 8461;
const INBOUND_PORT = 8462;
const [CPU, RSS, P99] = ["CPU us/request", "RSS MB", "p99 ms"];

export const agentsOf = (mesh: Mesh, name = "ironmesh"): Contender => ({
  name,
  host: mesh.site.a,
  address: mesh.backend,
  port: BACKEND_PORT,
  pids: [mesh.agents.a, mesh.agents.b],
});

/** MiB. */
export const rssOf = ({ pids }: Contender): number =>
  pids.reduce((sum, pid) => sum + memoryOf(pid).rss, 0);

/** Applies or deletes the resources of `features`, and waits for both agents. */
export function change({ site }: Mesh, action: "apply" | "delete", features: Features): void {
  const documents = features.resources?.(site).map((document) => JSON.stringify(document)) ?? [];
  if (documents.length === 0) return;
  const file = write("scenario.yaml", documents.join("\n---\n"));
  meshctlOf(site, action, "-f", file, "--wait", "--yes");
}

async function startEnvoys(
  { outbound, inbound }: Features,
  stack: AsyncDisposableStack,
): Promise<Contender> {
  const program = process.env["IRONMESH_ENVOY"];
  if (program === undefined) throw new Error("IRONMESH_ENVOY is not set: use `npm run bench`");
  const address = addressOf("b");
  const pids = [
    startEnvoy(program, "a", "outbound", {
      port: OUTBOUND_PORT,
      to: { address, port: INBOUND_PORT, tls: { certificate: "client" } },
      ...outbound,
    }),
    startEnvoy(program, "b", "inbound", {
      port: INBOUND_PORT,
      listenerTls: { certificate: "server", asksClients: true },
      to: { address, port: PEER_BACKEND_PORT },
      ...inbound,
    }),
  ];
  const running = () => pids.filter((pid) => existsSync(`/proc/${pid}`));
  stack.defer(() => {
    for (const pid of running()) process.kill(pid, "SIGKILL");
    return until("the end of Envoy", () => running().length === 0);
  });
  await listening("a", OUTBOUND_PORT);
  await listening("b", INBOUND_PORT);
  return { name: "envoy", address: addressOf("a"), port: OUTBOUND_PORT, pids };
}

async function runScenario(lab: Lab, pace: Pace, scenario: Scenario): Promise<Row[]> {
  const features = await scenario.features();
  const { requests = {}, send = sendRequests } = features;
  const old = pace.hasOld === true ? [await lab.old()] : [];
  await using stack = new AsyncDisposableStack();
  const configure = async (mesh: Mesh, name?: string): Promise<Contender> => {
    await features.prepare?.(mesh, stack.use(new DisposableStack()));
    change(mesh, "apply", features);
    stack.defer(() => change(mesh, "delete", features));
    return { ...agentsOf(mesh, name), ...(await features.listener?.(mesh)) };
  };
  const agents = await configure(lab.mesh);
  const envoys = await startEnvoys(features, stack);
  const contenders = [agents, envoys];
  for (const mesh of old) contenders.push(await configure(mesh, "old"));
  writeRequests(requests);
  const sent = new Map<string, number>();
  const series = await alternate(contenders, pace, (contender, seconds) => {
    const [load, cpu] = withCpu(contender, () => send(contender, seconds));
    sent.set(contender.name, (sent.get(contender.name) ?? 0) + load.requests);
    return { [CPU]: cpu / load.requests, [RSS]: rssOf(contender), [P99]: load.p99Ms ?? Number.NaN };
  });
  for (const contender of contenders)
    await features.verify?.(contender, requests, sent.get(contender.name) ?? 0);
  const targets = { [CPU]: scenario.cpu, [RSS]: scenario.rss, [P99]: scenario.p99 };
  return compare(scenario.title, series)
    .filter(({ measure }) => targets[measure] !== undefined)
    .map((row) => (row.peerName === envoys.name ? { ...row, ...targets[row.measure] } : row));
}

/** Runs all scenarios, and then throws if any failed, so that no page gets an incomplete table. */
export async function runScenarios(lab: Lab, pace: Pace, scenarios: Scenarios): Promise<Row[]> {
  const known = Object.keys(scenarios);
  const rows: Row[] = [];
  const failed: string[] = [];
  for (const name of pace.scenarios ?? known) {
    const scenario = scenarios[name];
    if (scenario === undefined)
      throw new Error(`no scenario ${name}; there are: ${known.join(", ")}`);
    try {
      rows.push(...(await runScenario(lab, pace, scenario)));
    } catch (error) {
      console.error(`${logTails()}\nbench: scenario ${name} failed: ${messageOf(error)}`);
      failed.push(name);
    }
  }
  if (failed.length > 0)
    throw new Error(`scenarios failed: ${failed}. The others gave:\n${resultTable(rows)}`);
  return rows;
}
