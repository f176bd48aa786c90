// npm run bench:failover [-- ROUNDS]: how soon writes resume after Patroni's primary fails, through
// the mesh and through HAProxy. All clients see the same events. A round has one event of each kind,
// and the config server is down in every second round.
import { writeFileSync } from "node:fs";
import {
  addressOf,
  example,
  type Failure,
  NODES,
  type Node,
  PatroniLab,
} from "#test/e2e/support/patroni.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";

const FAILURES: readonly Failure[] = ["switchover", "kill", "crash", "partition"];
/** All check every 3 s. The numbers are the failures and successes that change a server's state. */
const CLIENTS = {
  "mesh-1-1": "db-primary:5432",
  "haproxy-3-2": `${ADDRESS.c}:5000`,
  "mesh-3-2": "db-patient:5432",
  "haproxy-1-1": `${ADDRESS.c}:5001`,
};
const NAMES = Object.keys(CLIENTS);
const PATIENT = `    - name: db-patient
      ports: [{ port: 5432, protocol: TCP }]
      probe: { httpGet: { port: 8008, path: /primary }, periodSeconds: 3, timeoutSeconds: 3, failureThreshold: 3, successThreshold: 2 }
      closeConnectionsWhenUnready: true
`;
const DEFAULTS = `defaults
  mode tcp
  retries 2
  timeout client 30m
  timeout connect 4s
  timeout server 30m
  timeout check 5s
`;
/** With `fall 3 rise 2`, these are the settings of Patroni's haproxy.cfg. */
const listener = (port: number, thresholds: string): string => `listen primary-${port}
  bind *:${port}
  option httpchk
  http-check expect status 200
  default-server inter 3s ${thresholds} on-marked-down shutdown-sessions
${NODES.map((node) => `  server ${node} ${addressOf(node)}:15432 maxconn 100 check port 18008\n`).join("")}`;

/** STRICT denies HAProxy, so each database host has a plain forwarder for it, without checks. */
function startHaproxy(lab: PatroniLab): void {
  const start = (host: Node | "c", config: string): void => {
    const path = `${lab.mesh.hosts.directory}/haproxy-${host}.cfg`;
    writeFileSync(path, `global\n  maxconn 500\n  nbthread 1\n${DEFAULTS}${config}`);
    lab.spawn(host, "postgres", `haproxy -db -f ${path}`, `haproxy-${host}`);
  };
  const forward = (port: number, to: string) =>
    `listen p${port}\n  bind *:${port}\n  retries 0\n  server local ${to}\n`;
  for (const node of NODES)
    start(
      node,
      forward(15_432, `${lab.mesh.stateOf(node)}/.s.PGSQL.5432`) +
        forward(18_008, "127.0.0.1:8008"),
    );
  start("c", listener(5_000, "fall 3 rise 2") + listener(5_001, "fall 1 rise 1"));
}

/** Seconds, by client. */
type Times = readonly number[];
interface Outcome {
  readonly failure: Failure;
  /** From the event, and from the new primary's first write, to the client's first write there. */
  readonly fromEvent: Times;
  readonly fromPromotion: Times;
  /** From the event to the end of the client's last session on the former primary. */
  readonly left: Times;
}

async function measure(lab: PatroniLab, failure: Failure): Promise<Outcome> {
  await lab.untilHealthy();
  const old = await lab.untilWriting(NAMES);
  await Bun.sleep(7_000 + Math.random() * 3_000); // all checks settle, and the event has a random phase
  const startMs = Date.now();
  const repair = await lab.fail(old, failure);
  const now = await lab.untilWriting(NAMES, old);
  await repair();
  await lab.untilHealthy();
  await lab.untilWriting(NAMES, old);
  const changes = lab.changes.filter(({ atMs }) => atMs > startMs);
  const firstWriteMs = (name: string): number =>
    changes.find(
      ({ client, state, node }) => client === name && state === "writing" && node === now,
    )?.atMs ?? Number.NaN;
  const leftMs = (name: string, kind: string): number => {
    const own = changes.filter(({ client, session }) => client === name && session === kind);
    return own[own.findLastIndex(({ node }) => node === old) + 1]?.atMs ?? Number.NaN;
  };
  const promotedMs = Math.min(...[now, ...NAMES].map(firstWriteMs).filter(Number.isFinite));
  const since = (fromMs: number, atMs: (name: string) => number) =>
    NAMES.map((name) => (atMs(name) - fromMs) / 1_000);
  return {
    failure,
    fromEvent: since(startMs, firstWriteMs),
    fromPromotion: since(promotedMs, firstWriteMs),
    left: since(startMs, (name) => Math.max(leftMs(name, "writer"), leftMs(name, "idle"))),
  };
}

function printTables(outcomes: readonly Outcome[]): void {
  for (const figure of ["fromEvent", "fromPromotion", "left"] as const) {
    console.log(`\n${figure}: mean (maximum) in seconds\n| | ${NAMES.join(" | ")} |`);
    for (const kind of [...FAILURES, "all"]) {
      const rows = outcomes.filter(({ failure }) => kind === "all" || kind === failure);
      const cells = NAMES.map((_, at) => {
        const values = rows.map((row) => row[figure][at] ?? Number.NaN);
        const mean = values.reduce((sum, value) => sum + value, 0) / values.length;
        return `${mean.toFixed(1)} (${Math.max(...values).toFixed(1)})`;
      });
      console.log(`| ${kind} | ${cells.join(" | ")} |`);
    }
  }
  for (const [mesh, proxy] of [
    [0, 1],
    [2, 1],
    [0, 3],
  ] as const) {
    const later = outcomes.filter(
      ({ fromEvent }) => (fromEvent[mesh] ?? 0) > (fromEvent[proxy] ?? 0),
    );
    console.log(
      `${NAMES[mesh]} was later than ${NAMES[proxy]} in ${later.length} of ${outcomes.length} events`,
    );
  }
}

const lab = await PatroniLab.up();
try {
  await lab.mesh.apply(example("name: db-replicas").replace("    - name: patroni", `${PATIENT}$&`));
  startHaproxy(lab);
  const direct = NODES.map((node) => [node, `${addressOf(node)}:15432`]);
  await lab.startClients({ ...CLIENTS, ...Object.fromEntries(direct) });
  const outcomes: Outcome[] = [];
  console.log(`clients: ${NAMES.join(", ")}`);
  for (let round = 0; round < Number(process.argv[2] ?? 6); round++) {
    const hasServer = round % 2 === 0;
    if (!hasServer) await lab.mesh.kill("server");
    else if (round > 0) lab.mesh.startServer();
    for (const failure of FAILURES) {
      outcomes.push(await measure(lab, failure));
      const rounded = (_: string, value: unknown) =>
        typeof value === "number" ? Number(value.toFixed(2)) : value;
      console.log(JSON.stringify({ hasServer, ...outcomes.at(-1) }, rounded));
    }
  }
  printTables(outcomes);
} finally {
  await lab.mesh.down();
}
