// Shared fixture of the end-to-end tests: two hosts with real agents from the executable, a config
// server on host c, an app on b and a client on a. The agents are configured only by their join
// tokens.
import { type ChildProcess, spawnSync } from "node:child_process";
import {
  chownSync,
  cpSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  writeFileSync,
} from "node:fs";
import { resolve } from "node:path";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { HboneJob, HboneOutcome } from "#test/e2e/programs/hbone-client.ts";
import type { Outcome, TaggedJob } from "#test/e2e/programs/tagged-conversation.ts";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { ADDRESS, type As, eventually, type HostName, Hosts } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import { UID } from "./ports.ts";
import { RESOURCES } from "./resources.ts";

export type Member = "a" | "b";
export const CAPABILITIES = ["net_admin", "net_raw", "net_bind_service", "ipc_lock"];
const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";

export interface AccessLine {
  readonly method?: string;
  readonly path?: string;
  readonly response_code?: number;
  readonly response_flags?: string;
  readonly downstream_peer_identity?: string;
  readonly downstream_remote_address?: string;
  readonly decision_id?: string;
}

type Addresses = Readonly<Record<Member, string>>;
type AgentArgs = Readonly<Record<Member, readonly string[]>>;

export interface MeshOptions {
  /** Further arguments of both agents. */
  readonly agentArgs?: readonly string[];
  readonly agentArgsOnA?: readonly string[];
  readonly serverArgs?: readonly string[];
  /** Replaces the hosts' IPv4 addresses for services. */
  readonly addresses?: Addresses | undefined;
  readonly underDeno?: readonly (Member | "server")[];
  /** Runs before the server starts. */
  readonly prepare?: ((hosts: Hosts, mesh: Mesh) => Promise<void>) | undefined;
}

export class Mesh {
  readonly hosts: Hosts;
  readonly #meshctl: readonly string[];
  readonly #agents = new Map<Member, ChildProcess>();
  /** Replaces #meshctl for these agents or the server. */
  readonly #commands = new Map<Member | "server", readonly string[]>();
  readonly #agentArgs: AgentArgs;
  readonly #serverArgs: readonly string[];
  readonly #addresses: Addresses | undefined;
  #server: ChildProcess | undefined;
  /** The DNS resolver on c, running as root. */
  #world: Remote | undefined;

  private constructor(
    hosts: Hosts,
    agentArgs: AgentArgs,
    serverArgs: readonly string[],
    addresses: Addresses | undefined,
  ) {
    this.hosts = hosts;
    this.#addresses = addresses;
    this.#agentArgs = agentArgs;
    this.#serverArgs = serverArgs;
    // Other users may be unable to read the executable's own directory.
    this.#meshctl = existsSync(EXECUTABLE)
      ? [hosts.publicDir.link(EXECUTABLE, "meshctl")]
      : [hosts.publicDir.runtime, resolve("cli/main.ts")];
  }

  static async up(options: MeshOptions = {}): Promise<Mesh> {
    const { agentArgs = [], agentArgsOnA = [], serverArgs = [], addresses, prepare } = options;
    const hosts = await Hosts.up();
    const args = { a: [...agentArgs, ...agentArgsOnA], b: agentArgs };
    const mesh = new Mesh(hosts, args, serverArgs, addresses);
    for (const name of options.underDeno ?? []) mesh.useDeno(name);
    try {
      await prepare?.(hosts, mesh);
      await mesh.#start();
    } catch (cause) {
      for (const log of ["server", "agent-a", "agent-b"]) console.error(log, mesh.log(log));
      await hosts.down();
      throw cause;
    }
    return mesh;
  }

  async #start(): Promise<void> {
    const world = await this.remote("c", 0);
    this.#world = world;
    await world.run((kit, address) => kit.serveNames(address, "192.0.2.53"), ADDRESS.c);
    const app = await this.hosts.nodeProgram(
      new URL("../programs/backend.ts", import.meta.url).pathname,
    );
    this.hosts.spawn("b", ["node", app], { uid: UID.backend, log: "backend" });
    this.startServer();
    await eventually("the config server starts", () => /^config server /m.test(this.log("server")));
    const state = this.stateOf("server");
    const caSha256 = readFileSync(`${state}/ca-sha256`, "utf8").trim();
    const known = ["--ca-sha256", caSha256, "--token-file", `${state}/operator-token`];
    await this.meshctl("auth", "login", `https://${ADDRESS.c}:15010`, ...known, "--context", "e2e");
    await this.apply(RESOURCES);
    await Promise.all((["a", "b"] as const).map((host) => this.#join(host)));
    for (const host of ["a", "b"] as const) await this.untilServing(host);
  }

  async #join(host: Member): Promise<void> {
    const account = host === "a" ? "default/client" : "default/backend";
    const output = await this.meshctl(
      "host",
      "token",
      "create",
      "--host",
      host,
      "--service-account",
      account,
      ...(this.#addresses === undefined ? [] : ["--address", this.#addresses[host]]),
    );
    const token = /im1\.[A-Za-z0-9_-]+/.exec(output)?.[0] ?? "";
    const directory = this.#directoryFor(`agent-${host}`, UID.agent);
    const command = [...this.#meshctl, "join", "-", "--no-check", "--state-dir", directory];
    const as = { uid: UID.agent, input: token };
    const { code, stderr } = await this.hosts.run(host, command, as);
    if (code !== 0) throw new Error(`host ${host} does not join: ${stderr}`);
    this.startAgent(host);
  }

  startServer(env: As["env"] = {}): ChildProcess {
    const state = this.#directoryFor("server", UID.server);
    const args = ["server", "--state-dir", state, "--advertise", ADDRESS.c, ...this.#serverArgs];
    const as = { uid: UID.server, env, log: "server" };
    const meshctl = this.#commands.get("server") ?? this.#meshctl;
    this.#server = this.hosts.spawn("c", [...meshctl, ...args], as);
    return this.#server;
  }

  /** Runs this host's agent, or the server, under Deno from its next start on. */
  useDeno(name: Member | "server"): void {
    this.#commands.set(name, [copyDenoScript(this.hosts.publicDir.directory)]);
  }

  /** Runs this host's agent, or the server, with another command than `meshctl`, from its next start on. */
  useCommand(name: Member | "server", command: readonly string[]): void {
    this.#commands.set(name, command);
  }

  agentCommand(host: Member): readonly string[] {
    const args = ["--workers", "4", "--access-log", "on", ...this.#agentArgs[host]];
    if (!args.includes("--log-dir"))
      args.push("--log-dir", this.#directoryFor(`logs-${host}`, UID.agent));
    const meshctl = this.#commands.get(host) ?? this.#meshctl;
    return [...meshctl, "agent", ...this.#filesOf(host), ...args];
  }

  startAgent(host: Member, env: As["env"] = {}): ChildProcess {
    const command = this.agentCommand(host);
    const all = { IRONMESH_POISON: "1", ...env };
    const as = { uid: UID.agent, capabilities: CAPABILITIES, env: all };
    const child = this.hosts.spawn(host, command, { ...as, log: `agent-${host}` });
    this.#agents.set(host, child);
    return child;
  }

  /**
   * Starts a clone of a host on c: an agent with a copy of its state directory, as from a VM
   * template. Its log is named `copy`.
   */
  startCopy(of: Member): void {
    const directory = this.stateOf("copy");
    cpSync(this.stateOf(`agent-${of}`), directory, {
      recursive: true,
      filter: (path) => lstatSync(path).isFile() || lstatSync(path).isDirectory(),
    });
    spawnSync("chown", ["-R", `${UID.agent}:${UID.agent}`, directory]);
    const files = ["--state-dir", directory, "--admin-socket", `${directory}/admin.sock`];
    // Host c is the resolver and switch of the other hosts, so its traffic is not redirected.
    const command = [...this.#meshctl, "agent", ...files, "--workers", "1", "--redirect", "none"];
    this.hosts.spawn("c", command, { uid: UID.agent, capabilities: CAPABILITIES, log: "copy" });
  }

  /** Runs `meshctl host leave` on the clone. */
  leaveFromCopy() {
    const directory = this.stateOf("copy");
    const files = ["--state-dir", directory, "--admin-socket", `${directory}/admin.sock`];
    const command = [...this.#meshctl, "host", "leave", ...files, "--redirect", "none"];
    return this.hosts.run("c", command, { uid: 0, capabilities: CAPABILITIES });
  }

  /** Runs `meshctl host leave` on a host. */
  leave(host: Member, ...args: readonly string[]) {
    const command = [...this.#meshctl, "host", "leave", ...this.#filesOf(host), ...args];
    return this.hosts.run(host, command, { uid: 0, capabilities: CAPABILITIES }, 60_000);
  }

  /** Runs `meshctl join` on another machine, c, with a token for that host. */
  async joinAs(of: Member) {
    const output = await this.meshctl("host", "token", "create", "--host", of);
    const directory = this.#directoryFor("intruder", UID.agent);
    const command = [...this.#meshctl, "join", "-", "--no-check", "--state-dir", directory];
    return this.hosts.run("c", command, { uid: UID.agent, input: output });
  }

  /** Runs `meshctl status` against the clone's agent. */
  statusOfCopy() {
    const command = [...this.#meshctl, "status", "--admin", `${this.stateOf("copy")}/admin.sock`];
    return this.hosts.run("c", command, { uid: UID.agent });
  }

  /** SIGSTOP delays new versions, while the agents keep their sessions. */
  signalServer(signal: "SIGSTOP" | "SIGCONT"): void {
    this.#server?.kill(signal);
  }

  kill(name: Member | "server", signal: "SIGKILL" | "SIGTERM" = "SIGKILL"): Promise<void> {
    const child = name === "server" ? this.#server : this.#agents.get(name);
    if (child === undefined) throw new Error(`${name} was not started`);
    if (child.exitCode !== null || child.signalCode !== null) return Promise.resolve();
    const ended = new Promise<void>((resolve) => child.once("exit", () => resolve()));
    child.kill(signal);
    return ended;
  }

  /** Resolves when the agent has a snapshot and its redirect is applied. */
  async untilServing(host: Member): Promise<AgentStatus> {
    let seen: AgentStatus | undefined;
    try {
      return await eventually(`agent ${host} serves`, async () => {
        seen = await this.status(host);
        return seen?.redirect.isApplied === true && seen.version !== undefined && seen;
      });
    } catch (error) {
      const logTail = this.log(`agent-${host}`).split("\n").slice(-12).join("\n");
      throw new Error(`${error}: ${JSON.stringify(seen?.redirect)}\n${logTail}`);
    }
  }

  async meshctl(...args: readonly string[]): Promise<string> {
    const env = { IRONMESH_CONFIG: `${this.hosts.directory}/contexts`, IRONMESH_CONTEXT: "e2e" };
    const { code, stdout, stderr } = await this.hosts.run(
      "c",
      [...this.#meshctl, ...args],
      {
        uid: 0,
        env,
      },
      60_000,
    ); // `apply --wait` itself waits for 30 s
    // Tests cause outages, during which `status` prints its result and exits with 1.
    const hasStatus = args[0] === "status" && stdout !== "";
    if (code !== 0 && !hasStatus) throw new Error(`meshctl ${args.join(" ")}: ${stderr || stdout}`);
    return stdout;
  }

  /** Runs an operator's command, which may take minutes. Does not throw on a non-zero exit code. */
  operate(...args: readonly string[]) {
    const env = { IRONMESH_CONFIG: `${this.hosts.directory}/contexts`, IRONMESH_CONTEXT: "e2e" };
    return this.hosts.run("c", [...this.#meshctl, ...args], { uid: 0, env }, 240_000);
  }

  /** The process on c that is the resolver of all hosts. */
  get world(): Remote {
    if (this.#world === undefined) throw new Error("the mesh is not up");
    return this.#world;
  }

  /** The output of `meshctl config endpoints` on that host. */
  async endpointsAt(host: Member): Promise<string> {
    const command = [...this.#meshctl, "config", "endpoints", "--admin", this.#socketOf(host)];
    return (await this.hosts.run(host, command, { uid: UID.agent })).stdout;
  }

  /** Runs `meshctl host redirect` on that host, with the agent's user, capabilities and paths. */
  redirect(host: Member, verb: string, ...args: readonly string[]) {
    const command = [...this.#meshctl, "host", "redirect", verb, ...this.#filesOf(host), ...args];
    return this.hosts.run(host, command, { uid: UID.agent, capabilities: CAPABILITIES });
  }

  /** Runs `meshctl check` as root on that host, with only the agent's paths as options. */
  check(host: Member) {
    const command = [...this.#meshctl, "check", "-o", "json", ...this.#filesOf(host)];
    return this.hosts.run(host, command, { uid: 0 }, 60_000);
  }

  /** `meshctl adopt` as that host's root. */
  adopt(host: Member, ...args: readonly string[]) {
    const command = [...this.#meshctl, "adopt", ...args];
    if (args.includes("--observe"))
      command.push("--admin", this.#socketOf(host), "--state-dir", this.stateOf(`agent-${host}`));
    return this.hosts.run(host, command, { uid: 0 }, 60_000);
  }

  /** `meshctl explain` on that host, against its agent's admin socket. */
  explainThere(host: Member, ...args: readonly string[]) {
    const command = [...this.#meshctl, "explain", ...args, "--admin", this.#socketOf(host)];
    return this.hosts.run(host, command, { uid: UID.agent });
  }

  /** Runs meshctl on that host as a user who never logged in, without --agent or --admin. */
  withoutContext(host: Member, ...args: readonly string[]) {
    const env = {
      IRONMESH_CONFIG: `${this.stateOf(`agent-${host}`)}/no-contexts.json`,
      IRONMESH_ADMIN_SOCKET: this.#socketOf(host),
    };
    return this.hosts.run(host, [...this.#meshctl, ...args], { uid: UID.agent, env });
  }

  /** The command line of `meshctl`, which every user can run. */
  get command(): readonly string[] {
    return this.#meshctl;
  }

  /** The executable that the agents were started from, or undefined if they run from source. */
  get executable(): string | undefined {
    return this.#meshctl.length === 1 ? this.#meshctl[0] : undefined;
  }

  /**
   * Runs `meshctl upgrade` as the agent's user. `by` is the executable to run, by default that of
   * the agents.
   */
  async upgrade(host: Member, by = this.#meshctl[0] ?? "") {
    const command = [by, ...this.#meshctl.slice(1), "upgrade", "--admin", this.#socketOf(host)];
    const ran = await this.hosts.run(host, command, { uid: UID.agent }, 60_000);
    if (ran.stderr.includes("did not serve within"))
      console.error(
        this.log(`agent-${host}`)
          .match(/^(?!\{"start_time").+/gm)
          ?.slice(-30)
          .join("\n"),
      );
    return ran;
  }

  /** Resolves when the agent has renewed all its certificates. */
  renew(host: Member) {
    const command = [...this.#meshctl, "host", "renew", "--admin", this.#socketOf(host)];
    return this.hosts.run(host, command, { uid: UID.agent }, 60_000);
  }

  /** Resolves when every connected agent has applied the configuration. */
  async apply(yaml: string): Promise<void> {
    writeFileSync(`${this.hosts.directory}/resources.yaml`, yaml);
    await this.meshctl(
      "apply",
      "-f",
      `${this.hosts.directory}/resources.yaml`,
      "--wait",
      "--now",
      "--yes",
    );
  }

  remote(host: HostName, uid: number): Promise<Remote> {
    return this.hosts.remote(host, uid);
  }

  /**
   * Runs curl as the client on host a. Returns the body, status code and duration. Throws if curl
   * fails.
   */
  async curl(...args: readonly string[]): Promise<{ body: string; code: string; seconds: number }> {
    const out = ["-s", "-S", "-m", "20", "-w", "\n%{http_code} %{time_total}"];
    const limitMs = args.includes("-m")
      ? 20_000 + Number(args[args.indexOf("-m") + 1]) * 1_000
      : 20_000;
    const ran = await this.hosts.run("a", ["curl", ...out, ...args], { uid: UID.client }, limitMs);
    const at = ran.stdout.lastIndexOf("\n");
    const [code = "", seconds = ""] = ran.stdout.slice(at + 1).split(" ");
    if (ran.code !== 0) throw new Error(`curl ${args.join(" ")}: ${ran.stderr}${ran.stdout}`);
    return { body: ran.stdout.slice(0, at), code, seconds: Number(seconds) };
  }

  /** Runs test/e2e/programs/tagged-conversation.ts as the client, in its own process. */
  async taggedConversations(job: TaggedJob): Promise<Outcome> {
    const source = new URL("../programs/tagged-conversation.ts", import.meta.url).pathname;
    const command = ["node", await this.hosts.nodeProgram(source), JSON.stringify(job)];
    const { code, stdout, stderr } = await this.hosts.run(
      "a",
      command,
      { uid: UID.client },
      300_000,
    );
    if (code !== 0) throw new Error(`tagged conversations: ${stderr}`);
    return JSON.parse(stdout) as Outcome;
  }

  /**
   * Runs test/e2e/programs/hbone-client.ts on host c, which has no agent, with the client
   * workload's certificate.
   */
  async hbone(job: Omit<HboneJob, "host" | "certificates" | "keyPem">) {
    const source = new URL("../programs/hbone-client.ts", import.meta.url).pathname;
    const whole: HboneJob = { host: ADDRESS.b, ...this.clientKey(), ...job };
    const command = ["node", await this.hosts.nodeProgram(source), JSON.stringify(whole)];
    const { code, stdout, stderr } = await this.hosts.run("c", command, { uid: UID.outside });
    if (code !== 0) throw new Error(`hbone client: ${stderr}`);
    return JSON.parse(stdout) as HboneOutcome;
  }

  /**
   * The client workload's certificate and key, read from the state directory on a as a hostile root
   * could.
   */
  clientKey(): { readonly certificates: readonly string[]; readonly keyPem: string } {
    const path = `${this.stateOf("agent-a")}/identities/default@client.json`;
    const { certificates, keyPem } = JSON.parse(readFileSync(path, "utf8"));
    return { certificates, keyPem };
  }

  async status(host: Member): Promise<AgentStatus | undefined> {
    return this.#getAdmin<AgentStatus>(host, ADMIN_PATHS.status);
  }

  async isReady(host: Member): Promise<boolean> {
    const reply = await fetch(`http://agent${ADMIN_PATHS.ready}`, { unix: this.#socketOf(host) });
    return reply.ok;
  }

  async vipOf(service: string): Promise<{ vip4: string; vip6: string }> {
    const snapshot = await this.#getAdmin<Snapshot>("a", ADMIN_PATHS.snapshot);
    const found = snapshot?.services.find((one) => one.names.includes(service));
    if (found?.vip4 === undefined || found.vip6 === undefined)
      throw new Error(`agent a knows no service ${service}`);
    return { vip4: found.vip4, vip6: found.vip6 };
  }

  /** Sum of a metric's series that have all of these labels. */
  async metric(host: Member, name: string, ...labels: readonly string[]): Promise<number> {
    const reply = await fetch(`http://agent${ADMIN_PATHS.metrics}`, { unix: this.#socketOf(host) });
    const lines = (await reply.text()).split("\n");
    return lines
      .filter((line) => line.startsWith(name) && labels.every((label) => line.includes(label)))
      .reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }

  /** The agent's access record of a path, once it is written. */
  accessOf(host: Member, path: string): Promise<AccessLine> {
    return eventually(`access record of ${path}`, () =>
      this.log(`agent-${host}`)
        .split("\n")
        .filter((line) => line.startsWith('{"start_time"') && line.includes(path))
        .map((line) => JSON.parse(line) as AccessLine)
        .find((record) => record.path === path),
    );
  }

  /** The agent's access records of denials. */
  refusalsOf(host: Member): readonly AccessLine[] {
    return this.log(`agent-${host}`)
      .split("\n")
      .filter((line) => line.startsWith('{"start_time"') && line.includes('"decision_id"'))
      .map((line) => JSON.parse(line) as AccessLine);
  }

  /** Resident memory of an agent, in bytes. */
  rssOf(host: Member): number {
    const text = readFileSync(`/proc/${this.#agents.get(host)?.pid}/status`, "utf8");
    return Number(/^VmRSS:\s+(\d+)/m.exec(text)?.[1]) * 1024;
  }

  /** Open descriptors of an agent. */
  descriptorsOf(host: Member): number {
    return readdirSync(`/proc/${this.#agents.get(host)?.pid}/fd`).length;
  }

  /** Loads a data thread artificially for two seconds. The agent needs `--test-faults`. */
  async loadThread(host: Member, thread: number): Promise<void> {
    const path = `http://agent${ADMIN_PATHS.fault}?thread=${thread}&kind=busy`;
    const reply = await fetch(path, { unix: this.#socketOf(host), method: "PUT" });
    if (!reply.ok) throw new Error(`busy on ${host}: ${await reply.text()}`);
  }

  /** Limits the access log to errors, so that a long test does not fill the disk. */
  async logErrorsOnly(host: Member): Promise<void> {
    const path = `http://agent${ADMIN_PATHS.accessLog}?mode=errors`;
    const reply = await fetch(path, { unix: this.#socketOf(host), method: "PUT" });
    if (!reply.ok) throw new Error(`the access log of ${host}: ${await reply.text()}`);
  }

  log(name: string): string {
    const path = `${this.hosts.directory}/${name}.log`;
    return existsSync(path) ? readFileSync(path, "utf8") : "";
  }

  down(): Promise<void> {
    return this.hosts.down();
  }

  stateOf(name: string): string {
    return `${this.hosts.directory}/state-${name}`;
  }
  #filesOf(host: Member): readonly string[] {
    return ["--state-dir", this.stateOf(`agent-${host}`), "--admin-socket", this.#socketOf(host)];
  }
  #socketOf(host: Member): string {
    return `${this.stateOf(`agent-${host}`)}/admin.sock`;
  }
  #directoryFor(name: string, uid: number): string {
    mkdirSync(this.stateOf(name), { recursive: true, mode: 0o700 });
    chownSync(this.stateOf(name), uid, uid);
    return this.stateOf(name);
  }

  async #getAdmin<T>(host: Member, path: string): Promise<T | undefined> {
    try {
      const reply = await fetch(`http://agent${path}`, { unix: this.#socketOf(host) });
      return reply.ok ? ((await reply.json()) as T) : undefined;
    } catch {
      return undefined; // the agent is still starting
    }
  }
}
