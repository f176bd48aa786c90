// Real agents serve traffic through a roll-out, 100 endpoint changes a second and the loss of their server.
// Every host serves `web`, and calls `web` and `pool` in rounds. The endpoints of `pool` have no agents, and keep changing.
import { mkdtempSync } from "node:fs";
import { createServer } from "node:http";
import { setPriority } from "node:os";
import { setTimeout } from "node:timers/promises";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { startConsulServers } from "./consul-servers.ts";
import type { Figure } from "./figures.ts";
import type { Contender } from "./fleet.ts";
import { addressOfHost, ownResolver } from "./network.ts";
import { inLanes } from "./prepared-mesh.ts";
import { publicPrograms, RealHost } from "./real-host.ts";
import { Server } from "./server.ts";

const CHANGES_PER_SECOND = 100;
const POOL_SIZE = 100;
/** A change moves an endpoint to the next of this many addresses. All of them respond. */
const POOL_ADDRESSES = 60_000;
/** The total of all hosts. With 480, two cores had no time left to start the last of 60 agents. */
const REQUESTS_PER_SECOND = 60;
const STARTS_AT_ONCE = 6;
/** The changes continue for this long after the last host has started. */
const CHURN_AFTER_MS = 20_000;
const CURRENT_MAX_MS = 30_000;

/**
 * Without a probe, a host is an endpoint as soon as it joins, and clients retry on other hosts.
 * They have few retries, so hosts then start one by one.
 */
export async function traffic(
  contender: Contender,
  count: number,
  hasProbe: boolean,
): Promise<Figure[]> {
  const programs = await publicPrograms(contender);
  ownResolver(programs.directory);
  createServer({ keepAliveTimeout: 0 }, (from, to) => to.end(from.socket.localAddress)).listen(
    BACKEND.http,
    "0.0.0.0",
  );
  const declared = await declare(contender, hasProbe);
  raisePriority();
  const { servers, stop } = await startConsulServers(contender, declared);
  const [first, ...survivors] = servers;
  const token = await tokenForAll(first, servers.length);
  const hosts: RealHost[] = [];
  const gapMs = (2 * count * 1_000) / REQUESTS_PER_SECOND;
  const arrive = (total: number) =>
    inLanes(total - hosts.length, hasProbe ? STARTS_AT_ONCE : 1, async () => {
      const host = new RealHost(`web-${hosts.length}`, programs, gapMs);
      hosts.push(host);
      await host.start(token);
      if (hosts.length > 2) host.call();
    });
  await arrive(2);
  for (const host of hosts) await host.untilWebAnswers();
  for (const host of hosts) host.call();
  await arrive(Math.floor(count * 0.9) - 1);
  const churn = new Churn(survivors);
  await Promise.all([arrive(count), setTimeout(1_000).then(() => first.stop())]);
  await setTimeout(CHURN_AFTER_MS);
  const changes = await churn.stop();
  for (const host of hosts)
    await eventually(
      `${host.name} is current`,
      () => isCurrent(host, changes.version),
      CURRENT_MAX_MS,
    ).catch(async (cause: unknown) => {
      const { version, server } = (await host.status()) ?? {};
      const state = `has version ${version} of ${changes.version}, ${JSON.stringify(server)}`;
      throw new Error([`${cause}`, state, ...host.troubles.slice(-10)].join("\n"));
    });
  const figures = await figuresOf(hosts, changes);
  await stop();
  return figures;
}

/**
 * In production, servers and operators have their own machines. Here each would otherwise get the
 * CPU share of one agent. The servers inherit the priority.
 */
export function raisePriority(): void {
  try {
    setPriority(-20);
  } catch (cause) {
    console.error(`bench:control: the servers get no priority over the agents: ${cause}`);
  }
}

async function isCurrent(host: RealHost, version: number): Promise<boolean> {
  const status = await host.status();
  return (status?.server.isConnected && (status.version ?? 0) >= version) || setTimeout(200, false);
}

async function figuresOf(
  hosts: readonly RealHost[],
  changes: Awaited<ReturnType<Churn["stop"]>>,
): Promise<Figure[]> {
  const calls = await Promise.all(hosts.map((host) => host.endCalls()));
  const failures = calls.flatMap((one) => one.failures);
  const refusals = hosts.flatMap(({ troubles }) =>
    troubles.filter((line) => line.includes('"response_code"')),
  );
  // The failures are printed last, because a test's report shows only the end.
  for (const lines of [refusals, changes.failures, failures])
    for (const line of lines.slice(0, 20)) console.error(line);
  const called = (service: "web" | "pool") => new Set(calls.flatMap((c) => c.answers[service].all));
  const stale = calls.filter(({ answers }) => !changes.addresses.has(answers.pool.last));
  const rows: [measure: string, now: number][] = [
    ["requests", calls.reduce((sum, one) => sum + one.count, 0)],
    ["failed requests", failures.length],
    ["hosts that served no request", hosts.length - called("web").size],
    ["hosts that took a connection for plaintext", hosts.filter((h) => h.sawPlaintext).length],
    ["repeated joins", hosts.reduce((sum, one) => sum + one.failedJoins, 0)],
    ["endpoint changes per second", changes.perSecond],
    ["changed endpoints that served requests", called("pool").size],
    ["failed operator requests", changes.failures.length],
    ["hosts that called a removed endpoint at the end", stale.length],
  ];
  const name = `${hosts.length} real agents`;
  return rows.map(([measure, now]) => ({ name, measure, now }));
}

/** Sends the due changes to two servers concurrently, so that their commits race. */
class Churn {
  readonly #startMs = performance.now();
  readonly #lanes: Promise<void>[];
  readonly #failures: string[] = [];
  /** The current address of each endpoint. */
  readonly #addresses = new Map<number, string>();
  #count = 0;
  #version = 0;
  #isStopped = false;

  constructor(servers: readonly Server[]) {
    this.#lanes = servers.map((server, lane) => this.#run(server, lane, servers.length));
  }

  async stop() {
    this.#isStopped = true;
    await Promise.all(this.#lanes);
    return {
      perSecond: (1_000 * this.#count) / (performance.now() - this.#startMs),
      addresses: new Set(this.#addresses.values()),
      version: this.#version,
      failures: this.#failures,
    };
  }

  /** Each writer has its own endpoints, so the order of two writers' commits does not matter. */
  async #run(server: Server, lane: number, lanes: number): Promise<void> {
    let next = POOL_SIZE + lane;
    while (!this.#isStopped) {
      await setTimeout(100);
      const due = POOL_SIZE + ((performance.now() - this.#startMs) * CHANGES_PER_SECOND) / 1_000;
      const changes: number[] = [];
      for (; next < due && changes.length < POOL_SIZE / lanes; next += lanes) changes.push(next);
      if (changes.length === 0) continue;
      const documents = changes.map(poolEntry);
      try {
        const { version } = await server.operate<ApplyResponse>("POST", "/v1/apply?now=1", {
          documents,
        });
        this.#version = Math.max(this.#version, version);
        this.#count += changes.length;
        for (const n of changes) this.#addresses.set(n % POOL_SIZE, poolEntry(n).spec.address);
      } catch (cause) {
        this.#failures.push(String(cause));
      }
    }
  }
}

/** The endpoint of `pool` that change number `n` moves. */
const poolEntry = (n: number) => ({
  apiVersion: "networking.istio.io/v1",
  kind: "WorkloadEntry",
  metadata: { name: `pool-${n % POOL_SIZE}`, namespace: "default" },
  spec: { address: addressOfHost(n % POOL_ADDRESSES), labels: { app: "pool" } },
});

const PROBE = { tcpSocket: { port: BACKEND.http }, periodSeconds: 2, timeoutSeconds: 10 };

const documentsOf = (hasProbe: boolean) => [
  {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name: "web" },
    spec: {
      hostSelector: { matchLabels: { role: "web" } },
      serviceAccount: "web",
      process: { uid: UID.backend },
      ...(hasProbe && { probe: PROBE }),
      services: [
        { name: "web", ports: [{ port: 80, targetPort: BACKEND.http, protocol: "HTTP" }] },
      ],
    },
  },
  {
    apiVersion: "security.istio.io/v1",
    kind: "PeerAuthentication",
    metadata: { name: "default" },
    spec: { mtls: { mode: "STRICT" } },
  },
  {
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "pool" },
    spec: {
      hosts: ["pool.test"],
      resolution: "STATIC",
      location: "MESH_INTERNAL",
      ports: [{ number: 80, targetPort: BACKEND.http, name: "http", protocol: "HTTP" }],
      workloadSelector: { labels: { app: "pool" } },
    },
  },
  ...Array.from({ length: POOL_SIZE }, (_, n) => poolEntry(n)),
];

async function declare({ meshctl, directory }: Contender, hasProbe: boolean) {
  const stateDir = mkdtempSync(`${directory}/declared-`);
  const server = await new Server(meshctl, stateDir).start();
  await server.operate("POST", "/v1/apply?now=1", { documents: documentsOf(hasProbe) });
  await server.stop("SIGTERM");
  return { stateDir };
}

/** A group token from a server that has discovered all the others. */
export function tokenForAll(server: Server, serverCount: number): Promise<string> {
  return eventually("a token that names all servers", async () => {
    await setTimeout(500);
    const { token } = await server.operate<{ token: string }>("POST", "/v1/tokens", {
      host: "web-*",
      serviceAccounts: ["default/web"],
      labels: { role: "web" },
      group: { name: "web", hostsMax: 1_000 },
    });
    const read = parseJoinToken(token);
    return read.ok && read.value.servers.length === serverCount && token;
  });
}
