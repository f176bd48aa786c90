// A test machine that boots with systemd as PID 1: systemd-nspawn over an overlay of the base
// image, in a network namespace of test/support/hosts/hosts.ts. It can be rebooted, and its power
// can be cut. Its disk persists until it is removed.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { ExecResult } from "#agent/io/program.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { baseImage, type ImageRecipe } from "./base-image.ts";

const PROGRAMS = ["systemd-nspawn", "mmdebstrap", "nsenter", "nft", "ip"];
const BOOT_MAX_MS = 60_000;
const PREFIX = "im-vm-";
const CGROUPS = "/sys/fs/cgroup";
/** Uses cgroups v2, and makes /proc/sys/net writable as on a real host. */
const NSPAWN = {
  SYSTEMD_NSPAWN_UNIFIED_HIERARCHY: "1",
  SYSTEMD_NSPAWN_API_VFS_WRITABLE: "network",
};
/** SIGRTMIN+4 (34 + 4): systemd starts poweroff.target (systemd(1)). */
const POWEROFF = 38;

/** Prints the reason when the suite must be skipped. */
export function canBoot(suite: string, alsoNeeded: readonly string[] = []): boolean {
  const has = (name: string): boolean => spawnSync("sh", ["-c", `command -v ${name}`]).status === 0;
  const missing = [...PROGRAMS, ...alsoNeeded].filter((name) => !has(name));
  const reasons = [
    ...(process.getuid?.() === 0 ? [] : ["machines need root"]),
    ...(missing.length === 0 ? [] : [`needs ${missing.join(", ")}: bash .ci/setup large`]),
    ...(existsSync("dist/meshctl") ? [] : ["dist/meshctl is not built: npm run build"]),
  ];
  if (reasons.length === 0) return true;
  console.error(`SKIPPED ${suite}: ${reasons.join("; ")}`);
  return false;
}

/**
 * Call after the boot. All services of a test's machines share one cgroup, which by default gets
 * only as much CPU as one other process. That is too little where a real program has a deadline.
 */
export function prioritizeMachines(): void {
  const group = `${PREFIX}${process.pid}`;
  const weights = { [`cpu/${group}/cpu.shares`]: "16384", [`${group}/cpu.weight`]: "1600" };
  for (const [file, weight] of Object.entries(weights))
    if (existsSync(join(CGROUPS, file))) writeFileSync(join(CGROUPS, file), weight);
}

export class Machine {
  readonly name: string;
  readonly #namespace: string;
  readonly #directory: string;
  #nspawn: ChildProcess | undefined;
  #init = 0;

  private constructor(name: string, namespace: string) {
    this.name = name;
    this.#namespace = namespace;
    this.#directory = mkdtempSync(join(tmpdir(), `${PREFIX}${process.pid}-${name}-`));
  }

  /** Resolves when systemd reports that the machine is up. */
  static async boot(name: string, namespace: string, image?: ImageRecipe): Promise<Machine> {
    removeLeftovers();
    const machine = new Machine(name, namespace);
    await machine.#makeDisk(await baseImage(image));
    await machine.start();
    return machine;
  }

  /** Translates a path inside the machine to a path on this host. */
  path(inside: string): string {
    return join(this.#directory, "root", inside);
  }

  write(inside: string, text: string, mode = 0o644): void {
    mkdirSync(dirname(this.path(inside)), { recursive: true });
    writeFileSync(this.path(inside), text, { mode });
  }

  async #makeDisk(base: string): Promise<void> {
    const at = this.#directory;
    for (const part of ["disk", "root"]) mkdirSync(join(at, part));
    await runOrThrow(["mount", "-t", "tmpfs", "-o", "mode=755,size=1g", "im-vm", join(at, "disk")]);
    for (const part of ["upper", "work"]) mkdirSync(join(at, "disk", part));
    const layers = `lowerdir=${base},upperdir=${at}/disk/upper,workdir=${at}/disk/work`;
    await runOrThrow(["mount", "-t", "overlay", "overlay", "-o", layers, join(at, "root")]);
    this.write("etc/hostname", `${this.name}\n`);
    this.write("etc/hosts", `127.0.0.1 localhost\n127.0.1.1 ${this.name}\n::1 localhost\n`);
    const resolv = readFileSync(`/etc/netns/${this.#namespace}/resolv.conf`, "utf8");
    rmSync(this.path("etc/resolv.conf"), { force: true }); // the systemd-resolved package makes it a symlink
    this.write("etc/resolv.conf", resolv);
  }

  async start(): Promise<void> {
    await this.#forgetRules();
    const log = openSync(join(this.#directory, "console.log"), "a");
    const command = [
      ...["systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--boot"],
      ...[`--directory=${this.path("")}`, `--hostname=${this.name}`],
      `--machine=${this.name}-${process.pid}`, // Concurrent runs must not share nspawn's directories.
      `--network-namespace-path=/run/netns/${this.#namespace}`,
      ...["--capability=CAP_NET_ADMIN,CAP_NET_RAW", "--resolv-conf=off", "--timezone=off"],
      ...["--link-journal=no", "--console=pipe", "--kill-signal=SIGRTMIN+3"],
      "--system-call-filter=add_key keyctl bpf", // for Docker's containers
    ];
    // This host may not run systemd, so the machine's cgroup is created here, in every hierarchy,
    // as systemd would.
    const groups = this.#cgroups();
    for (const group of groups) makeCgroup(group);
    const enter = groups.map((group) => `echo $$ > ${group}/cgroup.procs`).join("; ");
    this.#nspawn = spawn("sh", ["-c", `${enter}; exec "$@"`, "sh", ...command], {
      env: { ...process.env, ...NSPAWN },
      stdio: ["ignore", log, log],
      detached: true,
    });
    const supervisor = this.#nspawn.pid ?? 0;
    this.#init = await eventually(`${this.name} begins to boot`, () => initOf(supervisor), 20_000);
    await eventually(
      `${this.name} is up`,
      async () =>
        /^(running|degraded)/.test((await this.exec("systemctl", "is-system-running")).stdout),
      BOOT_MAX_MS,
    ).catch((cause: unknown) => {
      throw new Error(
        `${String(cause)}\n${readFileSync(join(this.#directory, "console.log"), "utf8")}`,
      );
    });
  }

  #cgroups(): readonly string[] {
    const hierarchies = existsSync(`${CGROUPS}/cgroup.controllers`)
      ? [CGROUPS]
      : readdirSync(CGROUPS).map((name) => `${CGROUPS}/${name}`);
    return hierarchies
      .filter((path) => existsSync(`${path}/cgroup.procs`))
      .map((path) => `${path}/im-vm-${process.pid}/${this.name}`);
  }

  /** Flushes rules and routes, as a real reboot does. The namespace would otherwise keep them. */
  async #forgetRules(): Promise<void> {
    const script = `
      nft flush ruleset
      for f in -4 -6; do
        ip $f route show table all proto 143 | while read -r line; do ip $f route del $line || true; done
        ip $f rule show | grep -v -e 'lookup local' -e 'lookup main' -e 'lookup default' | sed 's/:.*//' | while read -r p; do ip $f rule del pref $p; done
      done`;
    await runOrThrow(["ip", "netns", "exec", this.#namespace, "sh", "-c", script]);
  }

  /** Runs a command in the machine as root. */
  exec(...command: readonly string[]): Promise<ExecResult> {
    const enter = ["nsenter", "-t", `${this.#init}`, "-m", "-u", "-i", "-n", "-p", "-C", "--"];
    return run([...enter, ...command], { timeoutMs: 120_000, env: { HOME: "/root" } });
  }

  /** Runs a bash script and returns its trimmed stdout. Throws if it fails. */
  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.exec("bash", "-c", script);
    if (code === 0) return stdout.trim();
    throw new Error(`${this.name}: ${script}\nended with ${code}: ${stderr}${stdout}`);
  }

  /** Shuts down cleanly and boots again. */
  async reboot(): Promise<void> {
    process.kill(this.#init, POWEROFF);
    await this.#hasEnded();
    await this.start();
  }

  /** nspawn exits when the machine reboots itself. This boots it again, until `work` has settled. */
  async completeRebootsDuring(work: Promise<unknown>): Promise<void> {
    const settled = Promise.allSettled([work]);
    while ((await Promise.race([settled, Bun.sleep(200)])) === undefined)
      if (this.#nspawn !== undefined && isOver(this.#nspawn)) await this.start();
  }

  /** Kills the machine without stopping any unit. */
  async cutPower(): Promise<void> {
    process.kill(this.#init, "SIGKILL");
    await this.#hasEnded();
  }

  async remove(): Promise<void> {
    if (this.#nspawn !== undefined && !isOver(this.#nspawn)) {
      for (const pid of [this.#init, this.#nspawn.pid ?? 0]) killIfThere(pid);
      await this.#hasEnded();
    }
    removeDisk(this.#directory);
    for (const group of this.#cgroups())
      spawnSync("sh", [
        "-c",
        `find ${group} -depth -type d -exec rmdir {} + ; rmdir ${dirname(group)}`,
      ]);
  }

  #hasEnded(): Promise<boolean> {
    return eventually(
      `${this.name} is powered off`,
      () => this.#nspawn !== undefined && isOver(this.#nspawn),
      60_000,
    );
  }
}

const isOver = (child: ChildProcess): boolean =>
  child.exitCode !== null || child.signalCode !== null;

/** Never crosses a mount point, so a mount that failed to unmount keeps its content. */
function removeDisk(directory: string): void {
  for (const part of ["root", "disk"]) spawnSync("umount", [join(directory, part)]);
  spawnSync("rm", ["-rf", "--one-file-system", directory]);
}

/** Removes the machines of killed runs. Each name contains its owner's pid. */
function removeLeftovers(): void {
  for (const name of readdirSync(tmpdir())) {
    const [, pid] = /^im-vm-(\d+)-/.exec(name) ?? [];
    if (pid === undefined || existsSync(`/proc/${pid}`)) continue;
    const directory = join(tmpdir(), name);
    const listed = spawnSync("pgrep", ["-f", `^systemd-nspawn .*--directory=${directory}/`], {
      encoding: "utf8",
    });
    for (const supervisor of listed.stdout.split("\n").filter(Boolean).map(Number)) {
      killIfThere(initOf(supervisor) ?? 0);
      killIfThere(supervisor);
    }
    removeDisk(directory);
  }
  // Otherwise thousands of cgroups pile up, and nft searches them all for each rule whose cgroup is
  // gone.
  const sweep = `for group in ${CGROUPS}/${PREFIX}* ${CGROUPS}/*/${PREFIX}*; do
    [ -d "/proc/\${group##*-}" ] || find "$group" -depth -type d -delete
  done`;
  spawnSync("sh", ["-c", sweep]);
}

function killIfThere(pid: number): void {
  try {
    if (pid > 1) process.kill(pid, "SIGKILL");
  } catch {
    // the process has already exited
  }
}

/** The host pid of the machine's PID 1. nspawn starts it through a short-lived child. */
function initOf(supervisor: number): number | undefined {
  const { stdout } = spawnSync("pgrep", ["-P", `${supervisor}`], { encoding: "utf8" });
  return stdout
    .split("\n")
    .filter(Boolean)
    .map(Number)
    .find((pid) => /^NSpid:\t\d+\t1$/m.test(statusOf(pid)));
}

function statusOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/status`, "utf8");
  } catch {
    return ""; // the process has just exited
  }
}

/** A new group of the cpuset hierarchy is unusable until it has CPUs and memory. */
function makeCgroup(path: string): void {
  mkdirSync(path, { recursive: true });
  for (const group of [dirname(path), path])
    for (const file of ["cpuset.cpus", "cpuset.mems"])
      if (existsSync(`${group}/${file}`) && existsSync(`${dirname(group)}/${file}`))
        writeFileSync(`${group}/${file}`, readFileSync(`${dirname(group)}/${file}`, "utf8"));
}
