// Measures the CPU that a mesh-wide limit adds to a plaintext hop: in the agent and the config
// server, against Envoy, envoyproxy/ratelimit and Redis. The limit has one bucket, and admits every
// request. It needs IRONMESH_ENVOY.

import { cpuMicros } from "#test/bench/cpu.ts";
import { startEnvoy } from "#test/bench/envoy.ts";
import {
  addressOf,
  answers,
  DIRECTORY,
  LOAD_CORE,
  runToEnd,
  start,
  until,
} from "#test/bench/hosts.ts";
import { median, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID, countersOf, declare, type Mesh, meshctl } from "#test/bench/mesh.ts";
import { BACKEND_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";
import {
  envoyRlsCluster,
  envoyRlsFilter,
  REDIS_PORT,
  RLS_HEALTH_URL,
  rlsCommands,
} from "#test/support/policy/rate-limit-service.ts";
import type { Pace } from "./load-cases.ts";

const UID = 62_350;
const FIRST_PORT = 8491;
const PER_SECOND = 1_000_000;
const WARM_UP_ROUNDS = 1;

/** The limit has a workload of its own, so that both hops share one warm agent. */
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: quota, labels: { app: quota } }
spec: { hosts: [a], serviceAccount: client, process: { uid: ${UID} } }
---
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: quota }
spec:
  selector: { matchLabels: { app: quota } }
  limits: [{ name: all, scope: MESH, requests: ${PER_SECOND}, timeout: 5s, outbound: { hosts: [plain.bench] } }]
`;

interface Hop {
  readonly url: string;
  readonly uid: number;
  readonly pids: readonly number[];
}

export async function quotaCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  const program = process.env["IRONMESH_ENVOY"];
  if (program === undefined) return [];
  await declare("quota", RESOURCES);
  const url = `http://${mesh.plain}:${BACKEND_PORT}/1k`;
  const ours = [
    { url, uid: CLIENT_UID, pids: [mesh.agents.a] },
    { url, uid: UID, pids: [mesh.agents.a, mesh.server] },
  ];
  const envoys = await startEnvoys(program);
  for (const hop of ours)
    for (const _ of warmUpTurns([mesh.agents.a], pace.warmUpSeconds)) cpuOf(hop, pace.seconds);
  const rounds = Array.from({ length: WARM_UP_ROUNDS + pace.rounds }, () =>
    [ours, envoys].map((hops) => {
      const [plain = 0, limited = 0] = hops.map((hop) => cpuOf(hop, pace.seconds));
      return limited - plain;
    }),
  ).slice(WARM_UP_ROUNDS);
  await expectCounted();
  for (const pid of envoys.flatMap(({ pids }) => pids)) process.kill(pid, "SIGKILL");
  meshctl("delete", "ratelimit", "quota", "--yes");
  const [own = 0, peer = 0] = [0, 1].map((side) => median(rounds.map((one) => one[side] ?? 0)));
  return [
    {
      name: "added by a mesh-wide limit, servers included",
      measure: "CPU us/request",
      ours: own,
      peer,
      peerName: "envoy, RLS, redis",
      ratio: own / peer,
      must: 0.2,
      goal: 0.05,
    },
  ];
}

/** Returns the hops without and with the limit. The service runs on the config server's host and core. */
async function startEnvoys(program: string): Promise<Hop[]> {
  const limit = {
    key: "generic_key",
    rate_limit: { unit: "second", requests_per_unit: PER_SECOND },
  };
  // Pipelining on one connection batches the service's calls to Redis.
  const settings = ["REDIS_PIPELINE_WINDOW=150us", "REDIS_POOL_SIZE=1"];
  const servers = rlsCommands(
    `${DIRECTORY}/rls`,
    [{ domain: "bench", descriptors: [limit] }],
    settings,
  ).map((command) => start("b", command, { core: LOAD_CORE }).pid ?? Number.NaN);
  await until("the rate limit service", () => answers("b", RLS_HEALTH_URL));
  const limited = {
    filters: [envoyRlsFilter("bench", [[{ generic_key: { descriptor_value: "all" } }]])],
    clusters: [envoyRlsCluster(addressOf("b"))],
  };
  const hops = [{}, limited].map((more, i) => {
    const [address, port] = [addressOf("a"), FIRST_PORT + i];
    const pid = startEnvoy(program, "a", `quota-${i}`, {
      port,
      to: { address, port: BACKEND_PORT },
      ...more,
    });
    return {
      url: `http://${address}:${port}/1k`,
      uid: CLIENT_UID,
      pids: more === limited ? [pid, ...servers] : [pid],
    };
  });
  for (const { url } of hops) await until(url, () => answers("a", url));
  return hops;
}

/** A limit that counts nothing would look cheap. */
async function expectCounted(): Promise<void> {
  const [waits] = await countersOf("a", "ironmesh_quota_waits_total");
  if (waits === 0) throw new Error("the agent fetched no tokens");
  const query = `exec 3<>/dev/tcp/127.0.0.1/${REDIS_PORT}; printf 'INFO commandstats\\nQUIT\\n' >&3; cat <&3`;
  const commands = runToEnd("b", ["bash", "-c", query], { core: LOAD_CORE });
  if (!commands.includes("cmdstat_incrby"))
    throw new Error("the rate limit service counted nothing");
}

function cpuOf({ url, uid, pids }: Hop, seconds: number): number {
  const before = cpuMicros(pids);
  const { requests, errors } = wrk("a", uid, url, { connections: 64, seconds });
  if (errors !== undefined) throw new Error(`${url} as user ${uid}: ${errors}`);
  return (cpuMicros(pids) - before) / requests;
}
