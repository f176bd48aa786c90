// The benchmark's network. The benchmark runs in its own namespaces (network, mounts, pids), so
// nothing outlives it and runs do not interfere. Stand-ins have addresses in the benchmark's
// namespace. Each server has its own namespace, with one veth pair to them and one to Consul.
import { execFileSync, spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";

const INSIDE = "IRONMESH_BENCH_CONTROL_INSIDE";

/** Starts this program again in new namespaces and exits with its code. Returns only there. */
export function enterNamespaces(): void {
  if (process.env[INSIDE] === undefined) {
    const flags = ["--net", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"];
    const command = ["--pdeathsig", "KILL", "unshare", ...flags, ...process.argv];
    const env = { ...process.env, [INSIDE]: "1" };
    process.exit(spawnSync("setpriv", command, { env, stdio: "inherit" }).status ?? 1);
  }
  shell(`
    mkdir -p /run/netns; mount -t tmpfs none /run/netns
    ip link set lo up
    sysctl -qw net.ipv4.ip_forward=1
    ip route add local 10.80.0.0/16 dev lo
    ip address add ${CONSUL_ADDRESS}/32 dev lo`);
}

export const CONSUL_ADDRESS = "10.83.0.1";
export const addressOfHost = (index: number): string =>
  `10.80.${Math.floor(index / 250)}.${1 + (index % 250)}`;

export interface Machine {
  readonly namespace: string;
  readonly address: string;
}

let machines = 0;

/**
 * Adds a network namespace whose `eth0` connects to the other hosts. A server also has `eth1`,
 * which connects to Consul.
 */
export function addMachine(isServer = false): Machine {
  const n = machines++;
  const namespace = `machine-${n}`;
  const cable = (inner: string, network: string, route: string): string => `
    ip link add ${inner}-${n} type veth peer name ${inner} netns ${namespace}
    ip address add ${network}.1/24 dev ${inner}-${n}; ip link set ${inner}-${n} up
    ip -n ${namespace} address add ${network}.2/24 dev ${inner}; ip -n ${namespace} link set ${inner} up
    ip -n ${namespace} route add ${route} via ${network}.1`;
  shell(`
    ip netns add ${namespace}; ip -n ${namespace} link set lo up
    ${cable("eth0", `10.81.${n}`, "default")}
    ${isServer ? cable("eth1", `10.82.${n}`, CONSUL_ADDRESS) : ""}`);
  return { namespace, address: `10.81.${n}.2` };
}

/**
 * The counters of `eth0` in that process's namespace, as in proc_pid_net(5): eight for receiving,
 * then eight for sending.
 */
export function countersOfCable(pid: number): readonly number[] {
  const line = /eth0:(.*)/.exec(readFileSync(`/proc/${pid}/net/dev`, "latin1"))?.[1] ?? "";
  return line.trim().split(/\s+/).map(Number);
}

/** Drops all packets between a server and Consul. */
export const cutFromConsul = ({ namespace }: Machine): void =>
  shell(`ip link set ${namespace.replace("machine", "eth1")} down`);

/**
 * Gives all machines a resolv.conf that does not depend on this machine's. No resolver runs at its
 * address.
 */
export function ownResolver(directory: string): void {
  shell(`
    echo nameserver 10.80.255.1 > ${directory}/resolv.conf; chmod 644 ${directory}/resolv.conf
    mount --bind ${directory}/resolv.conf /etc/resolv.conf`);
}

const shell = (script: string): void => void execFileSync("sh", ["-ec", script]);
