// The state of one run, which its faults and actions share.
import { App } from "./app.ts";
import type { Client } from "./calls.ts";
import { runClient } from "./client.ts";
import { type Invariant, Invariants } from "./invariants.ts";
import type { Machine } from "./kernel/machine.ts";
import { Mesh, type MeshOptions } from "./mesh.ts";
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

export interface Setup extends MeshOptions {
  readonly hosts: number;
  /** The app runs on this many hosts, from the second on. The second of them has version v2. */
  readonly endpoints: number;
  /** The status of v2's HTTP responses. */
  readonly v2Status: number;
  /** One-way. */
  readonly delayMs: number;
  readonly features: readonly VariantName[];
  readonly clients: readonly Client[];
}

export interface Violation {
  readonly invariant: Invariant;
  readonly message: string;
}

/** A bug of the product, a gap in a stand-in, a wrong command line, or an agent that gave up. */
const BUG =
  /"bug":|internal error|TypeError|is not a function|the simulat|: exit 2$|agent ended: [1-9]/;
const EJECTION = /"endpoint ejected".*"endpoint":"([\d.]+):(\d+).*"forMs":(\d+)/;

export class World {
  readonly setup: Setup;
  readonly mesh: Mesh;
  readonly model: Model;
  readonly invariants: Invariants;
  readonly endpoints: readonly Machine[];
  /** Resolves with the first one. */
  readonly violation = Promise.withResolvers<Violation>();
  /** The HTTP status that the app gives while its host runs that build of the agent. */
  readonly builds = new Map<string, number>();
  /** The last stored change, and what its undo restores. */
  lastChange: { readonly version: number; readonly before: ReadonlySet<VariantName> } | undefined;
  areClientsStopped = false;
  /** The faults that have begun. */
  readonly faults: Promise<unknown>[] = [];

  constructor(setup: Setup, onLine: (line: string) => void) {
    this.setup = setup;
    this.mesh = new Mesh(setup, {
      onPayload: (from, to, bytes) => this.invariants.onPayload(from, to, bytes),
      onUncaught: this.onUncaught,
      onLine: (line) => {
        onLine(line);
        const [, address = "", port, forMs] = EJECTION.exec(line) ?? [];
        const ejected = this.mesh.network.machines.get(address);
        if (ejected !== undefined) this.invariants.onEjection(ejected, Number(port), Number(forMs));
        if (BUG.test(line)) this.fail("bug", line);
      },
    });
    this.mesh.network.delayMs = setup.delayMs;
    for (let i = 0; i < setup.hosts; i++) this.mesh.addHost();
    this.endpoints = this.mesh.hosts.slice(1, 1 + setup.endpoints);
    const defaults = [...VARIANTS.keys()].filter(isDefault);
    const chosen = [...defaults, ...setup.features.filter((name) => this.supports(name))];
    this.model = new Model(this.mesh.scheduler, [
      ...new Map(chosen.map((name) => [kindOf(name), name])).values(),
    ]);
    this.invariants = new Invariants(this);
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

  fail(invariant: Invariant, message: string): void {
    this.violation.resolve({ invariant, message });
  }

  readonly onUncaught = (error: unknown): void =>
    this.fail("bug", `${(error as Error | undefined)?.stack ?? error}`);

  /** A Rollout needs both versions. */
  supports(name: VariantName): boolean {
    return name !== "Rollout/v2" || this.endpoints.length > 1;
  }

  versionOn(host: Machine): string {
    if (!this.endpoints.includes(host)) return "none";
    return host === this.endpoints[1] ? "v2" : "v1";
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
    for (const host of this.endpoints) mesh.addProgram(host, "web", () => this.startApp(host));
    await Promise.all(mesh.hosts.map((host) => mesh.join(host, this.versionOn(host))));
    const features = model.held.flatMap(({ name }) => (isAbsent(name) ? [] : documentOf(name)));
    await mesh.require(
      `apply -f ${this.write("mesh", [...workloads(), ...features])} --yes --wait`,
    );
    await this.sleep(Model.PUSH_MS);
    for (const client of this.setup.clients) this.addClient(client);
    const update = (): void => {
      model.update();
      const isAnyOn = mesh.hosts.some(({ isOn }) => isOn);
      mesh.scheduler.after(isAnyOn ? 500 : 20_000, update);
    };
    update();
  }

  startApp(host: Machine): App {
    return new App(this.invariants, () => this.#statusOn(host));
  }

  #statusOn(host: Machine): number {
    const build = this.mesh.services.get(host)?.main?.options.argv[0]?.split("/").at(-2);
    const status = this.builds.get(build ?? "") ?? 200;
    return status === 200 && this.versionOn(host) === "v2" ? this.setup.v2Status : status;
  }

  addClient(client: Client): void {
    const { mesh, endpoints, invariants: log } = this;
    const { as, host } = client;
    const run = (target?: Machine) => () =>
      Array.from({ length: client.connections }, () =>
        runClient(client, {
          log,
          address: target?.address,
          isStopped: () => this.areClientsStopped,
        }),
      );
    if (as === "gateway") mesh.addProgram(mesh.outside, "root", run(mesh.hosts[0]));
    else if (as === "plaintext")
      mesh.addProgram(mesh.outside, "root", run(endpoints[host % endpoints.length]));
    else mesh.addProgram(mesh.hosts[host % mesh.hosts.length] as Machine, as, run());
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
