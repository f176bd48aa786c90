// The fault test's mesh: one STRICT service with an instance on each of the hosts a and b. Every
// process has its own clock, and each agent its own small disk.
import { spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { isRunning } from "#agent/io/host-files.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, eventually, type HostName } from "#test/support/hosts/hosts.ts";
import { WrongClocks } from "#test/support/hosts/wrong-clocks.ts";
import { type CallRecord, PORTS } from "./checksums.ts";

export type Target = Member | "server";
const MEMBERS = ["a", "b"] as const;
const APP_UID = UID.versionOne;
const DAY_SECONDS = 86_400;

const workload = (host: Member, account: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: sums-${host}, labels: { app: sums } }
spec:
  hosts: [${host}]
  serviceAccount: ${account}
  process: { uid: ${APP_UID} }
  services:
    - name: sums
      ports:
        - { port: ${PORTS.http1}, protocol: HTTP }
        - { port: ${PORTS.http2}, protocol: HTTP2 }
        - { port: ${PORTS.grpc}, protocol: GRPC }
        - { port: ${PORTS.tcp}, protocol: TCP }
---`;

/** Without retries, because the default ones may repeat a gRPC call. */
const routeWith = (timeoutSeconds: number): string => `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: sums }
spec:
  hosts: [sums]
  http: [{ route: [{ destination: { host: sums } }], retries: { attempts: 0 }, timeout: ${timeoutSeconds}s }]
`;

const RESOURCES = `${workload("a", "client")}${workload("b", "backend")}
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: sums }
spec:
  selector: { matchLabels: { app: sums } }
  rules: [{ from: [{ source: { serviceAccounts: [default/client] } }] }]
---${routeWith(60)}`;

/** `allowed` may call the service. `guest` runs on a member outside any workload; `stranger` has no agent. */
export type ClientName = "allowed" | "guest" | "stranger";

export class FaultLab {
  readonly mesh: Mesh;
  readonly #clocks: WrongClocks;
  readonly #pids = new Map<Target | `app-${Member}`, number>();
  #changes = 0;

  private constructor(mesh: Mesh) {
    this.mesh = mesh;
    this.#clocks = new WrongClocks(mesh.hosts.directory);
  }

  /** The agent on `denoHost` runs under Deno. */
  static async up(
    backend: "nft" | "iptables",
    certificateSeconds = 30,
    denoHost?: Member,
  ): Promise<FaultLab> {
    const mesh = await Mesh.up({
      agentArgs: ["--redirect", backend, "--drain-timeout", "2s"],
      serverArgs: ["--certificate-lifetime", `${certificateSeconds}s`],
      prepare: async ({ directory }) => {
        for (const host of MEMBERS) {
          const state = `${directory}/state-agent-${host}`;
          mkdirSync(state);
          await runOrThrow(["mount", "-t", "tmpfs", "-o", "size=8m,mode=700", "im-state", state]);
        }
      },
    });
    const lab = new FaultLab(mesh);
    await mesh.apply(RESOURCES);
    if (denoHost !== undefined) mesh.useDeno(denoHost);
    for (const target of ["server", ...MEMBERS] as const) {
      await mesh.kill(target);
      lab.start(target);
    }
    for (const host of MEMBERS) {
      await lab.startApp(host);
      await mesh.untilServing(host);
    }
    return lab;
  }

  async down(): Promise<void> {
    for (const host of MEMBERS) spawnSync("umount", ["--lazy", this.mesh.stateOf(`agent-${host}`)]);
    await this.mesh.down();
  }

  start(target: Target): void {
    const env = this.#clocks.envOf(target);
    const child =
      target === "server" ? this.mesh.startServer(env) : this.mesh.startAgent(target, env);
    this.#pids.set(target, child.pid ?? 0);
  }

  async startApp(host: Member): Promise<void> {
    const command = ["node", await this.#program("checksum-app.ts"), host];
    const child = this.mesh.hosts.spawn(host, command, { uid: APP_UID, log: `sums-${host}` });
    this.#pids.set(`app-${host}`, child.pid ?? 0);
  }

  async startClient(name: ClientName, pauseMs: number, targets: readonly string[]): Promise<void> {
    const command = [
      "node",
      await this.#program("checksum-client.ts"),
      name,
      `${pauseMs}`,
      ...targets,
    ];
    const uid = { allowed: UID.client, guest: UID.unmanaged, stranger: UID.outside }[name];
    this.mesh.hosts.spawn(name === "stranger" ? "c" : "a", command, { uid, log: name });
  }

  #program(file: string): Promise<string> {
    return this.mesh.hosts.nodeProgram(new URL(file, import.meta.url).pathname);
  }

  /** Throws if the process has exited, which no process may do by itself. */
  signal(name: Target | `app-${Member}`, signal: NodeJS.Signals): void {
    const pid = this.#pids.get(name);
    if (pid === undefined || !isRunning(pid)) throw new Error(`${name} has exited by itself`);
    process.kill(pid, signal);
  }

  async stop(name: Target | `app-${Member}`, signal: "SIGKILL" | "SIGTERM"): Promise<void> {
    const pid = this.#pids.get(name) ?? 0;
    this.signal(name, signal);
    await eventually(`${name} exits after ${signal}`, () => !isRunning(pid));
  }

  /** An agent that waits for a server, because it has lost its snapshot, may refuse to upgrade. */
  async upgrade(host: Member): Promise<void> {
    const status = () => eventually(`agent ${host} responds`, () => this.mesh.status(host));
    const { version } = await status();
    const { code, stderr } = await this.mesh.upgrade(host);
    if (code !== 0 && version !== undefined) throw new Error(`upgrade of ${host}: ${stderr}`);
    this.#pids.set(host, (await status()).pid);
  }

  /** Runs a shell script as root. */
  async sh(host: HostName, script: string): Promise<void> {
    const { code, stderr } = await this.mesh.hosts.run(host, ["sh", "-ec", script], { uid: 0 });
    if (code !== 0) throw new Error(`${script} on ${host}: ${stderr}`);
  }

  async shiftClock(target: Target, days: number, forMs: number): Promise<void> {
    this.#clocks.set(target, days * DAY_SECONDS);
    await sleep(forMs);
    this.#clocks.set(target, 0);
  }

  async fillDisk(host: Member, forMs: number): Promise<void> {
    const file = `${this.mesh.stateOf(`agent-${host}`)}/filler`;
    spawnSync("dd", ["if=/dev/zero", `of=${file}`, "bs=4k"]);
    await sleep(forMs);
    rmSync(file);
  }

  truncateSnapshot(host: Member): void {
    const directory = `${this.mesh.stateOf(`agent-${host}`)}/snapshot`;
    for (const file of readdirSync(directory)) truncateSync(`${directory}/${file}`);
  }

  /** Another fault may make the change fail. */
  async changeRoute(): Promise<void> {
    const file = `${this.mesh.hosts.directory}/route-${++this.#changes}.yaml`;
    writeFileSync(file, routeWith(60 + this.#changes));
    await this.mesh.operate("apply", "-f", file, "--now", "--yes");
  }

  /** The calls of a client that have ended so far. */
  callsOf(name: ClientName): readonly CallRecord[] {
    return linesOf(this.mesh.log(name)).map((line) => JSON.parse(line) as CallRecord);
  }

  /** The id of each request that an app has run. */
  get runs(): readonly string[] {
    return MEMBERS.flatMap((host) => linesOf(this.mesh.log(`sums-${host}`)));
  }

  /** The targets of a client on a member: the service's name, and the instance on b. */
  static readonly TARGETS = ["sums", ADDRESS.b] as const;
}

const linesOf = (text: string): readonly string[] => text.split("\n").slice(0, -1);
