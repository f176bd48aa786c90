// A disk of one agent's own: an ext4 file system on a loop device, with its executable, state, log,
// /etc and firewall programs. The agent's cgroups limit its page cache and throttle its reads.
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { readLink } from "#agent/io/host-files.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { eventually, type Hosts } from "#test/support/hosts/hosts.ts";

const CONTROLLERS = ["memory", "blkio"] as const;
export const NEEDS_DISK_CGROUPS = CONTROLLERS.every((one) => existsSync(`/sys/fs/cgroup/${one}`))
  ? undefined
  : "needs the memory and blkio controllers of cgroup v1";

const shell = (script: string) => runOrThrow(["sh", "-ec", script]);

export class SlowDisk {
  readonly directory: string;
  readonly #hosts: Hosts;
  /** MAJOR:MINOR */
  #device = "";

  constructor(hosts: Hosts) {
    this.#hosts = hosts;
    this.directory = `${hosts.directory}/disk`;
  }

  #cgroup(controller: (typeof CONTROLLERS)[number]): string {
    return `/sys/fs/cgroup/${controller}/${this.#hosts.namespaceOf("b")}`;
  }

  /** Copies the files. A second mount empties the cache, so that the agent's cgroup owns all of it. */
  async create(executable: string, stateDir: string): Promise<void> {
    const { directory: disk } = this;
    await shell(`mkdir ${disk}; truncate -s 1G ${disk}.img; mkfs.ext4 -q ${disk}.img
      mount -o loop ${disk}.img ${disk}
      cp -L ${executable} ${disk}/meshctl; cp -a ${stateDir} ${disk}/state; cp -a /etc ${disk}/etc
      cp --remove-destination /etc/netns/${this.#hosts.namespaceOf("b")}/* ${disk}/etc
      mkdir ${disk}/bin; cp -L $(for name in nft ip ss ipset; do command -v $name; done) ${disk}/bin
      umount ${disk}; mount -o loop ${disk}.img ${disk}
      # The usual 128 KiB. More gives large folios, which hide missing pages.
      blockdev --setra 256 $(findmnt -no SOURCE ${disk})`);
    const mount = readFileSync("/proc/self/mountinfo", "utf8")
      .split("\n")
      .find((line) => line.includes(` ${disk} `));
    this.#device = mount?.split(" ")[2] ?? "";
    for (const controller of CONTROLLERS) mkdirSync(this.#cgroup(controller));
  }

  /** The shell commands by which a process, as root in a mount namespace of its own, moves to this disk. */
  enter(stateDir: string): string {
    const { directory: disk } = this;
    // `ip netns exec` hides the machine's cgroups.
    const joins = CONTROLLERS.map(
      (one) => `echo $$ >/proc/${process.pid}/root${this.#cgroup(one)}/cgroup.procs`,
    );
    return `${joins.join("; ")}; mount --bind ${disk}/etc /etc; mount --bind ${disk}/state ${stateDir}
      PATH=${disk}/bin:$PATH; exec >>${disk}/agent.log 2>&1`;
  }

  /** Completes no write during `work`. */
  async frozen(work: () => Promise<unknown>): Promise<void> {
    await shell(`fsfreeze -f ${this.directory}`);
    try {
      await work();
    } finally {
      await shell(`fsfreeze -u ${this.directory}`);
    }
  }

  /** Evicts all that the kernel can of the agent's cache, and completes no read or write during `work`. */
  paused(work: () => Promise<unknown>): Promise<void> {
    return this.frozen(async () => {
      try {
        this.#throttle("read_bps", 1);
        writeFileSync(`${this.#cgroup("memory")}/memory.force_empty`, "1");
        await shell(`blockdev --flushbufs $(findmnt -no SOURCE ${this.directory})`);
        await work();
      } finally {
        this.#throttle("read_bps", 0);
      }
    });
  }

  /** Replaces a file of this disk with a copy that is in no cache. */
  async install(source: string, name: string): Promise<void> {
    const path = `${this.directory}/${name}`;
    await shell(`cp -L ${source} ${path}.new; mv ${path}.new ${path}; sync ${path}
      dd if=${path} iflag=nocache count=0`);
  }

  /** Leaves the agent `cacheBytes` beyond the memory that the kernel cannot reclaim. */
  async squeezed(cacheBytes: number, iops: number, ms: number): Promise<void> {
    const memory = this.#cgroup("memory");
    this.#throttle("read_iops", iops);
    writeFileSync(`${memory}/memory.force_empty`, "1");
    try {
      // The heap grows and shrinks meanwhile.
      for (const untilMs = performance.now() + ms; performance.now() < untilMs; await sleep(100)) {
        const stat = readFileSync(`${memory}/memory.stat`, "utf8");
        const kept = [...stat.matchAll(/^(?:active_anon|inactive_anon|unevictable) (\d+)/gm)];
        const kernel = Number(readFileSync(`${memory}/memory.kmem.usage_in_bytes`, "utf8"));
        const limit = kept.reduce((sum, [, bytes]) => sum + Number(bytes), kernel + cacheBytes);
        writeFileSync(`${memory}/memory.limit_in_bytes`, `${limit}`);
      }
    } finally {
      writeFileSync(`${memory}/memory.limit_in_bytes`, "-1");
      this.#throttle("read_iops", 0);
    }
  }

  /** The pids in its cgroups whose executable is this file of the disk. */
  processesRunning(name: string): readonly string[] {
    const pids = readFileSync(`${this.#cgroup("memory")}/cgroup.procs`, "utf8").split("\n");
    return pids.filter((pid) => readLink(`/proc/${pid}/exe`) === `${this.directory}/${name}`);
  }

  /** Ends the processes in its cgroups, which the agent started. */
  async remove(): Promise<void> {
    const procs = `${this.#cgroup("memory")}/cgroup.procs`;
    await shell(`kill -KILL $(cat ${procs}) || true`);
    await eventually("the cgroup is empty", () => readFileSync(procs, "utf8") === "");
    for (const controller of CONTROLLERS) rmdirSync(this.#cgroup(controller));
    await shell(`umount -l ${this.directory}`);
  }

  /** 0 removes the limit. */
  #throttle(what: "read_bps" | "read_iops", limit: number): void {
    writeFileSync(
      `${this.#cgroup("blkio")}/blkio.throttle.${what}_device`,
      `${this.#device} ${limit}`,
    );
  }
}
