// Runs a host's agent under a real systemd, which holds its sockets while it is down. The manager is
// a user instance in the host's network namespace, so no machine has to boot.
import { type ChildProcess, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { isRunning, readText } from "#agent/io/host-files.ts";
import { enter, eventually } from "#test/support/hosts/hosts.ts";
import { CAPABILITIES, type Member, type Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

/** The settings of the real unit that decide what happens after a kill or a hang. */
const SUPERVISION =
  /^(Type|NotifyAccess|Restart\w*|Watchdog\w+|TimeoutStopSec|FileDescriptorStoreMax)=.*/gm;
const MOUNT_CGROUPS = "mount -t cgroup2 none /sys/fs/cgroup";

export const isAgent = (pid: string): boolean =>
  readText(`/proc/${pid}/cmdline`)?.includes("\0agent\0") === true;

export class SupervisedAgent {
  readonly #mesh: Mesh;
  readonly #host: Member;
  readonly #directory: string;
  readonly #cgroup: string;
  readonly #manager: ChildProcess;

  /** Replaces the host's running agent. */
  static async start(mesh: Mesh, host: Member): Promise<SupervisedAgent> {
    await mesh.kill(host);
    const agent = new SupervisedAgent(mesh, host);
    await agent.#untilServing();
    return agent;
  }

  private constructor(mesh: Mesh, host: Member) {
    const namespace = mesh.hosts.namespaceOf(host);
    const directory = `${mesh.hosts.directory}/systemd-${host}`;
    this.#mesh = mesh;
    this.#host = host;
    this.#directory = directory;
    this.#cgroup = `/sys/fs/cgroup/${namespace}`;
    const asAgent = enter(namespace, { uid: UID.agent, capabilities: CAPABILITIES });
    const unit = [
      "[Unit]\nDefaultDependencies=no\nStartLimitIntervalSec=0\n[Service]\nWorkingDirectory=/",
      ...(readFileSync("systemd/ironmesh-agent.service", "utf8").match(SUPERVISION) ?? []),
      `ExecStartPre=sh -c 'while [ -e ${directory}/hold ]; do sleep 0.1; done'`,
      `ExecStart=${[...asAgent, ...mesh.agentCommand(host)].join(" ")}`,
      `TimeoutStartSec=infinity\nStandardOutput=append:${mesh.hosts.directory}/agent-${host}.log`,
    ];
    mkdirSync(`${directory}/systemd`, { recursive: true });
    writeFileSync(`${directory}/agent.service`, unit.join("\n"));
    const script = `${MOUNT_CGROUPS}; mkdir ${this.#cgroup}; echo $$ > ${this.#cgroup}/cgroup.procs
      mkdir -p /run/systemd; mount -t tmpfs none /run/systemd; mkdir /run/systemd/system
      umask 0; exec /lib/systemd/systemd --user --unit=agent.service --log-target=console`;
    const env = { XDG_RUNTIME_DIR: directory, SYSTEMD_UNIT_PATH: directory, IRONMESH_POISON: "1" };
    this.#manager = mesh.hosts.spawn(host, ["sh", "-ec", script], {
      uid: 0,
      env,
      log: `systemd-${host}`,
    });
  }

  /**
   * Sends the signal to the agent, and lets no new one start until `during` has ended. The watchdog
   * kills an agent that is stopped. Resolves when the next agent serves.
   */
  async absent(signal: NodeJS.Signals, during: () => Promise<unknown>): Promise<void> {
    const { pid } = await this.#untilServing();
    writeFileSync(`${this.#directory}/hold`, "");
    process.kill(pid, signal);
    await during().finally(() => rmSync(`${this.#directory}/hold`));
    await this.untilReplaced(pid);
  }

  /** The manager's open descriptors, which include its store. */
  get descriptors(): number {
    return readdirSync(`/proc/${this.#manager.pid}/fd`).length;
  }

  /** Kills the agent, even one that does not serve yet. Returns its pid. */
  kill(): number {
    const { pid: manager } = this.#manager;
    const children = readFileSync(`/proc/${manager}/task/${manager}/children`, "utf8").split(" ");
    const pid = Number(children.find(isAgent));
    process.kill(pid, "SIGKILL");
    return pid;
  }

  /** Resolves when these processes have ended, and an agent serves. */
  async untilReplaced(...pids: readonly number[]): Promise<void> {
    await eventually("the agent has ended", () => !pids.some(isRunning), 30_000);
    await this.#untilServing();
  }

  #untilServing() {
    return this.#mesh.untilServing(this.#host);
  }

  /** Ends the manager and all its processes, as a power cut does. */
  async stop(): Promise<void> {
    if (this.#manager.exitCode !== null || this.#manager.signalCode !== null) return;
    const exited = once(this.#manager, "exit");
    const inCgroups = (script: string) =>
      spawnSync("unshare", ["-m", "sh", "-c", `${MOUNT_CGROUPS}; ${script}`]).status === 0;
    inCgroups(`kill -KILL $(find ${this.#cgroup} -name cgroup.procs -exec cat {} +)`);
    await exited;
    await eventually("the cgroup is empty", () =>
      inCgroups(`find ${this.#cgroup} -depth -type d -delete`),
    );
  }
}
