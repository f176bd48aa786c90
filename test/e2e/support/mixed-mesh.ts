// A mesh whose server, agents and CLI each run the previous release or this one, under steady
// traffic of every kind. It begins entirely on the previous release.
import { expect } from "bun:test";
import { rmSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { VERSION } from "#agent/base/release.ts";
import type { HeldStream } from "#test/e2e/programs/held-streams.ts";
import type { SteadyCall } from "#test/e2e/programs/steady-calls.ts";
import { ADDRESS, eventually, type HostName, type Hosts } from "#test/support/hosts/hosts.ts";
import { buildExecutable } from "#test/support/releases/git-builds.ts";
import { PREVIOUS } from "#test/support/releases/previous.ts";
import { addAccessGateway, Laptop } from "./laptop.ts";
import { type Member, Mesh } from "./mesh.ts";
import { BACKEND, PEERS, UID, VERSIONS } from "./ports.ts";
import { HELD_STREAMS, StreamHolder } from "./stream-holder.ts";

export type Release = "previous" | "current";
export const VERSION_OF = { previous: PREVIOUS.version, current: VERSION };
const executableOf = (release: Release): string =>
  release === "current" ? "dist/meshctl" : buildExecutable(PREVIOUS.commit);

const WITHIN_MS = 60_000;
const INSTANCES = { one: UID.versionOne, two: UID.versionTwo };

const instance = (name: keyof typeof INSTANCES): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${INSTANCES[name]} }
  probe: { httpGet: { port: ${VERSIONS[name]}, path: /health }, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 1 }
  services:
    - { name: probed, ports: [{ port: 80, targetPort: ${VERSIONS[name]}, protocol: HTTP }] }
    - { name: echo, ports: [{ port: 7, targetPort: ${VERSIONS[name]}, protocol: UDP }] }
---`;

const RESOURCES = `${instance("one")}${instance("two")}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: rpc }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.grpc} }
  services: [{ name: rpc, ports: [{ port: ${PEERS.grpc}, protocol: GRPC }] }]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default, namespace: istio-system }
spec: { mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: backend }
spec:
  selector: { matchLabels: { app: backend } }
  rules:
    - from: [{ source: { principals: ["*/ns/default/sa/client"] } }]
      to: [{ operation: { notPaths: [/secret] } }]
    - from: [{ source: { principals: ["*/ns/default/sa/client", "user:ann"] } }]
      to: [{ operation: { ports: ["${BACKEND.echo}"] } }]
`;

const CLIENT_CALLS: readonly SteadyCall[] = [
  { name: "http", kind: "http", host: "web", port: 80 },
  { name: "pooled", kind: "http", host: "web", port: 80, isReused: true },
  { name: "probed", kind: "http", host: "probed", port: 80, isReused: true },
  { name: "denied", kind: "http", host: "web", port: 80, path: "/secret", status: 403 },
  { name: "tcp", kind: "tcp", host: "raw", port: 9000 },
  { name: "udp", kind: "udp", host: "echo", port: 7 },
  { name: "udp-flow", kind: "udp", host: "echo", port: 7, isReused: true },
];
const CLIENT_STREAMS: readonly HeldStream[] = [
  { name: "tcp", kind: "tcp", host: "raw", port: 9000 },
  { name: "upload", kind: "http", host: "web", port: 80 },
  { name: "grpc", kind: "grpc", host: "rpc", port: PEERS.grpc },
];

export class MixedMesh {
  readonly mesh: Mesh;
  readonly #calls: SteadyCall[] = [];
  readonly #holders: StreamHolder[] = [];
  #changes = 0;

  private constructor(mesh: Mesh) {
    this.mesh = mesh;
  }

  static async up(serverArgs: readonly string[] = [], prepare?: (hosts: Hosts) => Promise<void>) {
    const mesh = await Mesh.up({
      serverArgs,
      prepare: async (hosts, starting) => {
        const link = (name: string) => hosts.publicDir.link(executableOf("previous"), name);
        link("meshctl");
        for (const name of ["a", "b", "server"] as const)
          starting.useCommand(name, [link(`meshctl-${name}`)]);
        await prepare?.(hosts);
      },
    });
    return new MixedMesh(mesh);
  }

  /** Starts the apps, a port-forward of each release, and all clients. */
  async startTraffic(): Promise<void> {
    const { mesh } = this;
    const app = await this.#program("probed-app");
    for (const name of ["one", "two"] as const) {
      const command = [...app, name, `${VERSIONS[name]}`, this.#path(`unready-${name}`)];
      mesh.hosts.spawn("b", command, { uid: INSTANCES[name], log: name });
    }
    const rpc = [...(await this.#program("grpc-peer")), "serve", `${PEERS.grpc}`];
    mesh.hosts.spawn("b", rpc, { uid: UID.grpc, log: "rpc" });
    // A gateway of 0.1.0 resets its tunnels to another host that is starved of CPU for a second.
    await addAccessGateway(mesh, "b");
    await mesh.apply(RESOURCES);
    await eventually("the gRPC server listens", () => mesh.log("rpc").includes("serving"));
    const isUp = async () => (await mesh.curl("http://probed/")).code === "200";
    await eventually("an instance passes its probe", isUp, WITHIN_MS);
    await new Laptop(mesh, "ann").logIn("ann");
    const forwarded = await Promise.all(
      (["previous", "current"] as const).map(async (release) => {
        const laptop = new Laptop(mesh, "ann", {}, [this.#install(release, `laptop-${release}`)]);
        const [port = 0] = (await laptop.forward("raw", ":9000")).ports;
        return { name: `forward-${release}`, kind: "tcp", host: "127.0.0.1", port } as const;
      }),
    );
    const stranger = {
      name: "stranger",
      kind: "closed",
      host: ADDRESS.b,
      port: BACKEND.http,
    } as const;
    await this.#startClients("a", UID.client, CLIENT_CALLS, CLIENT_STREAMS);
    await this.#startClients("c", UID.outside, [...forwarded, stranger], forwarded);
  }

  async #startClients(
    host: HostName,
    uid: number,
    calls: readonly SteadyCall[],
    streams: readonly HeldStream[],
  ): Promise<void> {
    const { hosts } = this.mesh;
    const [stop, log] = [this.#path("stop"), `streams-${host}`];
    const holder = new StreamHolder(streams, stop, () => this.mesh.log(log));
    hosts.spawn(host, ["node", await hosts.nodeProgram(HELD_STREAMS), holder.job], { uid, log });
    const command = [...(await this.#program("steady-calls")), JSON.stringify({ calls, stop })];
    hosts.spawn(host, command, { uid, log: "calls" });
    this.#holders.push(holder);
    this.#calls.push(...calls);
  }

  /** Resolves when each kind of call has succeeded again, and each stream has echoed. */
  async expectTraffic(): Promise<void> {
    const before = this.#calls.map(({ name }) => [name, this.#replies(name).length] as const);
    const hasGrown = () => before.every(([name, count]) => this.#replies(name).length > count + 2);
    await eventually("all calls go on", () => this.#failures.length > 0 || hasGrown(), WITHIN_MS);
    expect(this.#failures).toEqual([]);
    await Promise.all(this.#holders.map((holder) => holder.expectAlive()));
  }

  /** An instance fails its probe and gets no more calls, and then returns. */
  async expectProbes(): Promise<void> {
    const file = this.#path("unready-two");
    const latest = () => new Set(this.#replies("probed").slice(-12));
    await eventually("both instances serve", () => latest().size === 2, WITHIN_MS);
    writeFileSync(file, "");
    await eventually("the unready instance is left out", () => !latest().has("two"), WITHIN_MS);
    rmSync(file);
    await eventually("the instance returns", () => latest().has("two"), WITHIN_MS);
  }

  /** Ends all streams and calls cleanly. None may have failed since the start. */
  async endTraffic(): Promise<void> {
    await Promise.all(this.#holders.map((holder) => holder.end()));
    const hasEnded = ({ name }: SteadyCall) => this.mesh.log("calls").includes(`${name} ended\n`);
    await eventually("the last calls end", () => this.#calls.every(hasEnded), WITHIN_MS);
    expect(this.#failures).toEqual([]);
  }

  /** Selects the executable of `mesh.meshctl()` and the other commands. */
  useCli(release: Release): void {
    this.#install(release, "meshctl");
  }

  /** Restarts the server, and resolves when both agents are connected again. */
  async switchServer(release: Release): Promise<void> {
    await this.mesh.kill("server", "SIGTERM");
    this.#install(release, "meshctl-server");
    const starts = () => this.mesh.log("server").split(/^config server /m).length;
    const before = starts();
    this.mesh.startServer();
    await eventually("the server starts", () => starts() > before, WITHIN_MS);
    await this.untilConnected();
  }

  /** Starts the previous release's server on the store, and returns how it ends. */
  async startPreviousServer() {
    await this.mesh.kill("server", "SIGTERM");
    this.#install("previous", "meshctl-server");
    const before = this.mesh.log("server").length;
    const server = this.mesh.startServer();
    await eventually("the server exits", () => server.exitCode !== null, WITHIN_MS);
    return { code: server.exitCode, output: this.mesh.log("server").slice(before) };
  }

  /** Installs the release on the host, and runs its `meshctl upgrade` as root. */
  upgradeAsRoot(host: Member, ...args: readonly string[]) {
    const admin = ["--admin", `${this.mesh.stateOf(`agent-${host}`)}/admin.sock`];
    const command = [this.#install("current", `meshctl-${host}`), "upgrade", ...admin, ...args];
    return this.mesh.hosts.run(host, command, { uid: 0 }, WITHIN_MS);
  }

  /** Upgrades the agent in place, or rolls it back. */
  async switchAgent(host: Member, release: Release): Promise<void> {
    this.#install(release, `meshctl-${host}`);
    const { code, stderr } = await this.mesh.upgrade(host);
    expect(`${code} ${stderr}`).toBe("0 ");
    expect((await this.mesh.untilServing(host)).agentVersion).toBe(VERSION_OF[release]);
    await this.untilConnected();
  }

  async status(): Promise<MeshStatus> {
    return JSON.parse(await this.mesh.meshctl("status", "-o", "json"));
  }

  /** Resolves when the server shows each agent with its release and the latest configuration. */
  async untilConnected(): Promise<void> {
    const running = await Promise.all([this.mesh.status("a"), this.mesh.status("b")]);
    const isCurrent = async () => {
      const { hosts, version } = await this.status();
      return hosts.every(
        (host, i) =>
          host.isConnected &&
          host.ackedVersion === version &&
          host.agentVersion === running[i]?.agentVersion,
      );
    };
    await eventually("both agents are connected", isCurrent, WITHIN_MS);
  }

  /** Applies a change of live calls in stages. It must be promoted, on the evidence of the agents. */
  async expectStagedChange(...args: readonly string[]): Promise<void> {
    const mark = `change${++this.#changes}`;
    const spec = {
      hosts: ["web"],
      http: [
        {
          route: [{ destination: { host: "web", port: { number: 80 } } }],
          headers: { response: { set: { "x-mark": mark } } },
        },
      ],
    };
    const type = { apiVersion: "networking.istio.io/v1", kind: "VirtualService" };
    const file = this.#path("staged.json");
    writeFileSync(file, JSON.stringify({ ...type, metadata: { name: "web" }, spec }));
    const words = ["apply", "-f", file, "--stage-duration", "5s", "--wait", ...args];
    const { code, stdout, stderr } = await this.mesh.operate(...words);
    expect(`${code} ${stdout}${stderr}`).toMatch(/^0 .*calls succeeded with the change/s);
    expect((await this.mesh.curl("-i", "http://web/")).body).toContain(`x-mark: ${mark}`);
  }

  /** Runs commands whose replies come from the server and from both agents. */
  async expectCommands(...args: readonly string[]): Promise<void> {
    const denial = [
      "explain",
      "--from",
      "client",
      "--to",
      "web",
      "--port",
      "80",
      "--path",
      "/secret",
    ];
    const cases = [
      [["status"], 0, /^a .* yes /m],
      [["get", "all"], 0, /probed|rpc/],
      [["edges"], 0, /client/],
      [["host", "describe", "b"], 0, /backend/],
      [["auth", "audit"], 0, /join host b/],
      [denial, 1, /^DENIED/],
    ] as const;
    // A restarted server has no traffic until the agents' next reports.
    const hasEdges = async () =>
      (await this.mesh.operate("edges", ...args)).stdout.includes("client");
    await eventually("the agents report their traffic", hasEdges, WITHIN_MS);
    for (const [words, code, output] of cases) {
      const ran = await this.mesh.operate(...words, ...args);
      expect([words, ran.code, ran.stdout], ran.stderr).toEqual([
        words,
        code,
        expect.stringMatching(output),
      ]);
    }
    for (const host of ["a", "b"] as const) {
      const ran = await this.mesh.withoutContext(host, "status", "--agent");
      expect(ran.code, ran.stdout + ran.stderr).toBe(0);
      expect(await this.mesh.endpointsAt(host)).toContain("probed");
    }
  }

  get #failures(): readonly string[] {
    return this.mesh.log("calls").match(/^\S+ failed: .*$/gm) ?? [];
  }

  #replies(name: string): string[] {
    const lines = this.mesh.log("calls").matchAll(new RegExp(`^${name} ok (.*)\n`, "gm"));
    return [...lines].map(([, reply = ""]) => reply);
  }

  #install(release: Release, name: string): string {
    return this.mesh.hosts.publicDir.link(executableOf(release), name);
  }

  #path(name: string): string {
    return `${this.mesh.hosts.directory}/${name}`;
  }

  async #program(name: string): Promise<string[]> {
    return ["node", await this.mesh.hosts.nodeProgram(resolve(`test/e2e/programs/${name}.ts`))];
  }
}
