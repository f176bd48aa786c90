// A small lab of network namespaces for tests with real agents. Hosts a and b each have a veth link
// to host c, which is both a switch and a host. Every host's resolv.conf names a resolver on c.
// Namespace names contain this process's id, so the next run can remove the leftovers of a killed
// run.

import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import {
  chmodSync,
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import type { ExecResult } from "#agent/io/program.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { Remote } from "./remote.ts";

export type HostName = "a" | "b" | "c";
/** Also the hosts of Hosts.add(). */
export type LabHost = HostName | `d${number}`;
export const HOST_NAMES: readonly HostName[] = ["a", "b", "c"];
export const ADDRESS = { a: "10.79.1.1", b: "10.79.1.2", c: "10.79.1.3" } as const;
export const ADDRESS6 = { a: "fd79:1::1", b: "fd79:1::2", c: "fd79:1::3" } as const;
export const PREFIX = "im-e2e-";

/** Whether this machine can run hosts. If not, it prints why the suite is skipped. */
export const canRun = async (suite: string): Promise<boolean> =>
  !isSkipped(suite, NEEDS_PRIVILEGES);

export interface As {
  readonly uid: number;
  readonly capabilities?: readonly string[];
  readonly env?: { readonly [name: string]: string };
  /** Standard input of a command that is run to its end. */
  readonly input?: string;
}

/** The hosts reach no other network, and Node would parse these certificates at each start. */
const NO_EXTRA_CAS = { NODE_EXTRA_CA_CERTS: "" };

let labs = 0;

export class Hosts {
  readonly publicDir: PublicDir;
  readonly names: LabHost[] = [...HOST_NAMES];
  readonly #name: string;
  readonly #children: ChildProcess[] = [];
  /**
   * `ip netns exec` hides the machine's cgroups. If set, this shell command mounts some for each
   * program that starts later.
   */
  mountCgroups: string | undefined;

  private constructor(name: string) {
    this.#name = name;
    this.publicDir = new PublicDir(name);
  }

  static async up(): Promise<Hosts> {
    removeLeftovers();
    const hosts = new Hosts(`${PREFIX}${process.pid}-${labs++}`);
    for (const host of HOST_NAMES) hosts.#writeEtc(host);
    await runOrThrow(["sh", "-e"], { input: hosts.#script() });
    return hosts;
  }

  /** Connects one more host to the switch, with only an IPv4 address. */
  async add(host: LabHost, address: string): Promise<void> {
    this.names.push(host);
    this.#writeEtc(host);
    const [own, c] = [this.namespaceOf(host), this.namespaceOf("c")];
    const input = `
      # A bridge otherwise has the address of one of its ports, and changes it when that host is cut.
      ip -n ${c} link set eth0 address 02:00:00:00:00:03
      ip netns add ${own}
      ip link add eth0 netns ${own} type veth peer name to-${host} netns ${c}
      ip -n ${c} link set to-${host} master eth0 up
      ip -n ${own} addr add ${address}/24 dev eth0
      for link in lo eth0; do ip -n ${own} link set $link up; done`;
    await runOrThrow(["sh", "-e"], { input });
  }

  get directory(): string {
    return this.publicDir.directory;
  }
  namespaceOf(host: LabHost): string {
    return `${this.#name}-${host}`;
  }

  /**
   * Starts a program on a host. The pid is the program's own, because every wrapper uses exec.
   * Standard output and error are appended to the log.
   */
  spawn(
    host: LabHost,
    command: readonly string[],
    as: As & { readonly log: string },
  ): ChildProcess {
    const log = openSync(`${this.directory}/${as.log}.log`, "a");
    const child = this.#start([...this.#enter(host, as), ...command], as, ["ignore", log, log]);
    closeSync(log);
    return child;
  }

  run(
    host: LabHost,
    command: readonly string[],
    as: As,
    timeoutMs = 20_000 * PATIENCE,
  ): Promise<ExecResult> {
    return run([...this.#enter(host, as), ...command], {
      // A top-level bash whose input is a socket would read root's .bashrc.
      env: { SHLVL: "1", ...NO_EXTRA_CAS, ...as.env },
      input: as.input ?? "",
      timeoutMs,
    });
  }

  /** Starts a process on the host that runs functions sent by the test. */
  async remote(host: LabHost, uid: number): Promise<Remote> {
    return this.remoteIn(this.namespaceOf(host), uid);
  }

  /** Like `remote`, in any network namespace, such as a container's. */
  async remoteIn(namespace: string, uid: number): Promise<Remote> {
    const program = await this.nodeProgram(new URL("./remote-kit.ts", import.meta.url).pathname);
    const command = [...enter(namespace, { uid }), "node", program];
    const child = this.#start(command, { uid }, ["pipe", "pipe", "inherit"]);
    return new Remote(child, `${namespace}, user ${uid}`);
  }

  /** Bundles a TypeScript program and its imports into one file for Node, and returns its path. */
  async nodeProgram(source: string): Promise<string> {
    const name = `${source.split("/").at(-1)?.replace(/\.ts$/, "")}.mjs`;
    const outdir = this.directory;
    const known = `${outdir}/${name}`;
    if (existsSync(known)) return known;
    await Bun.build({ entrypoints: [source], target: "node", outdir, naming: name });
    chmodSync(known, 0o644);
    return known;
  }

  /**
   * Detaches the host from the switch. Its packets are dropped silently, with no link-down event.
   */
  async cut(host: Exclude<LabHost, "c">): Promise<void> {
    await runOrThrow(["ip", "-n", this.namespaceOf("c"), "link", "set", `to-${host}`, "nomaster"]);
  }

  /** Undoes cut(). */
  async reconnect(host: Exclude<LabHost, "c">): Promise<void> {
    const link = ["link", "set", `to-${host}`, "master", "eth0"];
    await runOrThrow(["ip", "-n", this.namespaceOf("c"), ...link]);
  }

  /** Returns a function that kills the programs that start from now on. */
  checkpoint(): () => Promise<void> {
    const count = this.#children.length;
    return () => killAll(this.#children.splice(count));
  }

  async down(): Promise<void> {
    await killAll(this.#children);
    for (const host of this.names) removeNamespace(this.namespaceOf(host));
    this.publicDir.remove();
  }

  #start(
    command: readonly string[],
    as: As,
    stdio: ["ignore" | "pipe", number | "pipe", number | "inherit"],
  ): ChildProcess {
    const [file = "", ...args] = command;
    const env = { ...process.env, ...NO_EXTRA_CAS, ...as.env };
    const child = spawn(file, args, { env, cwd: "/", stdio });
    this.#children.push(child);
    return child;
  }

  #enter(host: LabHost, as: As): readonly string[] {
    return enter(this.namespaceOf(host), as, this.mountCgroups);
  }

  /** `ip netns exec` mounts these files over /etc. */
  #writeEtc(host: LabHost): void {
    const etc = `/etc/netns/${this.namespaceOf(host)}`;
    mkdirSync(etc, { recursive: true });
    writeFileSync(`${etc}/hosts`, "127.0.0.1 localhost\n::1 localhost\n");
    writeFileSync(`${etc}/resolv.conf`, `nameserver ${ADDRESS.c}\n`);
  }

  #script(): string {
    const [a, b, c] = (["a", "b", "c"] as const).map((host) => this.namespaceOf(host));
    return `
      for n in ${a} ${b} ${c}; do
        ip netns add $n
        ip netns exec $n sysctl -qw net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0
        # As wg-quick(8) sets it.
        ip netns exec $n sysctl -qw net.ipv4.conf.all.src_valid_mark=1
        ip -n $n link set lo up
      done
      # What c only switches is no business of its firewall.
      ip netns exec ${c} sysctl -qew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
      ip -n ${c} link add eth0 type bridge forward_delay 0
      ip link add eth0 netns ${a} type veth peer name to-a netns ${c}
      ip link add eth0 netns ${b} type veth peer name to-b netns ${c}
      for p in to-a to-b; do ip -n ${c} link set $p master eth0; ip -n ${c} link set $p up; done
      set -- ${HOST_NAMES.map((host) => `${this.namespaceOf(host)} ${ADDRESS[host]} ${ADDRESS6[host]}`).join(" ")}
      while [ $# -gt 0 ]; do
        ip -n $1 addr add $2/24 dev eth0; ip -n $1 addr add $3/64 dev eth0 nodad; ip -n $1 link set eth0 up
        shift 3
      done
      for n in ${a} ${b} ${c}; do
        for i in $(seq 100); do ip -n $n -6 addr show dev eth0 scope link | grep -q inet6 && break; sleep 0.05; done
      done`;
  }
}

async function killAll(children: readonly ChildProcess[]): Promise<void> {
  const ended = children
    .filter((child) => child.exitCode === null && child.signalCode === null)
    .map((child) => new Promise((resolve) => child.once("exit", resolve)));
  for (const child of children) child.kill("SIGKILL");
  await Promise.all(ended);
}

/** The command prefix that runs a program in a network namespace, as the given user. */
export function enter(
  namespace: string,
  { uid, capabilities = [] }: As,
  asRootFirst?: string,
): readonly string[] {
  const listed = capabilities.map((one) => `+${one}`).join(",");
  const caps = listed === "" ? [] : ["--inh-caps", listed, "--ambient-caps", listed];
  const user = ["setpriv", "--reuid", `${uid}`, "--regid", `${uid}`, "--clear-groups", ...caps];
  const first = asRootFirst === undefined ? [] : ["sh", "-ec", `${asRootFirst}; exec "$@"`, "sh"];
  return ["ip", "netns", "exec", namespace, ...first, ...user, "--"];
}

export function removeNamespace(name: string): void {
  const { stdout } = spawnSync("ip", ["netns", "pids", name], { encoding: "utf8" });
  for (const pid of (stdout ?? "").split(/\s+/).filter(Boolean)) {
    try {
      process.kill(Number(pid), "SIGKILL");
    } catch {
      // The process has already exited.
    }
  }
  spawnSync("ip", ["netns", "del", name]);
  rmSync(`/etc/netns/${name}`, { recursive: true, force: true });
}

export function removeLeftovers(): void {
  const listed = spawnSync("ls", ["/run/netns"], { encoding: "utf8" }).stdout ?? "";
  for (const [name, pid] of listed.matchAll(/^im-e2e-(\d+)-\d+-[a-z]\d?(?:-box\d*)?$/gm))
    if (!existsSync(`/proc/${pid}`)) removeNamespace(name);
}

export async function eventually<T>(
  what: string,
  poll: () => Promise<T | undefined | false> | T | undefined | false,
  withinMs = 10_000,
): Promise<T> {
  const startedMs = performance.now();
  for (;;) {
    const found = await poll();
    if (found !== undefined && found !== false) return found;
    const waitedMs = performance.now() - startedMs;
    if (waitedMs > withinMs * PATIENCE)
      throw new Error(`not within ${withinMs * PATIENCE} ms: ${what}`);
    // Many polls start a process. Without a backoff, a long wait would keep a core busy.
    const pauseMs = Math.min(1_000, 20 + waitedMs / 5);
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
