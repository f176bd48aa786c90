// One working mesh: a config server, five hosts with agents, and one without. Only its clients
// decide whether it is healthy.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync, rmSync } from "node:fs";
import type { ApplyRequest, ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import { CALLS_FILE } from "#agent/control/supervisor/call-store.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { addMachine, type Machine } from "#test/bench/control/network.ts";
import { Server } from "#test/bench/control/server.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { enter, eventually } from "#test/support/hosts/hosts.ts";
import type { Command, Failure } from "./client.ts";
import { Daemon } from "./daemon.ts";
import { type Document, keyOf } from "./documents.ts";
import type { Files } from "./files.ts";
import { startNomad, writeSources } from "./nomad.ts";
import {
  APPS,
  type App,
  BATCH,
  CLIENTS,
  GATEWAY_HOSTS,
  HOSTS,
  type HostName,
  LEDGER,
  type MeshHost,
  OUTSIDE_ADDRESS,
  SECRETS,
  TASK,
  TASK_HOST,
} from "./topology.ts";

const AGENT = {
  uid: UID.agent,
  capabilities: ["net_admin", "net_raw", "net_bind_service", "ipc_lock"],
};
/** `ip netns exec` mounts a new /sys. */
const MOUNT_CGROUPS = "mount -t cgroup2 none /sys/fs/cgroup";
const COMMAND_MAX_MS = 180_000;
const START_MAX_MS = 90_000;
const RECOVERY_MAX_MS = 20_000;

type Request = Omit<ApplyRequest, "documents"> & { readonly documents: readonly Document[] };

/** Counts equal failures. */
export function summarize(failures: readonly Failure[]): string[] {
  const groups = Map.groupBy(
    failures,
    ({ client, service, connection, error }) =>
      `${client} -> ${service}, ${connection} connection: ${error}`,
  );
  return [...groups].map(([text, { length }]) => `${length} x ${text}`);
}

export class Mesh {
  readonly files: Files;
  readonly directory: string;
  readonly machines = Object.fromEntries(
    [...HOSTS, "outside"].map((host) => [host, addMachine()]),
  ) as Record<HostName, Machine>;
  readonly #server: Server;
  readonly #daemons = new Map<string, Daemon>();
  readonly #clients: Daemon[] = [];

  constructor(files: Files, index: number) {
    this.files = files;
    this.directory = `${files.directory}/mesh-${index}`;
    mkdirSync(this.directory);
    mkdirSync(`${this.directory}/server`, { mode: 0o700 });
    this.#server = new Server([files.meshctl], `${this.directory}/server`, [
      "--sources",
      writeSources(this),
      "--plugin-dir",
      files.directory,
    ]);
  }

  async start(perSecond: number): Promise<this> {
    await startNomad(this);
    const { url } = await this.#server.start();
    const pin = readFileSync(`${this.directory}/server/ca-sha256`, "utf8").trim();
    await this.succeed(
      `auth login ${url} --ca-sha256 ${pin} --token-file ${this.directory}/server/operator-token`,
    );
    for (const name of SECRETS) await this.createSecret(name);
    await this.succeed(`resource secret create company-ca --ca ${this.files.directory}/ca.crt`);
    await this.#store({ documents: this.files.documents });
    await runOrThrow(["cp", "-a", `${this.files.directory}/postgres`, this.directory]);
    for (const app of APPS)
      for (const host of app.hosts) this.spawn(host, app.name, app, this.#commandOf(app));
    if (this.files.env["WRITES_LEDGER"])
      for (const [role, host] of Object.entries(LEDGER.hosts))
        this.spawn(host, LEDGER.name, LEDGER, `./runtime ledger.js ${role}`);
    await Promise.all(HOSTS.map((host) => this.#join(host)));
    await this.#untilAgentsReady();
    const gateways = GATEWAY_HOSTS.map((host) => this.machines[host].address).join(" ");
    for (const client of CLIENTS)
      for (const host of client.hosts)
        this.#clients.push(
          this.spawn(host, client.name, client, `./runtime client.js ${client.name} ${gateways}`),
        );
    await this.command({ is: "rate", perSecond });
    await this.#requireHealth();
    return this;
  }

  spawn(host: HostName, name: string, user: { uid: number }, command: string): Daemon {
    const args = [
      ...enter(this.machines[host].namespace, user, MOUNT_CGROUPS),
      "sh",
      "-c",
      `exec ${command}`,
    ];
    const daemon = new Daemon(args, this.files, `${this.directory}/${host}.${name}.log`);
    this.#daemons.set(`${host}/${name}`, daemon);
    return daemon;
  }

  daemon(host: HostName, name: string): Daemon {
    return this.#daemons.get(`${host}/${name}`) ?? assert.fail(`${host} does not run ${name}`);
  }

  /** Runs the CLI without a terminal. */
  meshctl(args: string, ...input: Document[]) {
    return run([this.files.meshctl, ...args.split(" ")], {
      env: { IRONMESH_CONFIG: `${this.directory}/contexts`, NO_COLOR: "1" },
      input: input.map((document) => this.#serialize(document)).join("\n---\n"),
      timeoutMs: COMMAND_MAX_MS,
    });
  }

  async succeed(args: string): Promise<string> {
    const { code, stdout, stderr } = await this.meshctl(args);
    assert.equal(code, 0, `meshctl ${args}: ${stdout}${stderr}`);
    return stdout;
  }

  createSecret(name: string): Promise<string> {
    const path = `${this.files.directory}/${name}`;
    return this.succeed(`resource secret create ${name} --cert ${path}.crt --key ${path}.key`);
  }

  /** The request of `apply --now --yes --force --wait`. Returns the error if a resource is invalid. */
  force(...documents: Document[]): Promise<string | undefined> {
    return this.#force({ documents });
  }

  async #force(request: Request): Promise<string | undefined> {
    const stored = await this.#store(request).catch((error: Error) => error);
    if (stored instanceof Error) {
      if (stored.message.includes('"problems"')) return stored.message;
      throw stored;
    }
    const hasVersion = async (host: MeshHost) => {
      const status = (await (await this.#admin(host, ADMIN_PATHS.status))?.json()) as
        | AgentStatus
        | undefined;
      return (status?.version ?? 0) >= stored.version;
    };
    // An agent that rejects the change, or that it does not concern, may never report its version.
    const untilMs = Date.now() + 3_000;
    for (const host of HOSTS)
      while (!(await hasVersion(host)) && Date.now() < untilMs) await Bun.sleep(100);
    await Bun.sleep(300);
    return undefined;
  }

  async command(command: Command): Promise<Failure[]> {
    return (
      await Promise.all(this.#clients.map((client) => client.request<Failure[]>(command)))
    ).flat();
  }

  /** Returns the failed calls if there is harm. A few failures, or timeouts, must recur to count. */
  async judge(): Promise<Failure[]> {
    const failures = await this.command({ is: "judge", rounds: 3 });
    const errors = failures.filter(({ error }) => error !== "timeout");
    if (failures.length === 0 || errors.length >= 6) return failures;
    return this.command({ is: "judge", rounds: 5 });
  }

  /** Stores the originals of these resources, and deletes the ones that are new. */
  async restore(changed: readonly Document[]): Promise<void> {
    const originals = new Map(this.files.documents.map((document) => [keyOf(document), document]));
    const documents = changed.flatMap((document) => originals.get(keyOf(document)) ?? []);
    const added = changed
      .filter((document) => !originals.has(keyOf(document)))
      .map(({ apiVersion, kind, metadata: { name, namespace = "" } }) => ({
        apiVersion,
        kind,
        namespace,
        name,
      }));
    assert.equal(await this.#force({ documents, delete: added, ignoresNotFound: true }), undefined);
    await this.recover();
  }

  /** Waits until all calls succeed. Restarts the agents if that takes too long. */
  async recover(): Promise<void> {
    const failures = await this.#untilHealthy(RECOVERY_MAX_MS);
    if (failures.length === 0) return;
    console.error(
      `restarting the agents, because the mesh did not recover: ${summarize(failures).join("; ")}`,
    );
    const { stdout, stderr } = await this.meshctl("status");
    console.error(stdout, stderr, this.daemon(TASK_HOST, "nomad").logTail);
    await this.restartAgents();
  }

  /** Clears the agents' recorded calls and ejections. */
  async restartAgents(): Promise<void> {
    const agents = HOSTS.map((host) => this.daemon(host, "agent"));
    await Promise.all(agents.map((agent) => agent.stop("SIGTERM")));
    for (const host of HOSTS) rmSync(`${this.directory}/${host}/${CALLS_FILE}`, { force: true });
    for (const agent of agents) agent.start();
    await this.#untilAgentsReady();
    await this.#requireHealth();
  }

  async #requireHealth(): Promise<void> {
    const failures = await this.#untilHealthy(START_MAX_MS / 2);
    const logs = [...this.#daemons.values()]
      .filter(({ isRunning }) => !isRunning)
      .map(({ logTail }) => logTail);
    assert(
      failures.length === 0,
      ["the mesh does not work:", ...summarize(failures), ...logs].join("\n"),
    );
  }

  async #untilHealthy(withinMs: number): Promise<Failure[]> {
    const untilMs = Date.now() + withinMs;
    for (;;) {
      let failures = await this.command({ is: "reconnect" });
      if (failures.length === 0) failures = await this.command({ is: "judge", rounds: 1 });
      if (failures.length === 0 || Date.now() > untilMs) return failures;
      await Bun.sleep(500);
    }
  }

  #commandOf({ name, serves }: App): string {
    if (serves === "redis") return "redis-server --save '' --protected-mode no";
    if (serves !== "postgres") return `./runtime app.js ${name}`;
    return `postgres -F -D ${this.directory}/postgres -h '*' -k '' -c dynamic_shared_memory_type=mmap`;
  }

  async #join(host: MeshHost): Promise<void> {
    const runsHere = ({ hosts }: { hosts: readonly HostName[] }) => hosts.includes(host);
    const accounts = new Set([
      ...[...APPS, TASK]
        .filter(runsHere)
        .map(({ namespace, service }) => `${namespace}/${service}`),
      ...[...CLIENTS, BATCH].filter(runsHere).map(({ name }) => `default/${name}`),
      ...(runsHere({ hosts: GATEWAY_HOSTS }) ? ["istio-system/edge"] : []),
    ]);
    const { token } = await this.#server.operate<{ token: string }>("POST", "/v1/tokens", {
      host,
      serviceAccounts: [...accounts],
    });
    const state = `${this.directory}/${host}`;
    await runOrThrow(["install", "-d", "-m", "700", "-o", `${UID.agent}`, state]);
    const join = `${this.files.meshctl} join - --no-check --name ${host} --state-dir ${state}`;
    await runOrThrow([...enter(this.machines[host].namespace, AGENT), ...join.split(" ")], {
      input: token,
      timeoutMs: START_MAX_MS,
    });
    const paths = `--state-dir ${state} --admin-socket ${state}/admin.sock --workload-api-socket ${state}/api.sock`;
    // Without it, the frontend's REGISTRY_ONLY has no effect, and `status` rightly says so.
    const mode = accounts.has("default/frontend") ? " --mode all" : "";
    this.spawn(
      host,
      "agent",
      AGENT,
      `${this.files.meshctl} agent ${paths}${mode} --workers 1 --shutdown-delay 0s --drain-timeout 1s`,
    );
  }

  async #untilAgentsReady(): Promise<void> {
    for (const host of HOSTS)
      await eventually(
        `${host} is ready`,
        async () => {
          const agent = this.daemon(host, "agent");
          assert(agent.isRunning, agent.logTail);
          return (await this.#admin(host, ADMIN_PATHS.ready))?.ok;
        },
        START_MAX_MS,
      );
  }

  #admin(host: MeshHost, path: string): Promise<Response | undefined> {
    return fetch(`http://agent${path}`, { unix: `${this.directory}/${host}/admin.sock` }).catch(
      () => undefined,
    );
  }

  #store(request: Request): Promise<ApplyResponse> {
    return this.#server.operate(
      "POST",
      "/v1/apply?force=1&now=1",
      JSON.parse(this.#serialize(request)),
      true,
    );
  }

  #serialize(value: object): string {
    return JSON.stringify(value).replaceAll(OUTSIDE_ADDRESS, this.machines.outside.address);
  }
}
