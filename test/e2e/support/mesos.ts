// A real Mesos 1.11 master and agent on one test host, with the flags and ACLs of docs/tasks/mesos.md.
// Both run in one process, so a cluster has one agent and no elections.
import { type ChildProcess, spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { resolve } from "node:path";
import { snippetOf } from "#test/docs/pages.ts";
import { post } from "#test/e2e/programs/mesos/http-api.ts";
import { ADDRESS, eventually, type Hosts } from "#test/support/hosts/hosts.ts";
import type { Member } from "./mesh.ts";
import { CONTAINERS, TASK_APP } from "./platforms.ts";
import { UID } from "./ports.ts";

const LIBRARIES = resolve(".cache/mesos");
const PROGRAMS = resolve("test/e2e/programs/mesos");
/** Config servers reach the master through a relay, which a test can stop. */
const RELAY_PORT = 5051;
/** The secret of every principal. */
export const MESOS_SECRET = "not-a-real-secret";
/** Every task of the network `tasks` gets this address. */
export const CNI_ADDRESS = "10.79.9.2";
/** The value of Hosts.mountCgroups for the hosts of a Mesos agent. */
export const MOUNT_CGROUPS_V1 = `mount -t tmpfs -o mode=755 none /sys/fs/cgroup; mkdir /sys/fs/cgroup/net_cls /sys/fs/cgroup/freezer
  mount -t cgroup -o net_cls,net_prio none /sys/fs/cgroup/net_cls; mount -t cgroup -o freezer none /sys/fs/cgroup/freezer`;

const CNI_NETWORK = {
  cniVersion: "0.2.0",
  name: "tasks",
  type: "bridge",
  bridge: "mesos0",
  isDefaultGateway: true,
  ipam: { type: "static", addresses: [{ address: `${CNI_ADDRESS}/24`, gateway: "10.79.9.1" }] },
};
/** After SIGTERM, the app serves until no request has arrived for QUIET_MS. */
const APP = `${TASK_APP}
process.on("SIGTERM", () => {
  const timer = setTimeout(() => setImmediate(process.exit), Number(process.env.QUIET_MS));
  server.on("request", () => timer.refresh());
});`;

/** The code block of docs/tasks/mesos.md that contains `text`. */
export const fromGuide = (text: string): string => snippetOf("docs/tasks/mesos.md", text);

export class Mesos {
  readonly directory: string;
  readonly cgroupRoot: string;
  readonly #hosts: Hosts;
  readonly #host: Member;
  #relay: ChildProcess | undefined;

  constructor(hosts: Hosts, host: Member) {
    this.#hosts = hosts;
    this.#host = host;
    this.directory = `${hosts.directory}/mesos-${host}`;
    this.cgroupRoot = cgroupRootOf(host);
  }

  /** Resolves when the master responds. Tasks run as the user of the workload `client`. */
  async start(): Promise<this> {
    const { directory } = this;
    await this.#writeFiles();
    const documented = (fromGuide("MESOS_ACLS") + fromGuide("MESOS_ISOLATION"))
      .replaceAll("/etc/mesos", directory)
      .trim();
    const env = {
      ...Object.fromEntries(documented.split("\n").map((line) => line.split("="))),
      LD_LIBRARY_PATH: LIBRARIES,
      LIBPROCESS_IP: ADDRESS[this.#host],
      LIBPROCESS_PORT: "5050",
      MESOS_HOSTNAME: ADDRESS[this.#host],
      MESOS_WORK_DIR: `${directory}/work`,
      MESOS_REGISTRY: "in_memory",
      MESOS_LAUNCHER: "linux",
      MESOS_LAUNCHER_DIR: directory,
      MESOS_CGROUPS_ROOT: this.cgroupRoot,
      MESOS_SYSTEMD_ENABLE_SUPPORT: "false",
      MESOS_HTTP_CREDENTIALS: `${directory}/credentials.json`,
      MESOS_NETWORK_CNI_CONFIG_DIR: `${directory}/cni`,
      MESOS_NETWORK_CNI_PLUGINS_DIR: `${CONTAINERS}/usr/lib/cni`,
      MESOS_NETWORK_CNI_ROOT_DIR_PERSIST: "true",
      MESOS_ALLOCATION_INTERVAL: "200ms",
      MESOS_EXECUTOR_REGISTRATION_TIMEOUT: "10mins",
      // The lower ports are as in DC/OS.
      MESOS_RESOURCES: "cpus:64;mem:65536;disk:1024;ports:[1025-32000]",
    };
    const mount = this.#hosts.mountCgroups === undefined ? MOUNT_CGROUPS_V1 : ":";
    const cluster = `/usr/bin/python3 ${PROGRAMS}/local-cluster.py ${LIBRARIES}/_scheduler.so`;
    const as = { uid: 0, env, log: `mesos-${this.#host}` };
    this.#hosts.spawn(this.#host, ["sh", "-ec", `${mount}; exec ${cluster}`], as);
    this.#forward(`${directory}/api.sock`);
    this.#relay = this.#forward(RELAY_PORT);
    const responds = () => this.operate("GET_HEALTH").then(Boolean, () => false);
    await eventually("Mesos starts", responds, 30_000).catch((cause: unknown) => {
      throw new Error(`${cause}\n${this.errors}`);
    });
    return this;
  }

  /** SIGSTOP delays the master's events, and SIGKILL makes the master unreachable. */
  signalRelay(signal: "SIGSTOP" | "SIGCONT" | "SIGKILL"): void {
    this.#relay?.kill(signal);
  }

  post(path: string, principal: string, call: object, more = {}): Promise<IncomingMessage> {
    const headers = { authorization: `Basic ${btoa(`${principal}:${MESOS_SECRET}`)}`, ...more };
    return post({ socketPath: `${this.directory}/api.sock`, path, headers }, call);
  }

  /** Calls the operator API as the mesh's principal. */
  operate(type: string): Promise<IncomingMessage> {
    return this.post("/api/v1", "ironmesh", { type });
  }

  /** The latest warnings and errors of the master, the agent and the executors. */
  get errors(): string {
    return readFileSync(`${this.directory}.log`, "utf8")
      .replace(/^I\d{4} .*\n/gm, "")
      .slice(-3_000);
  }

  /** Kills all tasks, and removes their cgroups. Call it after Hosts.down(). */
  removeCgroups(): void {
    const roots = `/sys/fs/cgroup/*/${this.cgroupRoot}`;
    const script = `${MOUNT_CGROUPS_V1}; for attempt in $(seq 50); do
      for state in ${roots}/*/freezer.state; do echo THAWED >$state; done
      kill -9 $(cat ${roots}/*/cgroup.procs); find ${roots} -depth -type d -delete && break; sleep 0.1; done`;
    spawnSync("unshare", ["--mount", "sh", "-c", script]);
  }

  #forward(from: string | number): ChildProcess {
    const command = relayCommand(from, { host: ADDRESS[this.#host], port: 5050 });
    return this.#hosts.spawn(this.#host, command, { uid: 0, log: "relay" });
  }

  async #writeFiles(): Promise<void> {
    const any = { type: "ANY" };
    const principals = { values: ["marathon", "intruder"] };
    const node = Bun.which("node");
    const program = await this.#hosts.nodeProgram(`${PROGRAMS}/executor.ts`);
    const executor = `#!/bin/sh\ncd /; exec setpriv --reuid ${UID.client} --regid ${UID.client} --clear-groups ${node} ${program}\n`;
    const files = {
      "mesos-containerizer": readFileSync(`${PROGRAMS}/containerizer.py`, "utf8"),
      "mesos-executor": executor,
      "mesos-default-executor": executor,
      app: `#!${node}\n${APP}`,
      "cni/tasks.conf": JSON.stringify(CNI_NETWORK),
      "credentials.json": JSON.stringify({
        credentials: ["ironmesh", ...principals.values].map((principal) => ({
          principal,
          secret: MESOS_SECRET,
        })),
      }),
      "acls.json": JSON.stringify({
        permissive: false,
        register_frameworks: [{ principals, roles: any }],
        run_tasks: [{ principals, users: any }],
        register_agents: [{ principals: any, agents: any }],
        ...JSON.parse(fromGuide("view_executors")),
      }),
    };
    mkdirSync(`${this.directory}/cni`, { recursive: true });
    for (const [name, text] of Object.entries(files))
      writeFileSync(`${this.directory}/${name}`, text, { mode: 0o755 });
  }
}

/** Differs between test runs that share a machine. */
const cgroupRootOf = (host: Member): string => `ironmesh-mesos-${process.pid}-${host}`;

/** The `mesos` field of a source for the cluster on that host. It connects through the relay. */
export const mesosSource = (host: Member, credentialFile: string) => ({
  addresses: [`http://${ADDRESS[host]}:${RELAY_PORT}`],
  cgroupRoot: cgroupRootOf(host),
  credentialFile,
});

/** A program that forwards the connections to a port or Unix socket. */
const relayCommand = (from: string | number, to: object): string[] => [
  "node",
  "-e",
  `const net = require("net"); net.createServer((a) => { const b = net.connect(${JSON.stringify(to)});
    for (const [from, to] of [[a, b], [b, a]]) from.on("error", () => to.destroy()).pipe(to); }).listen(${JSON.stringify(from)});`,
];
