// Fixture of the namespace tests: two hosts as network namespaces, joined by a veth pair. Each test
// creates and removes its own.

import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { chownSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { hostRunner, type Runner } from "#agent/os/process/exec.ts";
import type { GuardOwnerConfig } from "#agent/redirect/guard/owner-process.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { netfilterIn } from "./namespace-netlink.ts";

export const AGENT_UID = 54_242;
export const HOST = { ip: "10.77.1.1", ip6: "fd77:1::1" };
export const CONTAINER = { ip: "172.17.0.2" };
export const PEER = { ip: "10.77.1.2", ip6: "fd77:1::2" };

/** Whether this machine can run the lab. If not, it prints why the suite is skipped. */
export const canRun = (suite: string): boolean => !isSkipped(suite, NEEDS_PRIVILEGES);

let labs = 0;

/** Removes the namespaces of killed runs. Each name contains its owner's pid. */
function removeLeftovers(): void {
  const listed = spawnSync("ip", ["netns", "list"], { encoding: "utf8" }).stdout;
  for (const [name, pid] of listed.matchAll(/^im-rd-(\d+)-\d+[hpc]\b/gm)) {
    if (!existsSync(`/proc/${pid}`)) removeNamespace(name);
  }
}

/** Also kills every process in the namespace, because the guard process outlives its parent. */
function removeNamespace(name: string): void {
  const { stdout } = spawnSync("ip", ["netns", "pids", name], { encoding: "utf8" });
  for (const pid of stdout.split("\n").filter(Boolean)) {
    try {
      process.kill(Number(pid), "SIGKILL");
    } catch {
      // the process has already exited
    }
  }
  spawnSync("ip", ["netns", "del", name]);
}

export class Lab {
  readonly host: string;
  readonly peer: string;
  readonly container: string;
  readonly runner: Runner;
  /** The guard's pipe, located as in an agent's state directory. */
  readonly guard: GuardOwnerConfig;
  readonly #actors: Actor[] = [];
  #files: PublicDir | undefined;

  private constructor(name: string) {
    this.host = `${name}h`;
    this.peer = `${name}p`;
    this.container = `${name}c`;
    this.runner = {
      ...hostRunner(["ip", "netns", "exec", this.host]),
      netfilter: netfilterIn(this.host),
    };
    const state = mkdtempSync(join(tmpdir(), "im-rd-state-"));
    chownSync(state, AGENT_UID, AGENT_UID);
    this.guard = { path: join(state, "guard"), uid: AGENT_UID };
  }

  static async up(): Promise<Lab> {
    removeLeftovers();
    const lab = new Lab(`im-rd-${process.pid}-${labs++}`);
    const batch = (lines: string[], ns?: string) =>
      must(["ip", ...(ns === undefined ? [] : ["-n", ns]), "-batch", "-"], lines.join("\n"));
    await batch([`netns add ${lab.host}`, `netns add ${lab.peer}`]);
    // Without this the first two seconds of IPv6 are lost to duplicate address detection.
    for (const ns of [lab.host, lab.peer]) {
      await must([
        "ip",
        "netns",
        "exec",
        ns,
        "sysctl",
        "-qw",
        "net.ipv6.conf.all.accept_dad=0",
        "net.ipv6.conf.default.accept_dad=0",
        "net.ipv4.conf.all.rp_filter=1", // strict reverse-path filtering, as on hardened distributions
        "net.ipv4.conf.all.src_valid_mark=1", // as wg-quick(8) sets it
      ]);
    }
    await batch([`link add eth0 netns ${lab.host} type veth peer name eth0 netns ${lab.peer}`]);
    for (const [ns, own] of [
      [lab.host, HOST],
      [lab.peer, PEER],
    ] as const) {
      const addresses = [`addr add ${own.ip}/24 dev eth0`, `addr add ${own.ip6}/64 dev eth0 nodad`];
      await batch(["link set lo up", ...addresses, "link set eth0 up"], ns);
    }
    // IPv6 notices the link's carrier up to a second late, and packets sent before that are lost.
    const isReady = async (ns: string): Promise<boolean> => {
      const listing = await hostRunner().run([
        "ip",
        "-n",
        ns,
        "-6",
        "addr",
        "show",
        "dev",
        "eth0",
        "scope",
        "link",
      ]);
      return listing.stdout.includes("inet6");
    };
    if (
      !(await eventually(async () => (await isReady(lab.host)) && (await isReady(lab.peer)), 5_000))
    ) {
      throw new Error("the namespaces' cable did not come up within 5 s");
    }
    return lab;
  }

  /** Adds a container with its own network to the host. */
  async connectContainer(): Promise<void> {
    const { host, container } = this;
    await must(["ip", "netns", "add", container]);
    const cable = `link add cable netns ${host} type veth peer name eth0 netns ${container}`;
    await must(["ip", "-batch", "-"], cable);
    const up = (address: string, device: string): string =>
      `addr add ${address}/24 dev ${device}\nlink set ${device} up\nlink set lo up\n`;
    await must(["ip", "-n", host, "-batch", "-"], up("172.17.0.1", "cable"));
    const route = "route add default via 172.17.0.1\n";
    await must(["ip", "-n", container, "-batch", "-"], `${up(CONTAINER.ip, "eth0")}${route}`);
    await must(["ip", "-n", this.peer, "route", "add", "172.17.0.0/24", "via", HOST.ip]);
    await must(["ip", "netns", "exec", host, "sysctl", "-qw", "net.ipv4.ip_forward=1"]);
  }

  /** Attaches the container to the existing `bridge0`, as container runtimes do. */
  async bridgeContainer(): Promise<void> {
    const lines = [
      "link set cable master bridge0",
      "addr del 172.17.0.1/24 dev cable",
      "addr add 172.17.0.1/24 dev bridge0",
      "link set bridge0 up",
    ];
    await must(["ip", "-n", this.host, "-batch", "-"], `${lines.join("\n")}\n`);
  }

  /** DNATs a port of the host to the container's port 80, as container runtimes do. */
  async publish(
    port: number,
    by: "nft" | "iptables-nft" | "iptables-legacy",
    protocol: "tcp" | "udp" = "tcp",
  ): Promise<void> {
    const run = (command: string, input?: string) =>
      must(["ip", "netns", "exec", this.host, ...command.split(" ")], input);
    const to = `${CONTAINER.ip}:80`;
    for (const hook of ["prerouting", "output"]) {
      const match = `-m addrtype --dst-type LOCAL -p ${protocol} --dport ${port}`;
      if (by !== "nft")
        await run(`${by} -t nat -A ${hook.toUpperCase()} ${match} -j DNAT --to-destination ${to}`);
      else
        await run(
          "nft -f -",
          `table ip containers { chain c_${hook} { type nat hook ${hook} priority -100; fib daddr type local ${protocol} dport ${port} dnat to ${to}; }; }\n`,
        );
    }
  }

  /** Masquerades traffic from `address`, as container runtimes do for their containers. */
  async masquerade(
    verb: "add" | "delete",
    address: string,
    by: "nft" | "iptables-nft" | "iptables-legacy",
  ): Promise<void> {
    const run = (command: string, input?: string) =>
      must(["ip", "netns", "exec", this.host, ...command.split(" ")], input);
    if (by !== "nft") {
      const rule = `POSTROUTING -s ${address} ! -o docker0 -j MASQUERADE`;
      await run(`${by} -t nat ${verb === "add" ? "-A" : "-D"} ${rule}`);
    } else if (verb === "delete") await run("nft delete table ip runtime");
    else
      await run(
        "nft -f -",
        `table ip runtime { chain out { type nat hook postrouting priority 100; ip saddr ${address} oifname != "docker0" masquerade; }; }\n`,
      );
  }

  /**
   * Starts an actor process in one namespace, as `uid`. The agent's uid gets the capabilities of
   * the agent's systemd unit.
   */
  async actor(
    where: "host" | "peer" | "container",
    uid: number,
    caps = uid === AGENT_UID ? "+net_admin,+net_raw,+net_bind_service" : "-all",
  ): Promise<Actor> {
    this.#files ??= new PublicDir("im-rd");
    const files = this.#files;
    const program = await files.program(new URL("./actor.ts", import.meta.url).pathname);
    const child = spawn(
      "ip",
      [
        ...["netns", "exec", this[where]],
        ...["setpriv", `--reuid=${uid}`, `--regid=${uid}`, "--clear-groups"],
        ...(uid === 0 ? [] : [`--inh-caps=${caps}`, `--ambient-caps=${caps}`]),
        ...[files.runtime, program],
      ],
      { stdio: ["pipe", "pipe", "inherit"], cwd: files.directory },
    );
    const actor = new Actor(child);
    this.#actors.push(actor);
    await actor.send({ act: "hello" });
    return actor;
  }

  get actors(): readonly Actor[] {
    return this.#actors;
  }

  /** The pids of the guard processes. */
  async guardPids(): Promise<readonly number[]> {
    const listed = await hostRunner().run(["ip", "netns", "pids", this.host]);
    return listed.stdout
      .split("\n")
      .filter((pid) => pid !== "" && isGuardProcess(pid))
      .map(Number);
  }

  async untilGuardExited(): Promise<void> {
    const isOver = async (): Promise<boolean> => (await this.guardPids()).length === 0;
    if (!(await eventually(isOver, 2_000))) throw new Error("what holds the guard did not end");
  }

  /**
   * Creates the legacy tables by listing them. Call it before the first dump, because they cannot
   * be removed once any program has listed them.
   */
  async createLegacyTables(): Promise<void> {
    for (const program of ["iptables-legacy", "ip6tables-legacy"])
      for (const table of ["raw", "nat", "mangle", "filter"])
        await this.runner.run([program, "-t", table, "-nL"]);
  }

  /** Dumps all kernel state that a redirect could leave behind. */
  async dump(): Promise<string> {
    const commands = [
      ...[
        "iptables-nft-save",
        "ip6tables-nft-save",
        "iptables-legacy-save",
        "ip6tables-legacy-save",
      ],
      ...["nft list ruleset", "ipset list -n", "ip rule", "ip -6 rule"],
      ...["ip route show table all", "ip -6 route show table all"],
    ];
    const parts = await Promise.all(commands.map((command) => this.runner.run(command.split(" "))));
    return parts.map((ran, i) => `## ${commands[i]}\n${withoutCounts(ran.stdout)}`).join("\n");
  }

  async down(): Promise<void> {
    for (const actor of this.#actors) actor.kill();
    await Promise.all(this.#actors.map((actor) => actor.ended));
    for (const ns of [this.host, this.peer, this.container]) removeNamespace(ns);
    rmSync(dirname(this.guard.path), { recursive: true, force: true });
    this.#files?.remove();
  }
}

function isGuardProcess(pid: string): boolean {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, "utf8") === "nft\0-i\0";
  } catch {
    return false; // the process has just exited
  }
}

const withoutCounts = (text: string): string =>
  text
    .split("\n")
    .filter((line) => !line.startsWith("#"))
    .map((line) => line.replace(/\[\d+:\d+\]| expires \S+|(?<=counter) packets \d+ bytes \d+/g, ""))
    .join("\n");

async function must(argv: readonly string[], input?: string): Promise<void> {
  const ran = await hostRunner().run(argv, input);
  if (ran.code !== 0) throw new Error(`${argv.join(" ")}: ${ran.stderr}`);
}

/** Controls an actor process with one JSON command per line. See actor.ts. */
export class Actor {
  readonly #child: ChildProcess;
  readonly #waiting: ((result: unknown) => void)[] = [];
  readonly ended: Promise<void>;

  constructor(child: ChildProcess) {
    this.#child = child;
    this.ended = new Promise((resolve) => child.once("close", () => resolve()));
    if (child.stdout === null) throw new Error("the actor has no output");
    createInterface({ input: child.stdout }).on("line", (line) =>
      this.#waiting.shift()?.(JSON.parse(line)),
    );
    child.once("close", () => {
      for (const waiting of this.#waiting.splice(0)) waiting({ ended: true });
    });
  }

  get pid(): number | undefined {
    return this.#child.pid;
  }

  send<T>(command: Record<string, unknown>): Promise<T> {
    return new Promise((resolve) => {
      this.#waiting.push(resolve as (result: unknown) => void);
      this.#child.stdin?.write(`${JSON.stringify(command)}\n`);
    });
  }

  /**
   * Simulates a crash. `ip netns exec` and setpriv exec the program, so the child is the actor
   * itself.
   */
  kill(): void {
    this.#child.kill("SIGKILL");
  }
}

export async function eventually(
  claim: () => Promise<boolean> | boolean,
  withinMs: number,
): Promise<boolean> {
  const untilMs = performance.now() + withinMs * PATIENCE;
  for (;;) {
    if (await claim()) return true;
    if (performance.now() > untilMs) return false;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

/** A runner for a host on which nft is not installed. */
export const withoutNft = (runner: Runner): Runner => ({
  ...runner,
  run: (argv, input) =>
    argv[0] === "nft"
      ? Promise.resolve({ code: 127, stdout: "", stderr: "" })
      : runner.run(argv, input),
});
