// A mesh and its twin: hosts with the same addresses and programs, but without agents. In both,
// a client on a holds the same connections to servers on b.
import { chownSync, mkdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import { ADDRESS, eventually, type HostName, Hosts } from "#test/support/hosts/hosts.ts";
import { nameUsers, PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { CONNECTIONS, type ConnectionEvent, TWIN_PORTS } from "./twin-protocol.ts";

const SERVER_UID = UID.postgres;
/** The kernel's longest wait before a retransmission. */
const RTO_MAX_MS = 120_000;

/** STRICT, so that a connection that opens has passed both agents. */
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: twin }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${SERVER_UID} }
  services:
    - name: twin
      ports:
        - { port: ${TWIN_PORTS.tcp}, protocol: TCP }
        - { port: ${TWIN_PORTS.http}, protocol: HTTP }
        - { port: ${TWIN_PORTS.grpc}, protocol: GRPC }
        - { port: ${TWIN_PORTS.postgres}, protocol: TCP }
        - { port: ${TWIN_PORTS.redis}, protocol: REDIS }
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: STRICT } }
`;

/** Each entry is `NAME: lost|corrupted|hangs TIME REASON`. */
export interface Losses {
  /** Omits the timeouts of redis-cli, whose own TCP keepalive gives up after 30 s. */
  readonly withoutMesh: readonly string[];
  /** Includes every corrupted connection of the mesh. */
  readonly onlyWithMesh: readonly string[];
}

export class TwinLab {
  readonly bare: Hosts;
  readonly #meshed: Hosts;
  readonly #env: PeerPrograms["env"];
  #runs = 0;
  /** Of any call in the last lossesThrough(): with the mesh, and without it. */
  longestWaitsMs: readonly [number, number] = [0, 0];

  private constructor(meshed: Hosts, bare: Hosts, { env }: PeerPrograms) {
    this.#meshed = meshed;
    this.bare = bare;
    this.#env = env;
  }

  /** The caller still owns the mesh. */
  static async beside(mesh: Mesh): Promise<TwinLab> {
    const programs = await PeerPrograms.unpack(mesh.hosts, undefined, /^(lib|redis|postgresql)/);
    const lab = new TwinLab(mesh.hosts, await Hosts.up(), programs);
    try {
      await lab.onBoth((hosts) => lab.#startServers(hosts));
      await mesh.apply(RESOURCES);
      return lab;
    } catch (cause) {
      await lab.down();
      throw cause;
    }
  }

  down(): Promise<void> {
    return this.bare.down();
  }

  /** Runs at the same time in the mesh and in its twin. The mesh's result comes first. */
  onBoth<T>(run: (hosts: Hosts) => Promise<T>): Promise<[T, T]> {
    return Promise.all([run(this.#meshed), run(this.bare)]);
  }

  /** Opens new connections, holds them while `faults` runs, and then tries each of them. */
  async lossesThrough(faults: () => Promise<unknown>): Promise<Losses> {
    const log = `twin-client-${++this.#runs}`;
    const clients = await this.onBoth(async (hosts) => {
      const command = ["node", await programOf(hosts, "twin-client.ts"), ADDRESS.b];
      return hosts.spawn("a", command, { uid: UID.client, env: this.#env, log });
    });
    try {
      await this.onBoth((hosts) => untilOpen(hosts, log));
      const startedMs = performance.now();
      await faults();
      // A retransmission may wait as long again as the outage has lasted.
      const withinMs = Math.min(performance.now() - startedMs, RTO_MAX_MS) + 10_000 * PATIENCE;
      for (const client of clients) client.kill("SIGUSR2");
      const [meshed, bare] = await this.onBoth((hosts) => lossesOf(hosts, log, withinMs));
      this.longestWaitsMs = await this.onBoth(async (hosts) =>
        Math.max(...statesOf(hosts, log).map(({ waitMs = 0 }) => waitMs)),
      );
      const isWorse = ({ name, is }: ConnectionEvent): boolean =>
        is === "corrupted" || !bare.some((loss) => loss.name === name);
      return {
        withoutMesh: bare.map(textOf).filter((text) => !/redis-cli.*timed out/.test(text)),
        onlyWithMesh: meshed.filter(isWorse).map(textOf).sort(),
      };
    } finally {
      for (const client of clients) client.kill("SIGKILL");
    }
  }

  async #startServers(hosts: Hosts): Promise<void> {
    const app = await programOf(hosts, "twin-app.ts");
    await Promise.all([
      serve(hosts, "b", this.#env, "twin-app", `exec node ${app}`),
      serve(hosts, "b", this.#env, "redis", "exec redis-server --protected-mode no --save ''"),
      startPostgres(hosts, "b", this.#env),
    ]);
  }
}

/** Resolves when a new database accepts the user `postgres` from anywhere. */
export function startPostgres(
  hosts: Hosts,
  host: HostName,
  env: PeerPrograms["env"],
): Promise<void> {
  nameUsers(hosts, { client: UID.client, postgres: SERVER_UID });
  const data = `${hosts.directory}/postgres`;
  mkdirSync(data, { mode: 0o700 });
  chownSync(data, SERVER_UID, SERVER_UID);
  const script = `initdb -D ${data} -U postgres -A trust --no-locale --no-sync
    echo 'host all all all trust' >${data}/pg_hba.conf
    exec postgres -D ${data} -h '*' -k '' -F -N 300 -c dynamic_shared_memory_type=mmap`;
  return serve(hosts, host, env, "postgres", script);
}

async function serve(
  hosts: Hosts,
  host: HostName,
  env: PeerPrograms["env"],
  log: string,
  script: string,
): Promise<void> {
  hosts.spawn(host, ["sh", "-ec", script], { uid: SERVER_UID, env, log });
  await eventually(`${log} listens`, () => /ready to accept/i.test(logOf(hosts, log)), 40_000);
}

const programOf = (hosts: Hosts, file: string): Promise<string> =>
  hosts.nodeProgram(new URL(file, import.meta.url).pathname);

const logOf = (hosts: Hosts, log: string): string =>
  readFileSync(`${hosts.directory}/${log}.log`, "utf8");

const textOf = ({ name, is, reason }: ConnectionEvent): string =>
  is === "open" ? `${name}: hangs` : `${name}: ${is} ${reason}`;

/** The latest event of each connection. */
function statesOf(hosts: Hosts, log: string): readonly ConnectionEvent[] {
  const lines = logOf(hosts, log).split("\n").slice(0, -1);
  if (lines.some((line) => !line.startsWith("{"))) throw new Error(lines.join("\n"));
  const events = lines.map((line) => JSON.parse(line) as ConnectionEvent);
  return [...new Map(events.map((event) => [event.name, event])).values()];
}

async function untilOpen(hosts: Hosts, log: string): Promise<void> {
  await eventually(
    "all connections open",
    () => statesOf(hosts, log).length === CONNECTIONS.length,
    20_000,
  );
  const failed = statesOf(hosts, log).filter(({ is }) => is !== "open");
  if (failed.length > 0) throw new Error(`before any fault:\n${failed.map(textOf).join("\n")}`);
}

async function lossesOf(hosts: Hosts, log: string, withinMs: number) {
  const untilMs = performance.now() + withinMs;
  while (performance.now() < untilMs && statesOf(hosts, log).some(({ is }) => is === "open"))
    await sleep(200);
  return statesOf(hosts, log).filter(({ is }) => is !== "kept");
}
