// Measures how soon a configuration change is in effect on 20 agents, each on its own host, with
// one config server. All share this machine's cores, so the agents' work (verify, compile, serve,
// write to disk) competes.
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import { cpuMicros } from "#test/bench/cpu.ts";
import { addHost, BOTH_CORES, LOAD_CORE, runToEnd, until } from "#test/bench/hosts.ts";
import { median } from "#test/bench/measure.ts";
import { ask, ENVIRONMENT, join, startAgent } from "#test/bench/mesh.ts";
import type { Row } from "#test/bench/table.ts";

const AGENTS = 20;
/**
 * A new agent JIT-compiles its code for more than a second of CPU, and twenty at once saturate the
 * machine.
 */
const SETTLE_MS = 20_000;
/** The agents that already run, on hosts a and b. */
const THERE_ALREADY = 2;

export async function changeCase(rounds: number): Promise<Row[]> {
  const agents = Array.from({ length: AGENTS - THERE_ALREADY }, (_, at) => {
    const host = addHost(at);
    join(host);
    return { host, process: startAgent(host, { core: BOTH_CORES }) };
  });
  for (const { host } of agents) {
    await until(`agent ${host}`, async () => {
      const status = await ask<AgentStatus>(host, ADMIN_PATHS.status);
      return status?.server.isConnected === true && status.version !== undefined;
    });
  }
  await setTimeout(SETTLE_MS);
  const script = fileURLToPath(new URL("../programs/change.ts", import.meta.url));
  const pids = agents.map(({ process }) => process.pid ?? 0);
  const before = cpuMicros(pids);
  const said = runToEnd("b", [process.execPath, script, `${AGENTS}`, `${rounds}`], {
    core: LOAD_CORE,
    env: ENVIRONMENT,
  });
  const cpuMs = (cpuMicros(pids) - before) / 1_000 / rounds / pids.length;
  for (const { process } of agents) process.kill("SIGKILL");
  const took: number[] = JSON.parse(/took (.*)/.exec(said)?.[1] ?? "[]");
  const name = `a change of configuration to the last ack, ${AGENTS} agents`;
  return [
    { name, measure: "ms, median", ours: median(took), must: 300, goal: 50 },
    { name, measure: "ms, most", ours: Math.max(...took) },
    { name, measure: "CPU ms an agent, with all else of a second", ours: cpuMs },
  ];
}
