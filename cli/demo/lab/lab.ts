// Simulates hosts with kernel namespaces. Each has its own network behind one router, a host name,
// and a view of /etc whose resolv.conf names a resolver on the router. The machine's own network is
// untouched, because both ends of every veth are inside namespaces. All names start with PREFIX, so
// that a killed demo's leftovers can be found and removed.

import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { closeSync, mkdirSync, openSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join, resolve as resolvePath } from "node:path";
import { namesIn } from "#agent/io/host-files.ts";
import {
  address6Of,
  addressOf,
  type DemoHost,
  gateway6Of,
  gatewayOf,
  HOSTS,
  namespaceOf,
  PREFIX,
  ROUTER,
  RUN_DIRECTORY,
} from "#cli/demo/parts/layout.ts";
import { IS_ROOTLESS } from "#cli/demo/parts/privileges.ts";
import { DENO_IN_HOST, type DenoMesh, denoCommand, installScript } from "./deno.ts";
import { run, runOrThrow } from "./shell.ts";

/**
 * The executable's path inside every host. Its real location may be inaccessible to other users
 * (/root).
 */
export const EXECUTABLE_IN_HOST = `${RUN_DIRECTORY}/bin/meshctl`;
export const CONSUL_IN_HOST = `${RUN_DIRECTORY}/bin/consul`;

export interface ProcessOptions {
  readonly uid: number;
  /** Ambient capabilities, which its children inherit, such as `net_admin`. */
  readonly capabilities?: readonly string[];
  readonly env?: { readonly [name: string]: string };
  /** File to append output to. By default output is discarded, unless `stdio` is `pipe`. */
  readonly log?: string;
  readonly stdio?: "log" | "pipe";
}

export class Lab {
  /** For each network namespace, the process that keeps its mount and UTS namespaces alive. */
  readonly #holders = new Map<string, ChildProcess>();
  readonly #children = new Set<ChildProcess>();
  readonly #meshctl: readonly string[];
  readonly #consul: string | undefined;
  readonly #deno: DenoMesh | undefined;
  #isUp: Promise<void> = Promise.resolve();
  #rootlessPrefix: readonly string[] | undefined;
  #isDown = false;

  /**
   * `meshctl` is the command that starts it on this machine; its first element is mounted into the
   * hosts. So is `consul`, an executable's path. `deno` runs the mesh under Deno instead.
   */
  constructor(meshctl: readonly string[], consul?: string, deno?: DenoMesh) {
    this.#meshctl = meshctl;
    this.#consul = consul;
    this.#deno = deno;
  }

  /** The command that runs meshctl for the mesh inside a host. */
  meshctl(host: DemoHost, ...args: readonly string[]): readonly string[] {
    return this.usesDeno(host) ? [...denoCommand(), ...args] : this.demoExecutable(...args);
  }

  usesDeno({ name }: DemoHost): boolean {
    return this.#deno?.hosts.includes(name) === true;
  }

  /** The command that runs the demo's own executable inside a host. */
  demoExecutable(...args: readonly string[]): readonly string[] {
    return [EXECUTABLE_IN_HOST, ...this.#meshctl.slice(1), ...args];
  }

  /** The executable's path on this machine. */
  get executable(): string {
    return this.#meshctl[0] ?? "";
  }

  /** True once teardown has begun. Nothing can be started any more. */
  get isDown(): boolean {
    return this.#isDown;
  }

  up(): Promise<void> {
    this.#isUp = this.#make();
    return this.#isUp;
  }

  async #make(): Promise<void> {
    mkdirSync(`${RUN_DIRECTORY}/bin`, { recursive: true, mode: 0o755 });
    if (IS_ROOTLESS) return this.#linkExecutables();
    for (const file of [EXECUTABLE_IN_HOST, CONSUL_IN_HOST, DENO_IN_HOST])
      writeFileSync(file, "", { mode: 0o755 });
    if (this.#deno !== undefined) installScript();
    for (const host of HOSTS) writeEtc(host);
    await runOrThrow(["sh", "-e"], { input: networkScript() });
    await Promise.all([ROUTER, ...HOSTS.map(namespaceOf)].map((name) => this.#hold(name)));
  }

  /** The rootless mode has no bind mounts, and only one user who needs the files. */
  #linkExecutables(): void {
    symlinkSync(resolvePath(this.executable), EXECUTABLE_IN_HOST);
    if (this.#deno === undefined) return;
    symlinkSync(resolvePath(this.#deno.runtime), DENO_IN_HOST);
    installScript();
  }

  /**
   * Starts a program inside a host (or ROUTER). The pid is the program's own, because every wrapper
   * execs.
   */
  spawn(namespace: string, command: readonly string[], options: ProcessOptions): ChildProcess {
    const log = options.log === undefined ? "ignore" : openSync(options.log, "a", 0o644);
    const piped = options.stdio === "pipe";
    const [file = "", ...args] = [
      ...this.enter(namespace),
      ...asUser(options.uid, options.capabilities ?? []),
      ...command,
    ];
    const child = spawn(file, args, {
      env: { ...process.env, ...options.env },
      cwd: "/",
      detached: true,
      stdio: piped ? ["pipe", "pipe", log] : ["ignore", log, log],
    });
    if (typeof log === "number") closeSync(log);
    child.on("error", () => this.#children.delete(child));
    child.on("exit", () => this.#children.delete(child));
    this.#children.add(child);
    return child;
  }

  /** Runs a command inside a host to completion. */
  run(
    namespace: string,
    command: readonly string[],
    options: ProcessOptions & { readonly input?: string; readonly timeoutMs?: number },
  ): ReturnType<typeof run> {
    return run(
      [...this.enter(namespace), ...asUser(options.uid, options.capabilities ?? []), ...command],
      options,
    );
  }

  async down(): Promise<void> {
    this.#isDown = true;
    await this.#isUp.catch(() => undefined); // a half-built lab is removed like a complete one
    for (const child of this.#children) child.kill("SIGKILL");
    await removeLab();
  }

  /** The process that keeps the namespace alive. */
  holderPid(namespace: string): number | undefined {
    return this.#holders.get(namespace)?.pid;
  }

  /** The prefix of a command that runs in the namespace. */
  enter(namespace: string): readonly string[] {
    if (IS_ROOTLESS && !this.#isDown) {
      this.#rootlessPrefix ??= parentDeathPrefix();
      return this.#rootlessPrefix;
    }
    const pid = this.#isDown ? undefined : this.holderPid(namespace);
    if (pid === undefined) throw new Error(`the demo has no namespace ${namespace}`);
    return ["nsenter", "-t", String(pid), "--mount", "--uts", "--net", "--"];
  }

  async #hold(namespace: string): Promise<void> {
    const name = namespace.slice(PREFIX.length);
    // `ip netns exec` creates the mount namespace and overlays /etc/netns/NAME on /etc.
    const script = `hostname ${name}; mount --bind "$1" ${EXECUTABLE_IN_HOST}; [ -z "$2" ] || mount --bind "$2" ${CONSUL_IN_HOST}; [ -z "$3" ] || mount --bind "$3" ${DENO_IN_HOST}; echo ready; exec sleep infinity`;
    const args = ["netns", "exec", namespace, "unshare", "--uts", "sh", "-ec", script, "sh"];
    const files = [this.executable, this.#consul, this.#deno?.runtime];
    const child = spawn("ip", [...args, ...files.map((file) => file ?? "")], {
      detached: true,
      stdio: ["ignore", "pipe", "pipe"],
    });
    this.#holders.set(namespace, child);
    this.#children.add(child);
    await new Promise<void>((resolve, reject) => {
      let output = "";
      child.on("error", reject);
      child.on("exit", (code) => reject(new Error(`host ${name} exited with ${code}: ${output}`)));
      for (const stream of [child.stdout, child.stderr]) {
        stream?.on("data", (text: Buffer) => {
          output += text.toString();
          if (output.includes("ready")) resolve();
        });
      }
    });
  }
}

/**
 * No namespace marks rootless processes for a later cleanup, so the kernel should end them if the demo gets SIGKILL.
 * Empty without setpriv 2.33, as on RHEL 8.
 */
function parentDeathPrefix(): readonly string[] {
  const options = ["--pdeathsig", "KILL", "--"];
  return spawnSync("setpriv", [...options, "true"]).status === 0 ? ["setpriv", ...options] : [];
}

function asUser(uid: number, capabilities: readonly string[]): readonly string[] {
  if (IS_ROOTLESS) return [];
  const user = ["setpriv", "--reuid", `${uid}`, "--regid", `${uid}`, "--clear-groups"];
  const listed = capabilities.map((one) => `+${one}`).join(",");
  return capabilities.length === 0
    ? [...user, "--"]
    : [...user, "--inh-caps", listed, "--ambient-caps", listed, "--"];
}

function writeEtc(host: DemoHost): void {
  const etc = `/etc/netns/${namespaceOf(host)}`;
  mkdirSync(etc, { recursive: true });
  writeFileSync(join(etc, "hostname"), `${host.name}\n`);
  writeFileSync(join(etc, "hosts"), "127.0.0.1 localhost\n::1 localhost\n");
  writeFileSync(join(etc, "resolv.conf"), `nameserver ${gatewayOf(host)}\n`);
  mkdirSync(`${RUN_DIRECTORY}/${host.name}`, { recursive: true, mode: 0o755 });
}

function networkScript(): string {
  const lines = [
    `ip netns add ${ROUTER}`,
    ...HOSTS.map((host) => `ip netns add ${namespaceOf(host)}`),
  ];
  // Duplicate address detection would delay IPv6 by seconds, and no collision is possible here.
  const settings =
    "[ ! -d /proc/sys/net/ipv6 ] || for f in all default; do echo 0 > /proc/sys/net/ipv6/conf/$f/accept_dad; done";
  const forwarding =
    "echo 1 > /proc/sys/net/ipv4/ip_forward; [ ! -d /proc/sys/net/ipv6 ] || echo 1 > /proc/sys/net/ipv6/conf/all/forwarding";
  lines.push(`ip netns exec ${ROUTER} sh -ec '${settings}; ${forwarding}; ip link set lo up'`);
  const hasIpv6 = "[ ! -d /proc/sys/net/ipv6 ] ||";
  for (const host of HOSTS) {
    const own = namespaceOf(host);
    const cable = `to-${host.name}`;
    lines.push(
      `ip netns exec ${own} sh -ec '${settings}'`,
      `ip link add eth0 netns ${own} type veth peer name ${cable} netns ${ROUTER}`,
      `ip -n ${own} link set lo up`,
      `ip -n ${own} link set eth0 up`,
      `ip -n ${own} addr add ${addressOf(host)}/24 dev eth0`,
      `ip -n ${ROUTER} addr add ${gatewayOf(host)}/24 dev ${cable}`,
      `${hasIpv6} ip -n ${own} addr add ${address6Of(host)}/64 dev eth0 nodad`,
      `${hasIpv6} ip -n ${ROUTER} addr add ${gateway6Of(host)}/64 dev ${cable} nodad`,
      `ip -n ${ROUTER} link set ${cable} up`,
      `ip -n ${own} route add default via ${gatewayOf(host)}`,
      `${hasIpv6} ip -n ${own} route add default via ${gateway6Of(host)}`,
    );
  }
  return `${lines.join("\n")}\n`;
}

/** Removes every namespace, process and file of any demo, including an earlier one. Idempotent. */
export async function removeLab(): Promise<void> {
  if (IS_ROOTLESS) return rmSync(RUN_DIRECTORY, { recursive: true, force: true });
  const left = namesIn("/run/netns").filter((name) => name.startsWith(PREFIX));
  for (const name of left) await killAllIn(name);
  for (const name of left) await run(["ip", "netns", "del", name]);
  for (const name of namesIn("/etc/netns").filter((one) => one.startsWith(PREFIX)))
    rmSync(`/etc/netns/${name}`, { recursive: true, force: true });
  rmSync(RUN_DIRECTORY, { recursive: true, force: true });
}

export function killIfThere(pid: number): void {
  try {
    process.kill(pid, "SIGKILL");
  } catch {
    // it has already exited
  }
}

/** A namespace with our prefix is ours, and so is every process in it. */
async function killAllIn(namespace: string): Promise<void> {
  for (let round = 0; round < 5; round++) {
    const { stdout } = await run(["ip", "netns", "pids", namespace]);
    const pids = stdout.split(/\s+/).filter(Boolean).map(Number);
    if (pids.length === 0) return;
    for (const pid of pids) killIfThere(pid);
  }
}

/** Creates a directory (mode 0700) owned by `uid`, and returns its path. */
export async function privateDirectory(path: string, uid: number): Promise<string> {
  mkdirSync(path, { recursive: true, mode: 0o700 });
  if (!IS_ROOTLESS) await runOrThrow(["chown", `${uid}:${uid}`, path]);
  return path;
}
