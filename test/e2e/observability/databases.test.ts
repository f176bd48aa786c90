// Tests the figures of TCP edges with real PostgreSQL, MariaDB and Redis: response times against the
// clients' own, connections that wait by design, and a server that freezes.

import { afterAll, beforeAll, expect } from "bun:test";
import type { EdgeView, GraphView } from "#agent/api/session/edges.ts";
import { PeerMesh } from "#test/e2e/support/peer-servers.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("databases");
const test = testIf(can);
const STALLS = "ironmesh_tcp_response_stalls_total";
const CALLS = 60;
const LUA_WAIT =
  "local function now() local t = redis.call('time') return t[1] + t[2] / 1e6 end local due = now() + (redis.call('incr', 'calls') % 5 > 0 and 0.042 or 0.108) while now() < due do end";
let on: PeerMesh;

/**
 * Each prints the milliseconds of its calls. A fifth of them are slower. All calls take tens
 * of milliseconds, because a client on a busy machine also measures its own wait for a CPU.
 */
const CLIENTS = {
  pg: `(echo '\\timing on'; ${queries("pg_sleep")}) | psql -X "host=pg user=postgres sslmode=require gssencmode=disable" | awk '/^Time:/ { print $2 }'`,
  maria: `${queries("sleep")} | mariadb --no-defaults -vvv -h maria -u shop -psecret | tr -d '(' | awk '/row in set/ { print $5 * 1000 }'`,
};
function queries(sleep: string): string {
  return `seq ${CALLS} | awk '{ print "select ${sleep}(" ($1 % 5 ? 0.042 : 0.108) ");" }'`;
}

/** They use the services without a declared protocol, which are other edges than those of CLIENTS. */
const WAITING_CLIENTS = {
  subscriber: "redis-cli -h redis-unsaid subscribe news",
  worker: "redis-cli -h redis-unsaid -r -1 blpop jobs 1",
  idleWorker: "redis-cli -h redis-unsaid blpop none 0",
  ordinary: "redis-cli -h redis-unsaid -r -1 -i 0.1 publish news hello",
  replica: "redis-server --port 0 --unixsocket replica --replicaof redis-unsaid 6379",
  standby: "mkdir wal; pg_receivewal -v -h pg-unsaid -U postgres -D wal --synchronous -s 2",
  listener: "(echo 'listen news;'; sleep 600) | psql -X -h pg-unsaid -U postgres",
};

async function edgeTo(service: string, window = "5m"): Promise<EdgeView | undefined> {
  const graph: GraphView = JSON.parse(
    (await on.mesh.operate("edges", "-w", window, "-o", "json")).stdout,
  );
  return graph.edges.find(({ destination }) => destination === `service/${service}.default.mesh`);
}

beforeAll(async () => {
  if (!can) return;
  on = await PeerMesh.up();
  await on.sh("redis-cli -h redis config set repl-diskless-sync-delay 0");
  for (const [name, script] of Object.entries(WAITING_CLIENTS))
    on.spawn(`cd ${on.stateOf("client")}; ${script}`, name);
});
afterAll(() => on?.down());

/** The median and p95 that each service's client has measured. */
const measured = new Map<string, readonly number[]>();

test("replicas, subscribers and blocking reads beside ordinary calls do not stall", async () => {
  await Promise.all(
    Object.entries(CLIENTS).map(async ([service, script]) => {
      const times = (await on.sh(`${script} | sort -n`)).trim().split("\n").map(Number);
      expect(times).toHaveLength(CALLS);
      measured.set(
        service,
        [0.5, 0.95].map((q) => times[q * CALLS] ?? 0),
      );
    }),
  );
  const csv = await on.sh(
    `redis-benchmark -h redis -c 1 -n ${CALLS} --csv eval "${LUA_WAIT}" 0 | tail -1`,
  );
  measured.set("redis", csv.replaceAll('"', "").split(",").slice(-4, -2).map(Number));
  await on.sh("psql -X -h pg-unsaid -U postgres -c 'notify news'");
  expect(on.mesh.log("replica")).toContain("Finished with success");
  expect(on.mesh.log("standby")).toContain("starting log streaming");
  expect(await on.mesh.metric("b", "ironmesh_tcp_blocking_reads_total")).toBeGreaterThan(0);
  for (const host of ["a", "b"] as const) expect(await on.mesh.metric(host, STALLS)).toBe(0);
});

test("a Redis that freezes for 2 s at a time is reported", async () => {
  const pid = Number(/process_id:(\d+)/.exec(await on.sh("redis-cli -h redis info"))?.[1]);
  for (let round = 0; round < 2; round++) {
    process.kill(pid, "SIGSTOP");
    await on.try("timeout 2 redis-cli -h redis-unsaid ping");
    process.kill(pid, "SIGCONT");
    await Bun.sleep(500);
  }
  // Only the destination's agent can tell that a new connection stalls.
  expect(await on.mesh.metric("b", STALLS)).toBeGreaterThan(await on.mesh.metric("a", STALLS));
  const isReported = async () => (await edgeTo("redis-unsaid", "20s"))?.problem;
  expect(await eventually("the stalls are reported", isReported, 30_000)).toContain(
    "the server stopped responding at times",
  );
  expect((await edgeTo("pg-unsaid"))?.problem).toBeUndefined();
});

test("the median and p95 are within 20 % or 1 ms of the client's, also inside PostgreSQL's TLS", async () => {
  expect(measured.size).toBe(3);
  for (const [service, quantiles] of measured) {
    const figures = await eventually(
      `all calls to ${service} are reported`,
      async () => {
        const reported = (await edgeTo(service, "300s"))?.figures;
        return 300 * (reported?.connections?.responsesPerSecond ?? 0) >= CALLS && reported;
      },
      30_000,
    );
    expect(figures.connections).toMatchObject({ failed: 0, stalls: 0 });
    for (const [at, clientMs] of quantiles.entries()) {
      const ms = [figures.p50Ms, figures.p95Ms][at] ?? Number.NaN;
      expect(
        Math.abs(ms - clientMs),
        `${service}: ${ms} ms, and ${clientMs} ms at the client`,
      ).toBeLessThan(Math.max(1, 0.2 * clientMs));
    }
  }
});
