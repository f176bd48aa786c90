// Finds the addresses of a task with its own network namespace, using only the kernel:
//   cgroup -> its processes -> their namespace -> the host's veth that ends there -> the addresses of that end
// The agent's CAP_NET_ADMIN is enough. A namespace that a task creates for itself has no veth on
// the host, so it is ignored.

import { closeSync, existsSync, openSync, readdirSync, readFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { unlessThrown } from "#agent/base/errors.ts";
import { readIpv4, readIpv6 } from "#agent/os/loop/address.ts";
import { Rtnetlink } from "#agent/os/netlink/rtnetlink.ts";
import { AF_INET } from "#agent/os/sys/libc.ts";
import { type CgroupMounts, cgroupMounts } from "./cgroup.ts";
import { containerBridges } from "./container-bridges.ts";

const RTM_GETLINK = 18;
const RTM_GETADDR = 22;
const RTM_GETNSID = 90;
const IFLA_LINK = 5;
const IFLA_MASTER = 10;
const IFLA_LINK_NETNSID = 37;
const IFA_ADDRESS = 1;
const IFA_LOCAL = 2;
const IFA_TARGET_NETNSID = 10;
const NETNSA_NSID = 1;
const NETNSA_PID = 2;
const NETNSA_FD = 3;
const RT_SCOPE_UNIVERSE = 0;
/** In struct ifinfomsg and struct ifaddrmsg. */
const INDEX_AT = 4;
/** In struct ifaddrmsg. */
const SCOPE_AT = 3;

/**
 * Limits for walking one cgroup tree. A task's processes share its namespace, so the first few are
 * enough.
 */
const DIRECTORIES_MAX = 8;
const PROCESSES_PER_DIRECTORY_MAX = 8;
/** Per veth. */
const ADDRESSES_MAX = 8;

export interface NetworkOwner {
  readonly cgroups: readonly string[];
  /** A file in /run/netns. */
  readonly networkNamespace?: string | undefined;
}

export type OwnNetwork =
  /** It has neither a process nor a namespace. */
  | { readonly is: "absent" }
  /** No veth of this host leads to it. Usually it runs in the host's network. */
  | { readonly is: "host" }
  /** Its veth is not on a container bridge, so the agent does not intercept its connections. */
  | { readonly is: "routed" }
  /** `addresses` is empty before Linux 4.20, and for a moment after the start. `link`: see hasLink(). */
  | {
      readonly is: "bridged";
      readonly addresses: readonly string[];
      readonly link?: number | undefined;
    };

interface Veth {
  readonly index: number;
  /** The kernel's id of the namespace at its other end. */
  readonly namespace: number;
  /** Interface index of that end. */
  readonly peer: number;
  /** Interface index of its bridge. */
  readonly master: number | undefined;
}

const zeros = (length: number): number[] => new Array<number>(length).fill(0);

export class NetworkNamespaces {
  #opened: Rtnetlink | undefined;
  #mounts: CgroupMounts | undefined;

  get #socket(): Rtnetlink {
    this.#opened ??= new Rtnetlink();
    return this.#opened;
  }

  /** One result for each owner, in the same order. */
  read(owners: readonly NetworkOwner[]): OwnNetwork[] {
    // Must run first: the kernel assigns a namespace its id when it lists a link that ends there.
    const veths = this.#veths();
    this.#mounts ??= cgroupMounts();
    const mounts = this.#mounts;
    let bridges: ReadonlySet<number | undefined> | undefined;
    return owners.map(({ cgroups, networkNamespace }): OwnNetwork => {
      const pids = cgroups.flatMap((path) => processesIn(path, mounts));
      const ids = new Set(veths.length === 0 ? [] : pids.map((pid) => this.#idOf(NETNSA_PID, pid)));
      if (networkNamespace !== undefined) ids.add(this.#idOfFile(networkNamespace));
      const own = veths.filter(({ namespace }) => ids.has(namespace));
      if (own.length > 0) bridges ??= bridgeIndexes();
      const bridged = own.filter(({ master }) => bridges?.has(master));
      if (bridged.length > 0)
        return {
          is: "bridged",
          addresses: bridged.flatMap((veth) => this.#addressesOf(veth)),
          link: bridged[0]?.index,
        };
      if (own.length > 0) return { is: "routed" };
      return { is: pids.length === 0 ? "absent" : "host" };
    });
  }

  /** False once a task's veth is gone, so that another task may have its address. Linux reuses no index. */
  hasLink(index: number): boolean {
    let isFound = false;
    const head = [...new Uint8Array(Int32Array.of(0, index, 0, 0).buffer)];
    this.#socket.query({ type: RTM_GETLINK, isDump: false, head }, () => {
      isFound = true;
    });
    return isFound;
  }

  /** The kernel's id of an open namespace. -1: no link of this host leads to it. */
  idOf(namespaceFd: number): number {
    return this.#idOf(NETNSA_FD, namespaceFd);
  }

  /** The addresses of an open namespace on these bridges, each with the CIDR ranges of its bridge. */
  addressesOn(bridges: readonly string[], namespaceFd: number) {
    const [veths, id, interfaces] = [this.#veths(), this.idOf(namespaceFd), networkInterfaces()];
    return veths
      .filter(({ namespace }) => namespace === id)
      .flatMap((veth) => {
        const bridge = bridges.find((name) => indexOf(name) === veth.master);
        const ranges = interfaces[bridge ?? ""]?.flatMap(({ cidr }) => cidr ?? []);
        return ranges === undefined
          ? []
          : this.#addressesOf(veth).map((address) => ({ address, ranges }));
      });
  }

  /** The addresses of all other namespaces on the bridges of an open namespace. One query for each. */
  neighboursOf(namespaceFd: number): string[] {
    const [veths, id] = [this.#veths(), this.idOf(namespaceFd)];
    const bridges = veths.filter(({ namespace }) => namespace === id).map(({ master }) => master);
    return veths
      .filter(({ namespace, master }) => namespace !== id && bridges.includes(master))
      .flatMap((veth) => this.#addressesOf(veth));
  }

  #veths(): Veth[] {
    const { view } = this.#socket;
    const veths: Veth[] = [];
    this.#socket.query(
      { type: RTM_GETLINK, isDump: true, head: zeros(16) },
      (headAt, attributes) => {
        const found = attributes();
        const namespaceAt = found.get(IFLA_LINK_NETNSID);
        if (namespaceAt === undefined) return;
        const namespace = view.getInt32(namespaceAt, true);
        // Old kernels omit IFLA_LINK where both ends have the same index.
        const peer = view.getInt32(found.get(IFLA_LINK) ?? headAt + INDEX_AT, true);
        const masterAt = found.get(IFLA_MASTER);
        const master = masterAt === undefined ? undefined : view.getInt32(masterAt, true);
        if (namespace >= 0)
          veths.push({ index: view.getInt32(headAt + INDEX_AT, true), namespace, peer, master });
      },
    );
    return veths;
  }

  /** -1: the namespace has no id, or the process has ended. */
  #idOf(by: typeof NETNSA_PID | typeof NETNSA_FD, value: number): number {
    let id = -1;
    const attribute = [by, value] as const;
    this.#socket.query(
      { type: RTM_GETNSID, isDump: false, head: zeros(4), attribute },
      (_, all) => {
        const at = all().get(NETNSA_NSID);
        if (at !== undefined) id = this.#socket.view.getInt32(at, true);
      },
    );
    return id;
  }

  #idOfFile(name: string): number {
    const fd = unlessThrown(() => openSync(join("/run/netns", name), "r"));
    if (fd === undefined) return -1;
    const id = this.#idOf(NETNSA_FD, fd);
    closeSync(fd);
    return id;
  }

  #addressesOf({ namespace, peer }: Veth): string[] {
    const { view, bytes } = this.#socket;
    const addresses: string[] = [];
    const attribute = [IFA_TARGET_NETNSID, namespace] as const;
    this.#socket.query(
      { type: RTM_GETADDR, isDump: true, head: zeros(8), attribute },
      (at, all) => {
        if (view.getInt32(at + INDEX_AT, true) !== peer) return;
        const found = all();
        const addressAt = found.get(IFA_LOCAL) ?? found.get(IFA_ADDRESS);
        // A kernel that ignores the attribute returns the host's own addresses, and omits the
        // attribute.
        if (addressAt === undefined || !found.has(IFA_TARGET_NETNSID)) return;
        if (bytes[at + SCOPE_AT] === RT_SCOPE_UNIVERSE && addresses.length < ADDRESSES_MAX)
          addresses.push((bytes[at] === AF_INET ? readIpv4 : readIpv6)(bytes, addressAt));
      },
    );
    return addresses;
  }
}

const bridgeIndexes = (): ReadonlySet<number> =>
  new Set(containerBridges().map(({ name }) => indexOf(name)));

const indexOf = (link: string): number =>
  Number(unlessThrown(() => readFileSync(`/sys/class/net/${link}/ifindex`, "latin1")));

/** Some processes of the cgroup and of those below it. With cgroups v1, every platform puts its tasks into the freezer's hierarchy. */
function processesIn(path: string, { unified, freezer }: CgroupMounts): number[] {
  const directories = [unified, freezer].flatMap((root) => (root ? join(root, path) : []));
  const pids: number[] = [];
  for (const [i, directory] of directories.entries()) {
    if (i >= DIRECTORIES_MAX) break;
    // Most paths of a task do not exist, and an exception costs more than this call.
    if (!existsSync(directory)) continue;
    const listed = unlessThrown(() => readFileSync(join(directory, "cgroup.procs"), "latin1"));
    if (listed === undefined) continue;
    pids.push(...listed.split("\n", PROCESSES_PER_DIRECTORY_MAX).map(Number));
    const entries = unlessThrown(() => readdirSync(directory, { withFileTypes: true })) ?? [];
    for (const entry of entries)
      if (entry.isDirectory()) directories.push(join(directory, entry.name));
  }
  return pids.filter((pid) => pid > 0);
}
