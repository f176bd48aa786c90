// Runs healthy but irregular traffic, and counts the distinct problems and slow edges that the mesh
// reports. The clients' failures are reported too, because an alarm during them may be true.
import assert from "node:assert/strict";
import { chownSync, mkdirSync } from "node:fs";
import type { EdgeView } from "#agent/api/session/edges.ts";
import type { Random } from "#agent/base/clock.ts";
import { run } from "#cli/demo/lab/shell.ts";
import { enter } from "#test/support/hosts/hosts.ts";
import type { Daemon } from "./daemon.ts";
import { type Mesh, summarize } from "./mesh.ts";
import { choose, randomFrom } from "./mutation.ts";
import { readProblems, untilNoProblems } from "./problems.ts";
import { printCase, type Row } from "./report.ts";
import { BATCH, GATEWAY_HOSTS } from "./topology.ts";

const POLL_MS = 5_000;
const RATES = [0, 0.3, 1, 3, 3, 10];
const PHASE_SECONDS = [5, 15, 30, 60];
const REDIS = "redis-cli -e -h redis.default.mesh";
const POSTGRES = "-h postgres.default.mesh -U postgres";

const JOBS = [
  `${REDIS} -r 20 -i 0.05 rpush jobs work`,
  `${REDIS} -r 20 -i 0.1 publish news hello`,
  "redis-benchmark -h redis.default.mesh -q -n 3000 -c 5 -t set,get",
  `pgbench ${POSTGRES} -i -q postgres && pgbench ${POSTGRES} -c 4 -R 50 -T 5 postgres`,
  `psql ${POSTGRES} -c 'select pg_sleep(4)'`,
  `pg_dump ${POSTGRES} | wc -c`,
  "curl -sf 'http://catalog.store.mesh/items/[1-200]'",
];

const SHOP = "--resolve shop.example.com:443:$GATEWAY https://shop.example.com";
/** What any public address receives. The gateway is right to reject all of it. */
const SCANS = [
  "for port in 80 443 7443 7543 7090 7379; do : < /dev/tcp/$GATEWAY/$port; done",
  "curl -s http://$GATEWAY:443/[1-20]",
  "curl -s http://$GATEWAY/[1-40]",
  "curl -sk https://$GATEWAY/[1-20]",
  "curl -sk --resolve other.example.com:443:$GATEWAY https://other.example.com/[1-20]",
  `curl -s ${SHOP}/[1-10]`,
  `curl -sk ${SHOP}/page-[1-40].php`,
  `curl -sk ${SHOP}/orders/[1-10]`,
];

export async function runQuiet(
  meshes: readonly Mesh[],
  seed: number,
  minutes: number,
): Promise<Row[]> {
  const counts = { alarms: 0, failures: 0 };
  await Promise.all(
    meshes.map(async (mesh, index) => {
      await untilNoProblems(mesh);
      const listeners = startListeners(mesh);
      const untilMs = Date.now() + minutes * 60_000;
      const [alarms, failures] = await Promise.all([
        countAlarms(mesh, untilMs),
        sendTraffic(mesh, randomFrom(seed + index), untilMs),
      ]);
      for (const listener of listeners) assert(listener.isRunning, listener.logTail);
      counts.alarms += alarms;
      counts.failures += failures;
    }),
  );
  const totalMinutes = minutes * meshes.length;
  return [
    {
      title: `distinct alarms in ${totalMinutes} minutes`,
      count: counts.alarms,
    },
    { title: "failed calls and jobs", count: counts.failures },
  ];
}

/** Starts the clients that mostly wait for their server. */
function startListeners(mesh: Mesh): Daemon[] {
  const directory = `${mesh.directory}/replicas`;
  mkdirSync(directory);
  chownSync(directory, BATCH.uid, BATCH.uid);
  return Object.entries({
    replica: `redis-server --port 6380 --dir ${directory} --replicaof redis.default.mesh 6379`,
    wal: `pg_receivewal ${POSTGRES} --no-loop --no-sync -D ${directory}`,
    subscriber: `${REDIS} subscribe news`,
    worker: `${REDIS} -r -1 blpop jobs 0`,
    poller: `${REDIS} -r -1 blpop rare-jobs 5`,
  }).map(([name, command]) => mesh.spawn("app-2", name, BATCH, command));
}

/** Each phase has a rate, a batch job and a scan. Returns the number of failures. */
async function sendTraffic(mesh: Mesh, random: Random, untilMs: number): Promise<number> {
  let failed = 0;
  while (Date.now() < untilMs) {
    const phase = {
      perSecond: choose(random, RATES),
      seconds: choose(random, PHASE_SECONDS),
      job: choose(random, JOBS),
      scan: choose(random, SCANS),
    };
    const env = {
      ...mesh.files.env,
      GATEWAY: mesh.machines[choose(random, GATEWAY_HOSTS)].address,
    };
    const runOn = (host: "app-2" | "outside", script: string) =>
      run(
        [
          ...enter(mesh.machines[host].namespace, BATCH),
          "bash",
          "-o",
          "pipefail",
          "-c",
          `cd /; ${script}`,
        ],
        { env },
      );
    const rate = { is: "rate", perSecond: phase.perSecond } as const;
    const atMs = Date.now();
    await mesh.command(rate);
    const [job] = await Promise.all([
      runOn("app-2", phase.job),
      runOn("outside", phase.scan),
      Bun.sleep(Math.min(phase.seconds * 1_000, untilMs - atMs)),
    ]);
    const failures = await mesh.command(rate);
    const jobErrors = job.code === 0 ? [] : [job.stderr];
    failed += failures.length + jobErrors.length;
    console.log(JSON.stringify({ atMs, phase, evidence: [...summarize(failures), ...jobErrors] }));
    if (failures.length > 0) await mesh.command({ is: "reconnect" });
  }
  return failed;
}

async function countAlarms(mesh: Mesh, untilMs: number): Promise<number> {
  const places = new Set<string>();
  while (Date.now() < untilMs) {
    const slowEdges: EdgeView[] = JSON.parse(await mesh.succeed("stat -o json")).slowEdges;
    const slow = slowEdges.map(({ id, problem }) => ({
      place: `slow edge ${id}`,
      message: problem,
    }));
    for (const alarm of [...(await readProblems(mesh)), ...slow]) {
      if (!places.has(alarm.place))
        printCase({ atMs: Date.now(), alarm }, `${alarm.place}: ${alarm.message}`);
      places.add(alarm.place);
    }
    await Bun.sleep(POLL_MS);
  }
  return places.size;
}
