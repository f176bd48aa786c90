// The database of docs/tasks/databases.md: Patroni and PostgreSQL on three more hosts, under STRICT.
// Host a runs the app, b the pooler and the backups, and c Consul and the config server.
import type { ChildProcess } from "node:child_process";
import { chownSync, cpSync, mkdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { snippetOf } from "#test/docs/pages.ts";
import { ADDRESS, eventually, type LabHost } from "#test/support/hosts/hosts.ts";
import { nameUsers, PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { consulExecutable } from "#test/support/server/consul.ts";
import { CAPABILITIES, Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

export const NODES = ["d1", "d2", "d3"] as const;
export type Node = (typeof NODES)[number];
export const USERS = { postgres: UID.postgres, shop: 62_451, pgbouncer: 62_452, backup: 62_453 };
export const addressOf = (node: Node): string => `10.79.1.1${node[1]}`;

/** The page's code block with this text, for the lab's hosts. */
export const example = (text: string): string =>
  snippetOf("docs/tasks/databases.md", text)
    .replace(/\bdb-(\d)/g, "d$1")
    .replace("app-1", "a")
    .replace(/(pool|backup)-1/, "b");

/** A line of test/e2e/programs/postgres-clients.py. */
export interface SessionChange {
  readonly atMs: number;
  readonly client: string;
  readonly session: "writer" | "idle";
  readonly state: "writing" | "read_only" | "open" | "closed";
  readonly node: string;
}

/** `kill` ends Patroni and PostgreSQL. `crash` cuts the link and ends all processes, like a power loss. */
export type Failure = "switchover" | "kill" | "crash" | "partition";

export class PatroniLab {
  readonly mesh: Mesh;
  readonly #env: Readonly<Record<string, string>>;

  private constructor(mesh: Mesh, programs: PeerPrograms) {
    this.mesh = mesh;
    const python = `${mesh.hosts.directory}/python`;
    const PATH = `${python}/bin:${programs.env["PATH"]}`;
    this.#env = { ...programs.env, PATH, PYTHONPATH: python, PGUSER: "postgres" };
  }

  static async up(): Promise<PatroniLab> {
    const python = (
      await runOrThrow(["bash", "test/peers/patroni"], { timeoutMs: 300_000 })
    ).trim();
    const mesh = await Mesh.up({
      agentArgs: ["--access-log", "off"],
      prepare: async (hosts) => {
        for (const node of NODES) await hosts.add(node, addressOf(node));
        nameUsers(hosts, USERS);
      },
    });
    try {
      const { hosts } = mesh;
      cpSync(python, `${hosts.directory}/python`, { recursive: true });
      const lab = new PatroniLab(mesh, await PeerPrograms.unpack(hosts, "pgbouncer"));
      await lab.#start();
      return lab;
    } catch (cause) {
      for (const node of NODES) console.error(mesh.log(`patroni-${node}`).slice(-2_000));
      await mesh.down();
      throw cause;
    }
  }

  async #start(): Promise<void> {
    const { mesh } = this;
    const consul = [
      consulExecutable(),
      "agent",
      "-dev",
      "-client",
      ADDRESS.c,
      "-log-level",
      "warn",
    ];
    mesh.hosts.spawn("c", [...consul, "-dns-port", "-1"], { uid: 0, log: "consul" });
    for (const [user, uid] of Object.entries(USERS)) this.#directory(user, uid);
    await mesh.meshctl("host", "grant", "add", "a", "default/shop");
    for (const account of ["pgbouncer", "backup"])
      await mesh.meshctl("host", "grant", "add", "b", `default/${account}`);
    for (const node of NODES) await this.#join(node);
    await mesh.apply(example("name: db-replicas"));
    for (const node of NODES) {
      this.#configure(node);
      this.#startPatroni(node);
    }
    await this.untilHealthy();
  }

  #directory(name: string, uid: number): string {
    const path = this.mesh.stateOf(name);
    mkdirSync(path, { recursive: true });
    chownSync(path, uid, uid);
    return path;
  }

  async #join(node: Node): Promise<void> {
    const { mesh } = this;
    const grant = ["--host", node, "--service-account", "default/db"];
    const input = await mesh.meshctl("host", "token", "create", ...grant);
    const state = this.#directory(`agent-${node}`, UID.agent);
    const join = [...mesh.command, "join", "-", "--no-check", "--state-dir", state];
    const { code, stderr } = await mesh.hosts.run(node, join, { uid: UID.agent, input });
    if (code !== 0) throw new Error(`host ${node} does not join: ${stderr}`);
    this.#startAgent(node);
    const isServing = async () => (await this.admin(node, "config", "endpoints")).code === 0;
    await eventually(`agent ${node} serves`, isServing, 30_000);
  }

  #socketOf(node: Node): string {
    return `${this.mesh.stateOf(`agent-${node}`)}/admin.sock`;
  }

  #startAgent(node: Node): void {
    const { mesh } = this;
    const files = [
      "--state-dir",
      mesh.stateOf(`agent-${node}`),
      "--admin-socket",
      this.#socketOf(node),
    ];
    const as = { uid: UID.agent, capabilities: CAPABILITIES, log: `agent-${node}` };
    mesh.hosts.spawn(node, [...mesh.command, "agent", ...files], as);
  }

  /** Runs a command of meshctl against the node's agent. */
  admin(node: Node, ...args: readonly string[]) {
    const command = [...this.mesh.command, ...args, "--admin", this.#socketOf(node)];
    return this.mesh.hosts.run(node, command, { uid: UID.agent }, 60_000);
  }

  /** `ttl` is the least that Patroni accepts. */
  #configure(node: Node): void {
    const home = this.#directory(node, USERS.postgres);
    const at = addressOf(node);
    const postgresql = { use_pg_rewind: true, parameters: { wal_keep_size: "256MB" } };
    const config = {
      scope: "db",
      name: node,
      consul: { host: `${ADDRESS.c}:8500`, checks: [] },
      restapi: { listen: "0.0.0.0:8008", connect_address: `${at}:8008` },
      bootstrap: {
        dcs: { ttl: 20, loop_wait: 2, retry_timeout: 5, postgresql },
        initdb: ["no-sync", "no-locale"],
      },
      postgresql: {
        listen: "0.0.0.0:5432",
        connect_address: `${at}:5432`,
        data_dir: `${home}/data`,
        pgpass: `${home}/pgpass`,
        authentication: {
          superuser: { username: "postgres" },
          replication: { username: "replicator" },
        },
        pg_hba: ["local all all trust", "host all,replication all all trust"],
        basebackup: { checkpoint: "fast" },
        parameters: {
          "lab.node": node,
          unix_socket_directories: home,
          fsync: "off",
          log_min_messages: "fatal",
        },
      },
    };
    writeFileSync(`${home}/patroni.yml`, JSON.stringify(config));
  }

  #startPatroni(node: Node): void {
    this.spawn(
      node,
      "postgres",
      `patroni ${this.mesh.stateOf(node)}/patroni.yml`,
      `patroni-${node}`,
    );
  }

  #as(host: LabHost, user: keyof typeof USERS | "root") {
    const home = this.mesh.stateOf(host);
    const env = { ...this.#env, PGHOST: home, PATRONICTL_CONFIG_FILE: `${home}/patroni.yml` };
    return { uid: user === "root" ? 0 : USERS[user], env };
  }

  spawn(
    host: LabHost,
    user: keyof typeof USERS | "root",
    command: string,
    log: string,
  ): ChildProcess {
    return this.mesh.hosts.spawn(host, ["sh", "-c", `exec ${command}`], {
      ...this.#as(host, user),
      log,
    });
  }

  /** Runs a script in the user's directory, and returns its output. Throws if it fails. */
  async sh(host: LabHost, user: keyof typeof USERS | "root", script: string): Promise<string> {
    const cd = user === "root" ? "" : `cd ${this.mesh.stateOf(user)}; `;
    const ran = await this.mesh.hosts.run(
      host,
      ["sh", "-ec", cd + script],
      this.#as(host, user),
      90_000,
    );
    if (ran.code !== 0) throw new Error(`${script}: ${ran.stderr}${ran.stdout}`);
    return ran.stdout;
  }

  /** Waits for a primary with two streaming replicas, and returns it. */
  untilHealthy(): Promise<Node> {
    const query = `psql -Atc "select count(*) from pg_stat_replication where state = 'streaming'"`;
    const find = async () => {
      for (const node of NODES)
        if ((await this.sh(node, "postgres", query).catch(String)) === "2\n") return node;
      return undefined;
    };
    return eventually("a primary has two replicas", find, 120_000);
  }

  /** Starts the app's sessions. `clients` has the `HOST:PORT` for each name. */
  async startClients(clients: Readonly<Record<string, string>>): Promise<void> {
    await this.sh(
      await this.untilHealthy(),
      "postgres",
      "psql -c 'create table writes (client text)'",
    );
    const program = `${this.mesh.hosts.directory}/clients.py`;
    cpSync(new URL("../programs/postgres-clients.py", import.meta.url).pathname, program);
    const args = Object.entries(clients).map((pair) => pair.join("="));
    this.spawn("a", "shop", `/usr/bin/python3 ${program} ${args.join(" ")}`, "clients");
  }

  get changes(): SessionChange[] {
    const lines = readFileSync(`${this.mesh.hosts.directory}/clients.log`, "utf8").split("\n");
    return lines.slice(0, -1).map((line) => JSON.parse(line));
  }

  /** Waits until both sessions of each client use one server that accepts writes, and returns it. */
  untilWriting(clients: readonly string[], except?: Node): Promise<Node> {
    const find = () => {
      const latest = new Map(this.changes.map((one) => [`${one.client} ${one.session}`, one]));
      const states = clients.flatMap((name) =>
        ["writer", "idle"].map((kind) => latest.get(`${name} ${kind}`)),
      );
      const node = NODES.find(
        (one) => one !== except && states.every((state) => state?.node === one),
      );
      return states.every((one) => one?.state !== "read_only") && node;
    };
    return eventually(`all sessions of ${clients} use the primary`, find, 90_000);
  }

  /** Takes the role from the primary. Returns the function that repairs its host. */
  async fail(primary: Node, failure: Failure): Promise<() => Promise<void>> {
    const { hosts } = this.mesh;
    const isCut = failure === "crash" || failure === "partition";
    const isKilled = failure === "crash" || failure === "kill";
    if (isCut) await hosts.cut(primary);
    if (isKilled)
      await this.#kill(
        primary,
        failure === "crash" ? [USERS.postgres, UID.agent] : [USERS.postgres],
      );
    if (failure === "switchover") {
      const body = JSON.stringify({ leader: primary });
      await this.sh(primary, "postgres", `curl -sSf -d '${body}' 127.0.0.1:8008/switchover`);
    }
    return async () => {
      if (isCut) await hosts.reconnect(primary);
      if (failure === "crash") this.#startAgent(primary);
      if (isKilled) this.#startPatroni(primary);
    };
  }

  async #kill(node: Node, uids: readonly number[]): Promise<void> {
    const pids = await runOrThrow(["ip", "netns", "pids", this.mesh.hosts.namespaceOf(node)]);
    for (const pid of pids.split("\n").filter(Boolean))
      try {
        const isProxy = readFileSync(`/proc/${pid}/comm`, "utf8").startsWith("haproxy"); // see test/bench/failover/
        if (!isProxy && uids.includes(statSync(`/proc/${pid}`).uid))
          process.kill(Number(pid), "SIGKILL");
      } catch {
        // The process has already exited.
      }
  }
}
