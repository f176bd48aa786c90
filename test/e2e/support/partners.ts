// A fixture of independent meshes, with real servers, agents and kernel. Each has the default trust
// domain and its own network behind a router, on which its config server runs. Between networks with
// the same range, the routers forward only port 15443, to the host `gate`.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import {
  chmodSync,
  chownSync,
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readFileSync,
  writeFileSync,
} from "node:fs";
import type { ExecResult } from "#agent/io/program.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import {
  type As,
  enter,
  eventually,
  PREFIX,
  removeLeftovers,
  removeNamespace,
} from "#test/support/hosts/hosts.ts";
import { CAPABILITIES } from "./mesh.ts";
import { UID } from "./ports.ts";

const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";
/** The router is `server`. */
export type PartnerHost = "server" | "one" | "two" | "gate";
const NUMBER = { one: 1, two: 2, gate: 3, server: 254 } as const;

export interface SiteOptions {
  /** The first three numbers of its addresses. */
  readonly subnet: string;
  readonly hosts: readonly Exclude<PartnerHost, "server">[];
  /** Every host is granted these. */
  readonly accounts: readonly string[];
  /** Default: the access log is on. */
  readonly agentArgs?: readonly string[];
}

let labs = 0;

export class Site {
  readonly name: "east" | "west";
  /** The router's public address. */
  readonly address: string;
  readonly #options: SiteOptions;
  readonly #lab: string;
  readonly #files: PublicDir;
  readonly #meshctl: string;
  readonly #children = new Map<string, ChildProcess>();

  /** Starts both meshes. They are not connected. */
  static async pair(east: SiteOptions, west: SiteOptions): Promise<readonly [Site, Site]> {
    removeLeftovers();
    const lab = `${PREFIX}${process.pid}-${20 + labs++}`;
    const sites = [new Site("east", lab, east), new Site("west", lab, west)] as const;
    const [a, b] = sites.map((site) => site.namespaceOf("server"));
    const route = (from: Site, to: Site) =>
      east.subnet === west.subnet
        ? ""
        : `ip -n ${from.namespaceOf("server")} route add ${to.#options.subnet}.0/24 via ${to.address}`;
    try {
      const input = `
        ip netns add ${a}; ip netns add ${b}
        ip link add public netns ${a} type veth peer name public netns ${b}
        ${sites.map((site) => site.#script()).join("\n")}
        ${route(sites[0], sites[1])}
        ${route(sites[1], sites[0])}`;
      await runOrThrow(["sh", "-e"], { input });
      await Promise.all(sites.map((site) => site.#start()));
    } catch (cause) {
      for (const site of sites) {
        console.error(site.name, site.log("server"));
        await site.down();
      }
      throw cause;
    }
    return sites;
  }

  private constructor(name: Site["name"], lab: string, options: SiteOptions) {
    this.name = name;
    this.address = `203.0.113.${name === "east" ? 1 : 2}`;
    this.#options = options;
    this.#lab = `${lab}-${name.charAt(0)}`;
    this.#files = new PublicDir(this.#lab);
    this.#meshctl = this.#files.link(EXECUTABLE, "meshctl");
  }

  get directory(): string {
    return this.#files.directory;
  }
  get url(): string {
    return `https://${this.address}:15010`;
  }
  get caSha256(): string {
    return readFileSync(`${this.directory}/server/ca-sha256`, "utf8").trim();
  }
  addressOf(host: PartnerHost): string {
    return `${this.#options.subnet}.${NUMBER[host]}`;
  }
  namespaceOf(host: PartnerHost): string {
    return `${this.#lab}${NUMBER[host] % 10}`;
  }

  async #start(): Promise<void> {
    await this.startServer();
    const token = ["--token-file", `${this.directory}/server/operator-token`];
    await this.meshctl("auth", "login", this.url, "--ca-sha256", this.caSha256, ...token);
    const accounts = this.#options.accounts.flatMap((account) => ["--service-account", account]);
    for (const host of this.#options.hosts) {
      const created = await this.meshctl("host", "token", "create", "--host", host, ...accounts);
      const input = /im1\.[A-Za-z0-9_-]+/.exec(created)?.[0] ?? "";
      const join = ["join", "-", "--no-check", "--state-dir", this.#directoryFor(host, UID.agent)];
      const { code, stderr } = await this.run(host, [this.#meshctl, ...join], {
        uid: UID.agent,
        input,
      });
      if (code !== 0) throw new Error(`host ${host} does not join: ${stderr}`);
      this.startAgent(host);
    }
    for (const host of this.#options.hosts) await this.untilServing(host);
  }

  async startServer(): Promise<void> {
    const starts = () => this.log("server").match(/^config server /gm)?.length ?? 0;
    const before = starts();
    const state = this.#directoryFor("server", UID.server);
    const args = ["server", "--state-dir", state, "--advertise", this.address];
    this.spawn("server", [this.#meshctl, ...args], { uid: UID.server, log: "server" });
    await eventually("the config server starts", () => starts() > before, 30_000);
  }

  startAgent(host: PartnerHost, runtime: "bun" | "deno" = "bun"): void {
    const program = runtime === "bun" ? this.#meshctl : copyDenoScript(this.directory);
    const files = [
      "--state-dir",
      `${this.directory}/${host}`,
      "--admin-socket",
      this.#socket(host),
    ];
    const args = [
      "agent",
      ...files,
      "--workers",
      "1",
      ...(this.#options.agentArgs ?? ["--access-log", "on"]),
    ];
    this.spawn(host, [program, ...args], { uid: UID.agent, capabilities: CAPABILITIES, log: host });
  }

  async untilServing(host: PartnerHost): Promise<void> {
    const isServing = async () => (await this.onAgent(host, "status")).includes("applied");
    await eventually(`the agent on ${this.name}'s ${host} serves`, isServing, 30_000);
  }

  /** Runs a command against the host's agent, and returns its output. */
  async onAgent(host: PartnerHost, ...args: readonly string[]): Promise<string> {
    const command = [this.#meshctl, ...args, "--admin", this.#socket(host)];
    return (await this.run(host, command, { uid: UID.agent })).stdout;
  }

  /** Runs an operator's command, as root on the config server. */
  operate(...args: readonly string[]): Promise<ExecResult> {
    const env = { IRONMESH_CONFIG: `${this.directory}/contexts` };
    return this.run("server", [this.#meshctl, ...args], { uid: 0, env }, 240_000);
  }

  /** Like operate(), but throws on a failure. Returns both outputs. */
  async meshctl(...args: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await this.operate(...args);
    if (code !== 0) throw new Error(`meshctl ${args.join(" ")}: ${stdout}${stderr}`);
    return stdout + stderr;
  }

  /** Resolves when every connected agent has applied the configuration. */
  async apply(yaml: string): Promise<void> {
    writeFileSync(`${this.directory}/resources.yaml`, yaml);
    await this.meshctl(
      "apply",
      "-f",
      `${this.directory}/resources.yaml`,
      "--wait",
      "--now",
      "--yes",
    );
  }

  /** Connects the other mesh under its site's name. */
  connect(other: Site, ...args: readonly string[]): Promise<string> {
    const trust = ["--server", other.url, "--ca-sha256", other.caSha256];
    return this.meshctl("cluster", "partner", "connect", other.name, ...trust, "--wait", ...args);
  }

  /** Bundles one of test/e2e/programs for Node, and returns its path. */
  async program(name: string): Promise<string> {
    const [outdir, naming] = [this.directory, `${name}.mjs`];
    const entrypoints = [`${import.meta.dirname}/../programs/${name}.ts`];
    if (!existsSync(`${outdir}/${naming}`))
      await Bun.build({ entrypoints, target: "node", outdir, naming });
    chmodSync(`${outdir}/${naming}`, 0o644);
    return `${outdir}/${naming}`;
  }

  /** Makes a program readable for every user, and returns its path. */
  link(path: string, name: string): string {
    return this.#files.link(path, name);
  }

  run(host: PartnerHost, command: readonly string[], as: As, timeoutMs = 60_000) {
    const options = { env: as.env ?? {}, input: as.input ?? "", timeoutMs };
    return run([...enter(this.namespaceOf(host), as), ...command], options);
  }

  spawn(host: PartnerHost, command: readonly string[], as: As & { readonly log: string }): void {
    const log = openSync(`${this.directory}/${as.log}.log`, "a");
    const [file = "", ...args] = [...enter(this.namespaceOf(host), as), ...command];
    const env = { ...process.env, NODE_EXTRA_CA_CERTS: "", ...as.env };
    this.#children.set(as.log, spawn(file, args, { env, cwd: "/", stdio: ["ignore", log, log] }));
    closeSync(log);
  }

  pidOf(log: string): number {
    return this.#children.get(log)?.pid ?? 0;
  }

  /** Kills the program with that log. */
  async kill(log: string): Promise<void> {
    const child = this.#children.get(log);
    if (child?.kill("SIGKILL")) await once(child, "exit");
  }

  log(name: string): string {
    const path = `${this.directory}/${name}.log`;
    return existsSync(path) ? readFileSync(path, "utf8") : "";
  }

  /** Disconnects or reconnects the host's link. Its peers see only packet loss. */
  async cable(host: PartnerHost, is: "in" | "out"): Promise<void> {
    const link = ["ip", "-n", this.namespaceOf("server"), "link", "set", `to-${host}`];
    await runOrThrow([...link, ...(is === "in" ? ["master", "site"] : ["nomaster"])]);
  }

  async down(): Promise<void> {
    await Promise.all([...this.#children.keys()].map((log) => this.kill(log)));
    for (const host of ["server", ...this.#options.hosts] as const)
      removeNamespace(this.namespaceOf(host));
    this.#files.remove();
  }

  #socket(host: PartnerHost): string {
    return `${this.directory}/${host}/admin.sock`;
  }

  #directoryFor(name: string, uid: number): string {
    mkdirSync(`${this.directory}/${name}`, { recursive: true, mode: 0o700 });
    chownSync(`${this.directory}/${name}`, uid, uid);
    return `${this.directory}/${name}`;
  }

  #script(): string {
    const [router, inside] = [this.namespaceOf("server"), this.addressOf("server")];
    for (const host of ["server", ...this.#options.hosts] as const) {
      const etc = `/etc/netns/${this.namespaceOf(host)}`;
      mkdirSync(etc, { recursive: true });
      writeFileSync(`${etc}/hosts`, "127.0.0.1 localhost\n");
      writeFileSync(`${etc}/resolv.conf`, `nameserver ${inside}\n`);
    }
    const hosts = this.#options.hosts.map((host) => {
      const name = this.namespaceOf(host);
      return `
        ip netns add ${name}
        ip link add eth0 netns ${name} type veth peer name to-${host} netns ${router}
        ip -n ${router} link set to-${host} master site up
        ip -n ${name} addr add ${this.addressOf(host)}/24 dev eth0
        for link in lo eth0; do ip -n ${name} link set $link up; done
        ip -n ${name} route add default via ${inside}`;
    });
    return `
      ip -n ${router} link add site type bridge forward_delay 0
      ip -n ${router} link set site address 02:00:00:00:00:fe
      ip -n ${router} addr add ${inside}/24 dev site
      ip -n ${router} addr add ${this.address}/24 dev public
      for link in lo site public; do ip -n ${router} link set $link up; done
      ${hosts.join("")}
      ip netns exec ${router} sh -e <<'END'
        sysctl -qw net.ipv4.ip_forward=1
        sysctl -qew net.bridge.bridge-nf-call-iptables=0
        iptables -t nat -A PREROUTING -i public -p tcp --dport 15443 -j DNAT --to ${this.addressOf("gate")}
        iptables -t nat -A POSTROUTING -o public -j MASQUERADE
END`;
  }
}

export const PARTNER_ACCOUNTS = ["shop/billing", "shop/web", "shop/calls", "istio-system/gate"];

/** Both meshes declare the same names, so that any confusion shows. */
export const shopOn = (hosts: readonly string[]): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: billing, namespace: shop, labels: { app: billing } }
spec:
  hosts: [${hosts}]
  serviceAccount: billing
  process: { uid: ${UID.backend} }
  services:
    - name: billing
      ports:
        - { port: 80, targetPort: 8080, protocol: HTTP }
        - { port: 9000, protocol: TCP }
        - { port: 9010 }
    - name: ledger
      ports: [{ port: 9020, protocol: TCP }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: web, namespace: shop }
spec:
  hosts: [one]
  serviceAccount: web
  process: { uid: ${UID.client} }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: calls, namespace: shop, labels: { app: calls } }
spec:
  hosts: [${hosts}]
  serviceAccount: calls
  process: { uid: ${UID.grpc} }
  services: [{ name: calls, ports: [{ port: 50051, protocol: GRPC }] }]
`;

export const gatewayOf = ({ address }: Site): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: gate, namespace: istio-system, labels: { istio: partners } }
spec:
  hosts: [gate]
  serviceAccount: gate
  process: { agent: true }
  publicAddress: ${address}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: partners, namespace: istio-system }
spec:
  selector: { istio: partners }
  servers:
    - port: { number: 15443, name: tls, protocol: TLS }
      tls: { mode: AUTO_PASSTHROUGH }
      hosts: ["*.partner"]
`;

/** One ALLOW policy for the namespace shop. */
export const allowing = (...sources: readonly object[]): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: callers, namespace: shop }
spec:
  rules: [{ from: ${JSON.stringify(sources.map((source) => ({ source })))} }]
`;
