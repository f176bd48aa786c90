// Sets up and tears down the whole demo: hosts, config server, agents, bookstore and port
// forwarders.

import { cpSync, existsSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  addressOf,
  type DemoHost,
  HOSTS,
  HTTP_PORT,
  hostNamed,
  hostOf,
  namespaceOf,
  RUN_DIRECTORY,
  SERVER_HOST,
  UID,
} from "#cli/demo/parts/layout.ts";
import { IS_ROOTLESS } from "#cli/demo/parts/privileges.ts";
import { agentDaemon, isAgentReady, joinHost, logInAsOperator, serverDaemon } from "./agents.ts";
import { consulDaemon, ON_CONSUL, untilConsulServes } from "./consul.ts";
import type { Daemon } from "./daemon.ts";
import type { DenoMesh } from "./deno.ts";
import { type Forwarder, openForwarder } from "./forwarder.ts";
import { Lab, privateDirectory, removeLab } from "./lab.ts";
import { Operator } from "./operator.ts";
import { partCommand, startPrograms, startResolver } from "./programs.ts";
import type { Progress } from "./progress.ts";
import { inboundTarget } from "./rootless.ts";
import { LOGS, logPath, writeRunDirectory } from "./run-directory.ts";
import { START_WITHIN_MS, until } from "./until.ts";
import { untilWholePage } from "./whole-page.ts";

/** The service accounts that a host may hold: exactly those of its programs in bookstore.yaml. */
export const grantOf = (host: DemoHost): readonly string[] =>
  host.programs.map((name) => `default/${name.replace(/-v[0-9]+$/, "")}`);

export type MakeDemo = (registry: "embedded" | "consul") => Demo;

export class Demo {
  readonly lab: Lab;
  readonly operator: Operator;
  readonly #progress: Progress;
  readonly #forwarders: Forwarder[] = [];
  /** Stop processes only through their Daemon, or they still count as running. */
  readonly server: Daemon;
  /** Extra options for the config server's next start. */
  serverOptions: readonly string[] = [];
  /** Extra options for the agents' next start. */
  agentOptions: readonly string[] = [];
  /** Stores the mesh's state, if the demo runs on Consul. */
  readonly consul: Daemon | undefined;
  /** The config server's port on this machine's 127.0.0.1. */
  serverPort = 0;
  readonly #agents: ReadonlyMap<string, Daemon>;
  /** The hosts' join tokens, all already used. */
  readonly tokens = new Map<string, string>();

  /**
   * For `contextsFile`, see Operator. `consul` is the path of a Consul executable to store the mesh
   * in. `deno` runs the mesh under Deno.
   */
  constructor(
    meshctl: readonly string[],
    progress: Progress,
    {
      contextsFile,
      consul,
      deno,
    }: {
      readonly contextsFile?: string;
      readonly consul?: string;
      readonly deno?: DenoMesh;
    } = {},
  ) {
    this.lab = new Lab(meshctl, consul, deno);
    this.operator = new Operator(meshctl, contextsFile);
    this.#progress = progress;
    this.consul = consul === undefined ? undefined : consulDaemon(this.lab);
    const onConsul = consul === undefined ? [] : ON_CONSUL;
    this.server = serverDaemon(this.lab, () => [...onConsul, ...this.serverOptions]);
    this.#agents = new Map(
      HOSTS.map((host) => [host.name, agentDaemon(this.lab, host, () => this.agentOptions)]),
    );
  }

  agentOn({ name }: DemoHost): Daemon {
    const agent = this.#agents.get(name);
    if (agent === undefined) throw new Error(`the demo has no host ${name}`);
    return agent;
  }

  /**
   * Starts everything, and waits for the first page with details and reviews. Returns its URL on
   * this machine.
   */
  async start(onLabUp: () => Promise<void> = () => Promise.resolve()): Promise<string> {
    const log = (text: string): void => {
      if (this.lab.isDown) throw new Error("the demo was interrupted");
      this.#progress.step(text);
    };
    log("cleaning up after an earlier demo");
    await removeLab();
    writeRunDirectory();
    log(`creating five hosts ${IS_ROOTLESS ? "on loopback addresses" : "behind a router"}`);
    await this.lab.up();
    await onLabUp();
    log("starting the config server and the bookstore");
    if (!IS_ROOTLESS) startResolver(this.lab);
    for (const host of HOSTS) startPrograms(this.lab, host);
    if (this.consul !== undefined) {
      log("starting Consul, and the config server on it");
      await this.consul.start();
      await untilConsulServes(this.lab);
    }
    await this.server.start();
    await this.#openServer();
    log("giving each host a join token, and declaring the bookstore");
    await this.operator.apply("bookstore.yaml");
    for (const host of HOSTS) {
      // The server never takes a loopback source address as a host's address.
      const address = IS_ROOTLESS ? addressOf(host) : undefined;
      this.tokens.set(
        host.name,
        await this.operator.createToken(host.name, grantOf(host), address),
      );
    }
    log("joining five hosts");
    await Promise.all(
      HOSTS.map((host) => joinHost(this.lab, host, this.tokens.get(host.name) ?? "")),
    );
    await Promise.all(HOSTS.map((host) => this.agentOn(host).start()));
    log("waiting for five agents to serve");
    await until("all agents to be ready", START_WITHIN_MS, async () =>
      (await Promise.all(HOSTS.map(isAgentReady))).every(Boolean),
    );
    await until("all agents to be in sync", START_WITHIN_MS, () => this.operator.areAllCurrent());
    log("requesting the first page");
    const { port } = await this.#openPage();
    const url = `http://127.0.0.1:${port}/productpage`;
    // The apps may still be starting, which is not the mesh's fault.
    await untilWholePage("the first page", url, START_WITHIN_MS);
    return url;
  }

  /** Copies the logs to a directory that outlives the demo. */
  keepLogs(): void {
    const directory = mkdtempSync(join(tmpdir(), "ironmesh-demo-logs-"));
    cpSync(LOGS, directory, { recursive: true });
    this.#progress.line(`all logs: ${directory}`);
  }

  async stop(): Promise<void> {
    for (const forwarder of this.#forwarders) forwarder.close();
    await this.lab.down();
    await removeLab(); // removes anything that a concurrent start created
  }

  /** Forwards the config server to this machine's 127.0.0.1, and logs the operator in. */
  async #openServer(): Promise<void> {
    const target = `${addressOf(hostNamed(SERVER_HOST))}:15010`;
    const { port } = await this.#bridge(hostNamed(SERVER_HOST), "server", target, 15010);
    this.serverPort = port;
    await logInAsOperator(this.operator, port);
  }

  #openPage(): Promise<Forwarder> {
    // Use the host's own address rather than 127.0.0.1, like a client on another host.
    const { host, port } = inboundTarget(hostOf("productpage"));
    const target = `${host}:${port}`;
    return this.#bridge(hostOf("productpage"), "page", target, HTTP_PORT);
  }

  async #bridge(
    host: DemoHost,
    name: string,
    target: string,
    preferredPort: number,
  ): Promise<Forwarder> {
    const directory = await privateDirectory(
      `${RUN_DIRECTORY}/${host.name}/bridge-${name}`,
      UID.bystander,
    );
    const socket = `${directory}/sock`;
    this.lab.spawn(namespaceOf(host), partCommand(this.lab, "relay", [`${socket}=${target}`]), {
      uid: UID.bystander,
      log: logPath(`bridge-${name}`),
    });
    await until(`the relay to ${name}`, START_WITHIN_MS, () => Promise.resolve(existsSync(socket)));
    const forwarder = await openForwarder(preferredPort, socket);
    this.#forwarders.push(forwarder);
    return forwarder;
  }
}
