// Measures a warm pair at a steady 1,000 requests a second: added latency, CPU and memory. Also
// measures peak memory with many concurrent large bodies.
import { readFileSync, writeFileSync } from "node:fs";
import { memoryOf, wrk } from "../measure.ts";
import { CLIENT_UID, type Mesh } from "../mesh.ts";
import { BACKEND_PORT, type Peers } from "../peers.ts";
import { agentPair, DIRECT, haproxyPair, inTurns, warm } from "../programs/at-rate.ts";
import type { Row } from "../table.ts";
import type { Pace } from "./load-cases.ts";

const RATE = { perSecond: 1_000, connections: 16 };
const LARGE_CONNECTIONS = 256;

export async function steadyCase(mesh: Mesh, peers: Peers, pace: Pace): Promise<Row[]> {
  await warm([mesh]);
  const [direct, pair, haproxy] = inTurns(
    RATE,
    [DIRECT, agentPair(mesh), haproxyPair(peers)],
    pace,
  );
  const name = `warm mTLS pair at ${RATE.perSecond} requests/s, 1 KB, over direct`;
  const rss = Math.max(...[mesh.agents.a, mesh.agents.b].map((pid) => memoryOf(pid).rss));
  return [
    {
      name,
      measure: "p90 ms added",
      ours: pair.p90Ms - direct.p90Ms,
      peer: haproxy.p90Ms - direct.p90Ms,
      must: 0.4,
      goal: 0.2,
    },
    {
      name,
      measure: "p99 ms added",
      ours: pair.p99Ms - direct.p99Ms,
      peer: haproxy.p99Ms - direct.p99Ms,
      must: 0.88,
      goal: 0.4,
    },
    {
      name,
      measure: "vCPU of the pair",
      ours: pair.vcpu,
      peer: haproxy.vcpu,
      must: 0.1,
      goal: 0.05,
    },
    {
      name: `warm agent at ${RATE.perSecond} requests/s`,
      measure: "RSS MB",
      ours: rss,
      must: 80,
      goal: 60,
    },
    {
      name: `agent at c${LARGE_CONNECTIONS} with bodies of 64 KB`,
      measure: "peak RSS MB",
      ours: peakMemory(mesh, pace.seconds),
      must: 100,
      goal: 80,
    },
  ];
}

/** The higher peak RSS of the two agents, in MiB. */
function peakMemory(mesh: Mesh, seconds: number): number {
  const pids = [mesh.agents.a, mesh.agents.b];
  for (const pid of pids) writeFileSync(`/proc/${pid}/clear_refs`, "5"); // Resets the peak RSS (proc(5)).
  const url = `http://${mesh.backend}:${BACKEND_PORT}/64k`;
  const load = wrk("a", CLIENT_UID, url, { connections: LARGE_CONNECTIONS, seconds });
  if (load.errors !== undefined) throw new Error(`bodies of 64 KB: ${load.errors}`);
  return Math.max(...pids.map(peakOf));
}

const peakOf = (pid: number): number =>
  Number(/^VmHWM:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "latin1"))?.[1]) / 1_024;
