// The machines of one simulated mesh: Consul, three config servers, the hosts, and a machine without
// an agent. They are installed as the guide says, with meshctl's own commands.
import { createHash } from "node:crypto";
import type { IncomingMessage, ServerResponse } from "node:http";
import { readBody } from "#agent/io/http-client.ts";
import { SimulatedConsul } from "./consul/consul.ts";
import { Machine } from "./kernel/machine.ts";
import { Network, type Observer } from "./kernel/network.ts";
import { current } from "./kernel/process.ts";
import { Scheduler } from "./kernel/scheduler.ts";
import { Service } from "./kernel/systemd.ts";
import { APPLIANCES, OUTSIDE } from "./place.ts";
import { http, net } from "./runtime/net.ts";
import { runMeshctl } from "./runtime/workers.ts";

export const UIDS = {
  root: 0,
  ironmesh: 900,
  web: 1_000,
  alice: 1_001,
  bob: 1_002,
  console: 1_003,
};
export const RESOLVER = "198.18.0.53";
export const SERVER_STATE = "/var/lib/ironmesh/server";
export const BUILDS = "/usr/libexec/ironmesh";
const ACCOUNTS = ["web", "alice", "bob", "edge"];

export interface MeshOptions {
  readonly seed: number;
  readonly agentOptions: readonly string[];
  readonly serverOptions: readonly string[];
}

export interface MeshEvents extends Observer {
  /** Receives each line of the trace. */
  onLine(line: string): void;
}

export interface CommandResult {
  /** The exit code, or what killed the command. */
  readonly status: number | string;
  readonly out: string;
  readonly err: string;
}

export class Mesh {
  readonly scheduler: Scheduler;
  readonly network: Network;
  readonly consul: Machine;
  readonly servers: readonly [Machine, Machine, Machine];
  readonly hosts: Machine[] = [];
  /** The operator works here, and its clients have no agent. */
  readonly outside: Machine;
  readonly appliances: readonly Machine[];
  readonly services = new Map<Machine, Service>();
  /** Further options for the next start of a host's agent. */
  readonly hostOptions = new Map<Machine, readonly string[]>();
  /** Applies to every second request. `lost` and `error` replace the response, after the request has had its effect. */
  consulFault: "lost" | "error" | "rejected" | "late" | undefined;
  readonly #options: MeshOptions;
  readonly #events: MeshEvents;
  readonly #digest = createHash("sha256");
  #build = "0.1.0";
  #consulData: SimulatedConsul | undefined;

  constructor(options: MeshOptions, events: MeshEvents) {
    this.#options = options;
    this.#events = events;
    this.scheduler = new Scheduler(options.seed);
    this.network = new Network(this.scheduler, {
      onUncaught: events.onUncaught,
      onPayload: (from, to, bytes) => {
        this.#digest.update(bytes);
        events.onPayload(from, to, bytes);
      },
    });
    const server = (i: number) => this.#addMachine(`server${i}`, `198.18.1.${i + 1}`);
    this.servers = [server(0), server(1), server(2)];
    this.consul = this.#addMachine("consul", "198.18.0.1");
    this.outside = this.#addMachine("outside", OUTSIDE);
    this.appliances = APPLIANCES.endpoints.map((address, i) =>
      this.#addMachine(`appliance${i}`, address),
    );
  }

  /** A hash of the trace and of every packet's payload. */
  get digest(): string {
    return this.#digest.copy().digest("hex").slice(0, 16);
  }

  get consulOptions(): string[] {
    return ["--registry", "consul", "--consul-address", `http://${this.consul.address}:8500`];
  }

  trace(source: string, text: string): void {
    for (const line of text.trimEnd().split("\n")) {
      const stamped = `${(this.scheduler.nowMs / 1_000).toFixed(3)} ${source}: ${line}`;
      this.#digest.update(stamped);
      this.#events.onLine(stamped);
    }
  }

  #addMachine(name: string, address: string): Machine {
    const machine = new Machine(name, address, this.network);
    const users = Object.entries(UIDS).map(([user, uid]) => `${user}:x:${uid}:${uid}::/:/bin/sh\n`);
    for (const file of ["/etc/passwd", "/etc/group"]) machine.disk.install(file, users.join(""));
    machine.disk.install("/etc/resolv.conf", `nameserver ${RESOLVER}\n`);
    machine.disk.install("/proc/self/mountinfo", "");
    for (const path of ["/run", "/root"]) machine.disk.createDirectories(path, 0o755, 0);
    this.installPackage(this.#build);
    return machine;
  }

  /** As with /etc/ironmesh/hold-upgrades, the agents keep their builds. */
  installPackage(build: string): void {
    this.#build = build;
    for (const { disk } of this.network.machines.values()) {
      disk.install(`${BUILDS}/builds/${build}/meshctl`, "");
      disk.install(`${BUILDS}/installed`, `builds/${build}`, "link");
    }
  }

  /** Runs a program now and after each boot. */
  addProgram(machine: Machine, user: keyof typeof UIDS, main: () => unknown): void {
    const start = () => void machine.spawn({ argv: [user], uid: UIDS[user], output() {} }, main);
    machine.units.add(start);
    if (machine.isOn) start();
  }

  /** Runs a command as root. Its arguments contain no spaces. */
  async meshctl(line: string, machine = this.outside): Promise<CommandResult> {
    if (!machine.isOn) return { status: "power", out: "", err: "" };
    this.trace(machine.name, `$ meshctl ${line}`);
    const printed = { out: "", err: "" };
    const output = (text: string, fd: number): void => {
      printed[fd === 1 ? "out" : "err"] += text;
      if (fd === 2 || !line.includes("-o json")) this.trace(machine.name, text);
    };
    const argv = ["/usr/bin/meshctl", ...line.split(" ")];
    const command = machine.spawn({ argv, uid: 0, env: { HOME: "/root" }, output }, runMeshctl);
    const status = await new Promise<number | string>((resolve) => command.once("exit", resolve));
    if (status !== 0) this.trace(machine.name, `exit ${status}`);
    return { status, ...printed };
  }

  /** Returns the command's output. Throws if it fails. */
  async require(line: string, machine = this.outside): Promise<string> {
    const { status, out, err } = await this.meshctl(line, machine);
    if (status !== 0) throw new Error(`meshctl ${line} ended with ${status}: ${err}${out}`);
    return out;
  }

  async untilReady(machine: Machine): Promise<boolean> {
    const isReady = () => this.services.get(machine)?.isReady === true;
    for (let ms = 0; ms < 30_000 && !isReady(); ms += 50) await this.scheduler.sleep(50);
    return isReady();
  }

  async startServers(): Promise<void> {
    this.addProgram(this.consul, "root", () => this.#serveConsul());
    const [first, ...others] = this.servers;
    await this.#startServer(first);
    for (const other of others) this.copyCa(first, other);
    await Promise.all(others.map((other) => this.#startServer(other)));
    const token = first.disk.get(`${SERVER_STATE}/operator-token`).bytes;
    for (const server of this.servers.toReversed())
      await this.require(this.loginCommand(server, token, server.name));
  }

  copyCa(from: Machine, to: Machine): void {
    for (const [name, { bytes }] of from.disk.get(`${SERVER_STATE}/ca`).entries)
      to.disk.install(`${SERVER_STATE}/ca/${name}`, bytes);
  }

  /** Writes the token on the operator's machine, and returns the command that makes it the current context. */
  loginCommand({ address }: Machine, token: string | Buffer, context: string): string {
    const hash = `${this.servers[0].disk.get(`${SERVER_STATE}/ca-sha256`).bytes}`.trim();
    this.outside.disk.install("/root/token", token);
    return `auth login https://${address}:15010 --ca-sha256 ${hash} --token-file /root/token --context ${context}`;
  }

  async #startServer(machine: Machine): Promise<void> {
    const options = [
      "--listen",
      "0.0.0.0:15010",
      ...this.consulOptions,
      ...this.#options.serverOptions,
    ];
    const argv = () => ["/usr/bin/meshctl", "server", "--advertise", machine.address, ...options];
    this.#enable(machine, {
      name: "ironmesh-server",
      uid: 0,
      restartMs: 500,
      watchdogMs: 20_000,
      argv,
    });
    await this.untilReady(machine);
  }

  #enable(
    machine: Machine,
    unit: Omit<ConstructorParameters<typeof Service>[1], "main" | "output">,
  ): void {
    const output = (text: string) => this.trace(machine.name, text);
    this.services
      .getOrInsert(machine, new Service(machine, { ...unit, output, main: runMeshctl }))
      .enable();
  }

  /** It has no app and no client, and no fault chooses it. */
  addTemporaryHost(): Machine {
    const number = this.network.machines.size;
    return this.#addMachine(`temporary${number}`, `198.18.3.${number}`);
  }

  addHost(): Machine {
    const host = this.#addMachine(`vm${this.hosts.length}`, `198.18.2.${this.hosts.length + 1}`);
    this.hosts.push(host);
    return host;
  }

  /** Returns whether the host has joined. It runs the app's `version`, if that is not "none". */
  async join(host: Machine, version: string): Promise<boolean> {
    const grants = ACCOUNTS.map((account) => `--service-account default/${account}`).join(" ");
    const labels = `--label clients=yes --label web=${version}`;
    const token = await this.meshctl(
      `host token create --host ${host.name} ${grants} ${labels} -o json`,
    );
    if (token.status !== 0) return false;
    host.disk.install("/root/token", JSON.parse(token.out).token);
    const joined = await this.meshctl(
      "join --token-file /root/token --no-service --no-check",
      host,
    );
    if (joined.status !== 0) return false;
    await this.startAgent(host);
    return true;
  }

  async startAgent(host: Machine): Promise<void> {
    const argv = (): string[] => {
      const pinned = host.disk.find("/var/lib/ironmesh/agent/build-pinned", false)?.bytes;
      return [
        `${pinned ?? "/usr/bin"}/meshctl`,
        "agent",
        ...this.#options.agentOptions,
        ...(this.hostOptions.get(host) ?? []),
      ];
    };
    this.#enable(host, {
      name: "ironmesh-agent",
      uid: UIDS.ironmesh,
      restartMs: 200,
      watchdogMs: 8_000,
      argv,
    });
    await this.untilReady(host);
  }

  /** Releases the programs' memory. The runtime keeps open HTTP/2 sessions, and they refer to this mesh. */
  shutDown(): void {
    for (const machine of this.network.machines.values()) {
      for (const process of machine.processes.values()) process.removeAllListeners();
      machine.powerOff();
      machine.disk.get("/").entries.clear();
    }
    this.services.clear();
    this.eraseConsul();
    this.scheduler.clock.clear();
  }

  /** Consul's next boot starts without data. */
  eraseConsul(): void {
    this.#consulData = undefined;
  }

  #serveConsul(): void {
    const timers = { after: (ms: number, task: () => void) => current().after(ms, task) };
    this.#consulData?.restart();
    this.#consulData ??= new SimulatedConsul({ clock: this.scheduler.clock, timers });
    const consul = this.#consulData;
    const server = http.createServer(async (request: IncomingMessage, response: ServerResponse) => {
      const { method = "", url = "" } = request;
      const closed = new AbortController();
      response.once("close", () => response.writableEnded || closed.abort());
      const body = await readBody(request, Number.POSITIVE_INFINITY).catch(() => undefined);
      if (body === undefined) return;
      const fault = this.consulFault && this.scheduler.random.unit() < 0.5 && this.consulFault;
      if (fault === "late") await current().sleep(this.scheduler.between(0, 8_000));
      const result =
        fault !== "rejected" &&
        (await consul.respond({ method, url, body, signal: closed.signal }));
      if (fault === "lost") request.socket.destroy();
      else if (fault === "error" || !result) response.writeHead(500).end("leadership lost");
      else response.writeHead(result.status, result.headers).end(result.body);
    });
    server.keepAliveTimeout = 0;
    net.createServer((socket) => server.emit("connection", socket)).listen(8_500);
  }
}
