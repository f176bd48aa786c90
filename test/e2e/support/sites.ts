// A fixture of two sites in separate networks, with real agents, apps and kernel. The router
// between them allows only port 15443, from site A to the public addresses of site B's two
// gateways. The config server runs on the router and is reachable only over HTTPS.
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
  renameSync,
  writeFileSync,
} from "node:fs";
import { resolve } from "node:path";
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
import { UID } from "./ports.ts";

/** `a` runs the client, `g1` and `g2` are gateways, and `b1` and `b2` run the app. */
export type SiteHost = "a" | "g1" | "g2" | "b1" | "b2";
export const SITE_HOSTS: readonly SiteHost[] = ["a", "g1", "g2", "b1", "b2"];
export const SITE_ADDRESS: Readonly<Record<SiteHost, string>> = {
  a: "10.81.1.1",
  g1: "10.81.2.1",
  g2: "10.81.2.2",
  b1: "10.81.2.11",
  b2: "10.81.2.12",
};
export const PUBLIC = { g1: "203.0.113.1", g2: "203.0.113.2" } as const;
const SERVER = "10.81.0.1";
const CAPABILITIES = ["net_admin", "net_raw", "net_bind_service", "ipc_lock"];
const EXECUTABLE = process.env["IRONMESH_EXECUTABLE"] ?? "dist/meshctl";

export class Sites {
  readonly #name = `${PREFIX}${process.pid}-9`;
  readonly #files = new PublicDir(this.#name);
  /** By the name of each one's log. */
  readonly #children: (readonly [log: string, child: ChildProcess])[] = [];
  readonly #meshctl: readonly string[] = existsSync(EXECUTABLE)
    ? [this.#files.link(EXECUTABLE, "meshctl")]
    : [this.#files.runtime, resolve("cli/main.ts")];
  #denoScript: string | undefined;

  /** `accounts` is the service account granted to each host. */
  static async up(resources: string, accounts: Readonly<Record<SiteHost, string>>): Promise<Sites> {
    removeLeftovers();
    const sites = new Sites();
    try {
      await runOrThrow(["sh", "-e"], { input: sites.#script() });
      await sites.#start(resources, accounts);
    } catch (cause) {
      for (const log of ["server", ...SITE_HOSTS]) console.error(log, sites.log(log));
      await sites.down();
      throw cause;
    }
    return sites;
  }

  async #start(resources: string, accounts: Readonly<Record<SiteHost, string>>): Promise<void> {
    const state = this.#directoryFor("server", UID.server);
    const args = ["server", "--state-dir", state, "--advertise", SERVER];
    this.spawn("r", [...this.#meshctl, ...args], { uid: UID.server, log: "server" });
    await eventually("the config server starts", () => /^config server /m.test(this.log("server")));
    const caSha256 = readFileSync(`${state}/ca-sha256`, "utf8").trim();
    const known = ["--ca-sha256", caSha256, "--token-file", `${state}/operator-token`];
    await this.meshctl("auth", "login", `https://${SERVER}:15010`, ...known, "--context", "e2e");
    for (const host of SITE_HOSTS) await this.#join(host, accounts[host]);
    // On a busy machine, the first versions of five agents would outlast `apply --wait`.
    for (const host of SITE_HOSTS)
      await eventually(`${host} has a version`, () =>
        this.log(host).includes("running a new version"),
      );
    await this.apply(resources);
    for (const host of SITE_HOSTS)
      await eventually(`the agent on ${host} applies the redirect`, async () =>
        (await this.#agent(host, "status")).stdout.includes("applied"),
      );
  }

  async #join(host: SiteHost, account: string): Promise<void> {
    const createArgs = ["host", "token", "create", "--host", host, "--service-account", account];
    const token = /im1\.[A-Za-z0-9_-]+/.exec(await this.meshctl(...createArgs))?.[0] ?? "";
    const directory = this.#directoryFor(host, UID.agent);
    const command = [...this.#meshctl, "join", "-", "--no-check", "--state-dir", directory];
    const { code, stderr } = await this.run(host, command, { uid: UID.agent, input: token });
    if (code !== 0) throw new Error(`host ${host} does not join: ${stderr}`);
    this.#startAgent(host, this.#meshctl);
  }

  #startAgent(host: SiteHost, meshctl: readonly string[]): void {
    const directory = `${this.directory}/${host}`;
    const files = ["--state-dir", directory, "--admin-socket", `${directory}/admin.sock`];
    const args = ["agent", ...files, "--workers", "1", "--access-log", "on"];
    const as = { uid: UID.agent, capabilities: CAPABILITIES, log: host };
    this.spawn(host, [...meshctl, ...args], as);
  }

  /** Kills the latest program with that log. */
  async kill(log: string): Promise<void> {
    const [, child] = this.#children.findLast(([name]) => name === log) ?? [];
    if (child?.kill("SIGKILL")) await once(child, "exit");
  }

  async restartUnderDeno(host: SiteHost): Promise<void> {
    this.#denoScript ??= copyDenoScript(this.directory);
    await this.kill(host);
    this.#startAgent(host, [this.#denoScript]);
  }

  /** The host's /etc/hosts. */
  hostsFileOf(host: SiteHost): string {
    return `/etc/netns/${this.#namespaceOf(host)}/hosts`;
  }

  #agent(host: SiteHost, ...args: readonly string[]): Promise<ExecResult> {
    const socket = `${this.#files.directory}/${host}/admin.sock`;
    return this.run(host, [...this.#meshctl, ...args, "--admin", socket], { uid: UID.agent });
  }

  /** Returns the pid of the replaced process. */
  async upgrade(host: SiteHost): Promise<number> {
    const { code, stdout, stderr } = await this.#agent(host, "upgrade");
    if (code !== 0) throw new Error(`meshctl upgrade on ${host}: ${stderr}`);
    return Number(/pid (\d+)/.exec(stdout)?.[1]);
  }

  /**
   * Delays the start of every later agent process, so long that gossip would declare its host dead.
   */
  delayAgents(): void {
    const [path = ""] = this.#meshctl;
    if (this.#meshctl.length > 1) throw new Error("this needs dist/meshctl: run `npm run build`");
    renameSync(path, `${path}-real`);
    const script = `#!/bin/sh\n[ "$1" != agent ] || sleep 3\nexec ${path}-real "$@"\n`;
    writeFileSync(path, script);
    chmodSync(path, 0o755);
  }

  get directory(): string {
    return this.#files.directory;
  }

  /** The output of `meshctl config endpoints` on that host. */
  async endpointsAt(host: SiteHost): Promise<string> {
    return (await this.#agent(host, "config", "endpoints")).stdout;
  }
  async membersAt(host: SiteHost): Promise<string> {
    return (await this.#agent(host, "host", "members")).stdout;
  }

  async meshctl(...args: readonly string[]): Promise<string> {
    const env = { IRONMESH_CONFIG: `${this.#files.directory}/contexts`, IRONMESH_CONTEXT: "e2e" };
    const ran = await this.run("r", [...this.#meshctl, ...args], { uid: 0, env });
    if (ran.code !== 0) throw new Error(`meshctl ${args.join(" ")}: ${ran.stderr || ran.stdout}`);
    return ran.stdout;
  }

  /** Resolves when every connected agent has applied the configuration. */
  async apply(yaml: string): Promise<void> {
    const file = `${this.#files.directory}/resources.yaml`;
    writeFileSync(file, yaml);
    await this.meshctl("apply", "-f", file, "--wait", "--now", "--yes");
  }

  run(
    host: SiteHost | "r",
    command: readonly string[],
    as: As,
    timeoutMs = 30_000,
  ): Promise<ExecResult> {
    const options = { env: as.env ?? {}, input: as.input ?? "", timeoutMs };
    return run([...enter(this.#namespaceOf(host), as), ...command], options);
  }

  spawn(host: SiteHost | "r", command: readonly string[], as: As & { readonly log: string }): void {
    const log = openSync(`${this.#files.directory}/${as.log}.log`, "a");
    const [file = "", ...args] = [...enter(this.#namespaceOf(host), as), ...command];
    const env = { ...process.env, ...as.env };
    const child = spawn(file, args, { env, cwd: "/", stdio: ["ignore", log, log] });
    this.#children.push([as.log, child]);
    closeSync(log);
  }

  log(name: string): string {
    const path = `${this.#files.directory}/${name}.log`;
    return existsSync(path) ? readFileSync(path, "utf8") : "";
  }

  /** Disconnects or reconnects the host's link. Its peers see only packet loss. */
  async cable(host: SiteHost, is: "in" | "out"): Promise<void> {
    const link = ["ip", "-n", this.#namespaceOf("r"), "link", "set", `to-${host}`];
    await runOrThrow([...link, ...(is === "in" ? ["master", siteOf(host)] : ["nomaster"])]);
  }

  async down(): Promise<void> {
    for (const [, child] of this.#children) child.kill("SIGKILL");
    for (const host of ["r", ...SITE_HOSTS] as const) removeNamespace(this.#namespaceOf(host));
    this.#files.remove();
  }

  #namespaceOf(host: SiteHost | "r"): string {
    return `${this.#name}-${host}`;
  }

  #directoryFor(name: string, uid: number): string {
    const directory = `${this.#files.directory}/${name}`;
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    chownSync(directory, uid, uid);
    return directory;
  }

  #script(): string {
    const router = this.#namespaceOf("r");
    for (const host of ["r", ...SITE_HOSTS] as const) {
      const etc = `/etc/netns/${this.#namespaceOf(host)}`;
      mkdirSync(etc, { recursive: true });
      writeFileSync(`${etc}/hosts`, "127.0.0.1 localhost\n");
      writeFileSync(`${etc}/resolv.conf`, `nameserver ${SERVER}\n`);
    }
    const hosts = SITE_HOSTS.map((host) => {
      const [name, site] = [this.#namespaceOf(host), siteOf(host)];
      return `
        ip netns add ${name}
        ip -n ${name} link set lo up
        ip link add eth0 netns ${name} type veth peer name to-${host} netns ${router}
        ip -n ${router} link set to-${host} master ${site} up
        ip -n ${name} addr add ${SITE_ADDRESS[host]}/24 dev eth0
        ip -n ${name} link set eth0 up
        ip -n ${name} route add default via ${GATEWAY[site]}`;
    });
    const doors = (["g1", "g2"] as const).map(
      (host) => `
        iptables -t nat -A PREROUTING -d ${PUBLIC[host]} -p tcp --dport 15443 -j DNAT --to ${SITE_ADDRESS[host]}
        iptables -A FORWARD -d ${SITE_ADDRESS[host]} -p tcp --dport 15443 -j ACCEPT`,
    );
    return `
      ip netns add ${router}
      ip -n ${router} link set lo up
      ip -n ${router} addr add ${SERVER}/32 dev lo
      for site in site-a site-b; do ip -n ${router} link add $site type bridge forward_delay 0; done
      ip -n ${router} addr add ${GATEWAY["site-a"]}/24 dev site-a
      ip -n ${router} addr add ${GATEWAY["site-b"]}/24 dev site-b
      for site in site-a site-b; do ip -n ${router} link set $site up; done
      ${hosts.join("")}
      ip netns exec ${router} sh -e <<'END'
        sysctl -qw net.ipv4.ip_forward=1
        # What a bridge only switches is no business of the firewall.
        sysctl -qew net.bridge.bridge-nf-call-iptables=0
        iptables -P FORWARD DROP
        iptables -A FORWARD -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        iptables -A INPUT ! -i lo -p udp -j DROP
        ${doors.join("")}
END`;
  }
}

const GATEWAY = { "site-a": "10.81.1.254", "site-b": "10.81.2.254" } as const;
const siteOf = (host: SiteHost): "site-a" | "site-b" => (host === "a" ? "site-a" : "site-b");
