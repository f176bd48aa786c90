// The state of one run, which its faults and actions share.

import { Appliances } from "./appliances.ts";
import type { Client } from "./calls.ts";
import { Database } from "./database.ts";
import { type Invariant, Invariants } from "./invariants.ts";
import type { Machine } from "./kernel/machine.ts";
import type { Process } from "./kernel/process.ts";
import { TcpSocket } from "./kernel/tcp.ts";
import { Mesh, type MeshOptions, UIDS } from "./mesh.ts";
import { Model } from "./model.ts";
import {
  documentOf,
  isAbsent,
  isDefault,
  kindOf,
  VARIANTS,
  type VariantName,
  workloads,
} from "./resources.ts";
import { App } from "./traffic/app.ts";
import type { Behavior } from "./traffic/behaviors.ts";
import { runClient } from "./traffic/client.ts";
import { Trials } from "./trials/trials.ts";

export interface Setup extends MeshOptions {
  readonly hosts: number;
  /** The app runs on this many hosts, from the second on. The second of them has version v2. */
  readonly endpoints: number;
  /** The status of v2's HTTP responses. */
  readonly v2Status: number;
  /** One-way. */
  readonly delayMs: number;
  /** Slows the hosts' data threads, so that their schedulers defer work. See Machine. Default: 0. */
  readonly stepMsMax?: number;
  readonly features: readonly VariantName[];
  /** Default: none. */
  readonly behaviors?: readonly Behavior[];
  readonly clients: readonly Client[];
}

export interface Violation {
  readonly invariant: Invariant;
  readonly message: string;
}

/** A bug of the product, a gap in a stand-in, a wrong command line, or an agent that gave up. */
const BUG =
  /"bug":|internal error|TypeError|is not a function|the simulat|: exit 2$|agent ended: [1-9]/;

export class World {
  readonly setup: Setup;
  readonly mesh: Mesh;
  readonly model: Model;
  readonly invariants: Invariants;
  readonly database: Database;
  readonly endpoints: Machine[];
  readonly appliances = new Appliances(this);
  readonly trials = new Trials(this);
  /** Resolves with the first one. */
  readonly violation = Promise.withResolvers<Violation>();
  /** The HTTP status that the app gives while its host runs that build of the agent. */
  readonly builds = new Map<string, number>();
  areClientsStopped = false;
  /** They run in the healed mesh. */
  readonly finalChecks = new Map<string, () => Promise<unknown>>();
  /** The faults that have begun. */
  readonly faults: Promise<unknown>[] = [];

  constructor(setup: Setup, onLine: (line: string) => void) {
    this.setup = setup;
    this.mesh = new Mesh(setup, {
      onPayload: (from, to, bytes) => {
        this.invariants.onPayload(from, to, bytes);
        this.trials.onPayload(from, to, bytes);
      },
      onUncaught: this.onUncaught,
      onLine: (line) => {
        onLine(line);
        this.appliances.onLine(line);
        this.trials.onLine(line);
        if (BUG.test(line)) this.fail("bug", line);
      },
    });
    this.mesh.network.delayMs = setup.delayMs;
    for (let i = 0; i < setup.hosts; i++) this.mesh.addHost().stepMsMax = setup.stepMsMax ?? 0;
    this.endpoints = this.mesh.hosts.slice(1, 1 + setup.endpoints);
    const defaults = [...VARIANTS.keys()].filter(isDefault);
    const chosen = [...defaults, ...setup.features.filter((name) => this.supports(name))];
    this.model = new Model(this.mesh.scheduler, [
      ...new Map(chosen.map((name) => [kindOf(name), name])).values(),
    ]);
    this.invariants = new Invariants(this);
    this.database = new Database(this);
  }

  get nowMs(): number {
    return this.mesh.scheduler.nowMs;
  }

  sleep(ms: number): Promise<void> {
    return this.mesh.scheduler.sleep(ms);
  }

  async untilFaultsEnd(): Promise<void> {
    for (const fault of this.faults) await fault;
  }

  /** Resolves when the host's agent has a session with a server, or the host is removed. */
  async untilConnected(host: Machine): Promise<void> {
    const status = async () => (await this.mesh.meshctl("status --agent -o json", host)).out;
    for (let seconds = 1; !this.model.removed.has(host); seconds++) {
      await this.sleep(1_000 * seconds);
      if (/"isConnected": *true/.test(await status())) return;
      if (seconds === 30) this.fail("healing", `${host.name} does not reconnect`);
    }
  }

  fail(invariant: Invariant, message: string): void {
    this.violation.resolve({ invariant, message });
  }

  readonly onUncaught = (error: unknown): void =>
    this.fail("bug", `${(error as Error | undefined)?.stack ?? error}`);

  /** A Rollout needs both versions. */
  supports(name: VariantName): boolean {
    return name !== "Rollout/v2" || this.setup.endpoints > 1;
  }

  versionOn(host: Machine): string {
    if (!this.endpoints.includes(host)) return "none";
    return host === this.endpoints[1] && this.setup.endpoints > 1 ? "v2" : "v1";
  }

  /** Writes the documents on the operator's machine, and returns their file. */
  write(name: string, documents: readonly object[]): string {
    const path = `/root/${name}.yaml`;
    this.mesh.outside.disk.install(
      path,
      documents.map((one) => JSON.stringify(one)).join("\n---\n"),
    );
    return path;
  }

  async start(): Promise<void> {
    const { mesh, model } = this;
    await mesh.startServers();
    this.appliances.start();
    for (const host of [...this.endpoints, mesh.outside])
      mesh.addProgram(host, "web", () => this.startApp(host));
    await Promise.all(mesh.hosts.map((host) => mesh.join(host, this.versionOn(host))));
    const features = model.held.flatMap(({ name }) => (isAbsent(name) ? [] : documentOf(name)));
    await mesh.require(
      `apply -f ${this.write("mesh", [...workloads(), ...features])} --now --yes --wait`,
    );
    await this.sleep(Model.PUSH_MS);
    for (const client of this.setup.clients) this.addClient(client);
    mesh.addProgram(this.machine("vm0"), "alice", () => this.database.runClient());
    const update = (): void => {
      model.update();
      this.invariants.checkDelays();
      this.database.checkWrites();
      const isAnyOn = mesh.hosts.some(({ isOn }) => isOn);
      mesh.scheduler.after(isAnyOn ? 500 : 20_000, update);
    };
    update();
  }

  /** Installs a package on every machine. Under its agent, the app responds with `status`. */
  installBuild(status: number): string {
    const build = `0.1.${this.builds.size + 1}`;
    this.builds.set(build, status);
    this.mesh.installPackage(build);
    return build;
  }

  startApp(host: Machine): App {
    this.database.serve(host);
    return new App(this.invariants, () => this.#statusOn(host));
  }

  appOn(host: Machine): Process | undefined {
    return [...host.processes.values()].find(({ options }) => options.uid === UIDS.web);
  }

  killApp(host: Machine): void {
    const app = this.appOn(host);
    for (const file of app?.files ?? []) if (file instanceof TcpSocket) file.reset();
    app?.exit("SIGKILL");
  }

  #statusOn(host: Machine): number {
    const build = this.mesh.services.get(host)?.main?.options.argv[0]?.split("/").at(-2);
    const status = this.builds.get(build ?? "") ?? 200;
    return status === 200 && this.versionOn(host) === "v2" ? this.setup.v2Status : status;
  }

  addClient(client: Client): void {
    const { mesh, setup } = this;
    const { as, host, connections } = client;
    const deps = {
      log: this.invariants,
      behaviors: setup.behaviors ?? [],
      gateway: this.machine("vm0"),
      endpoints: this.endpoints.slice(0, setup.endpoints),
      outside: mesh.outside,
      isStopped: () => this.areClientsStopped,
      fail: (message: string) => this.fail("healing", message),
    };
    const run = () => Array.from({ length: connections }, () => runClient(client, deps));
    if (as === "gateway" || as === "plaintext") mesh.addProgram(mesh.outside, "root", run);
    else mesh.addProgram(this.machine(`vm${host}`), as, run);
  }

  powerOff(machine: Machine): void {
    machine.powerOff();
    const { open } = this.invariants;
    for (const call of open) if (call.flow.machine === machine) open.delete(call);
  }

  /** A host's number wraps around, so that a step stays valid in a smaller mesh. */
  machine(name: string): Machine {
    const { hosts, network } = this.mesh;
    return ([...network.machines.values()].find((one) => one.name === name) ??
      hosts[Number(name.slice(2)) % hosts.length]) as Machine;
  }
}
