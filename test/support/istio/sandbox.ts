// The pod network. Host c is the only node: it has a bridge for the pods, and routes between them and the VMs.
import type { ChildProcess } from "node:child_process";
import { chownSync, mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, type As, enter, type Hosts, removeNamespace } from "#test/support/hosts/hosts.ts";

export const NODE = "node-1";
export const POD_BRIDGE = "pods";
export const PROXY_UID = 1337;
const SUBNET = "10.244.0";
const ROUTER = `${SUBNET}.1`;

/** The VMs get a route to the pods, but none to the services' cluster addresses. */
export async function createPodNetwork(hosts: Hosts): Promise<void> {
  const node = hosts.namespaceOf("c");
  const input = `
    ip -n ${node} link add ${POD_BRIDGE} address 02:00:00:00:00:01 up type bridge forward_delay 0
    ip -n ${node} addr add ${ROUTER}/24 dev ${POD_BRIDGE}
    ip netns exec ${node} sysctl -qw net.ipv4.ip_forward=1
    ip -n ${hosts.namespaceOf("a")} route add ${SUBNET}.0/24 via ${ADDRESS.c}
    ip -n ${hosts.namespaceOf("b")} route add ${SUBNET}.0/24 via ${ADDRESS.c}`;
  await runOrThrow(["sh", "-e"], { input });
}

/** A pod's network namespace, and the working directory of its programs. */
export class Sandbox {
  readonly address: string;
  readonly netns: string;
  readonly directory: string;
  readonly #hosts: Hosts;
  readonly #link: string;

  /** `index` is from 1 to 253. */
  constructor(hosts: Hosts, index: number) {
    this.#hosts = hosts;
    this.#link = `pod${index}`;
    this.address = `${SUBNET}.${index + 1}`;
    this.netns = `${hosts.namespaceOf("c")}-box${index}`;
    this.directory = `${hosts.directory}/${this.#link}`;
  }

  /** `namespace` is the pod's, for the DNS search list. */
  async create(namespace: string): Promise<void> {
    const node = this.#hosts.namespaceOf("c");
    const search = `${namespace}.svc.cluster.local svc.cluster.local cluster.local`;
    const resolver = `nameserver ${ADDRESS.c}\nsearch ${search}\noptions ndots:5\n`;
    mkdirSync(`/etc/netns/${this.netns}`, { recursive: true });
    writeFileSync(`/etc/netns/${this.netns}/resolv.conf`, resolver);
    mkdirSync(this.directory);
    chownSync(this.directory, PROXY_UID, PROXY_UID);
    const input = `
      ip netns add ${this.netns}
      ip -n ${node} link add ${this.#link} master ${POD_BRIDGE} up type veth peer name eth0 netns ${this.netns}
      ip -n ${this.netns} addr add ${this.address}/24 dev eth0
      ip -n ${this.netns} link set lo up
      ip -n ${this.netns} link set eth0 up
      ip -n ${this.netns} route add default via ${ROUTER}`;
    await runOrThrow(["sh", "-e"], { input });
  }

  /** Writes files for the proxy's user. Istio's programs find their volumes by relative paths. */
  async mount(files: Readonly<Record<string, string>>): Promise<void> {
    for (const [path, content] of Object.entries(files)) {
      mkdirSync(dirname(`${this.directory}/${path}`), { recursive: true });
      writeFileSync(`${this.directory}/${path}`, content);
    }
    await runOrThrow(["chown", "-R", `${PROXY_UID}`, this.directory]);
  }

  spawn(command: readonly string[], as: As & { readonly log: string }): ChildProcess {
    const inPod = [...enter(this.netns, as), "env", "-C", this.directory, ...command];
    return this.#hosts.spawn("c", inPod, { ...as, uid: 0 });
  }

  /** Runs a command as root, and throws if it fails. */
  run(command: readonly string[]): Promise<string> {
    return runOrThrow([...enter(this.netns, { uid: 0 }), ...command]);
  }

  /** Afterwards packets to and from the pod are lost. */
  async disconnect(): Promise<void> {
    await this.run(["ip", "link", "del", "eth0"]);
  }

  remove(): void {
    removeNamespace(this.netns);
  }
}
