// Maps the client of a Unix connection to its workload, with the redirect's selectors and precedence.
// In the host's network the first matching owner decides, and in a container the address does.
// A client is denied whenever a lookup fails, so it never falls through to a broader selector.

import { join } from "node:path";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type CgroupMounts, cgroupMounts, classIdOf, type Owner } from "#agent/os/host/cgroup.ts";
import { NetworkNamespaces } from "#agent/os/host/network-namespaces.ts";
import { findCgroup, isInCgroup } from "#agent/os/host/process-cgroup.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import type { UnixPeer } from "#agent/os/unix/unix-peer.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { type ContainerNames, ContainerNetworks } from "#agent/policy/lookup/container-networks.ts";
import { addressBlocks } from "#agent/policy/match/address-block.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { bridgesOf, type HostOwners, ownersInOrder } from "#agent/redirect/redirect-input.ts";

export interface AttestorDeps {
  readonly clock: Clock;
  readonly owners: HostOwners;
  containers(): ContainerNames;
}

/** Resolving the owners reads files. systemd reassigns dynamic uids, so the result is used only briefly. */
const OWNERS_FRESH_MS = 100;
/** The size of a range in /etc/subuid, all of which belongs to one user. */
const SUBORDINATE_UIDS = 65_536;

type Namespaces = Pick<NetworkNamespaces, "idOf" | "addressesOn" | "neighboursOf">;
type Match = Result<LocalWorkload | undefined, string>;

export class Attestor {
  readonly #deps: AttestorDeps;
  readonly #agentUid = process.getuid?.() ?? 0;
  readonly #mounts: CgroupMounts;
  readonly #namespaces: Namespaces;
  /** By hierarchy. A search is slow, so each connection gets only one. */
  readonly #cgroups = new WeakMap<UnixPeer, Map<string, string | undefined>>();
  /** Addresses and names at the last search for duplicates, which is too slow for each call. */
  readonly #exclusive = new WeakMap<UnixPeer, string>();
  #resolved:
    | { snapshot: Snapshot; atMs: number; owners: ReturnType<typeof ownersInOrder> }
    | undefined;

  constructor(
    deps: AttestorDeps,
    mounts = cgroupMounts(),
    namespaces: Namespaces = new NetworkNamespaces(),
  ) {
    this.#mounts = mounts;
    this.#namespaces = namespaces;
    this.#deps = deps;
  }

  /** A cheap name for limits before the attestation. A tenant cannot obtain many such names. */
  tenantOf({ namespaceFd, uid }: UnixPeer, snapshot: Snapshot): string {
    if (namespaceFd !== undefined) return `network ${this.#namespaces.idOf(namespaceFd)}`;
    const isOwn =
      uid < SUBORDINATE_UIDS ||
      this.#ownersOf(snapshot).some(({ owner }) => owner.is === "uid" && owner.uid === uid);
    return isOwn ? `uid ${uid}` : `uid range ${Math.floor(uid / SUBORDINATE_UIDS)}`;
  }

  /** The error is for the client. */
  attest(peer: UnixPeer, snapshot: Snapshot): Result<LocalWorkload, string> {
    const { namespaceFd } = peer;
    const found =
      namespaceFd === undefined
        ? this.#byOwner(peer, snapshot)
        : this.#byAddress(peer, namespaceFd, snapshot);
    if (!peer.isAlive) return err("the process that opened this connection has exited");
    if (!found.ok) return found;
    const workload =
      found.value ?? snapshot.workloads.find(({ selector }) => selector.is === "others");
    return workload === undefined ? err("no Workload selects this process") : ok(workload);
  }

  #byOwner(peer: UnixPeer, snapshot: Snapshot): Match {
    // The cached owners may be older than a new client's cgroup or user.
    if (!this.#cgroups.has(peer)) {
      this.#cgroups.set(peer, new Map());
      this.#resolved = undefined;
    }
    if (peer.uid === this.#agentUid) return err("the agent's user belongs to no Workload");
    const known = this.#cgroups.get(peer);
    for (const [root, path] of known ?? [])
      if (path !== undefined && !isInCgroup(join(root, path), peer.pid))
        known?.set(root, undefined);
    for (const { owner, workload } of this.#ownersOf(snapshot)) {
      const isMatch = this.#matches(owner, peer);
      if (isMatch === undefined)
        return err("the cgroup of this process has changed or is unreadable");
      if (isMatch) return ok(workload);
    }
    return ok(undefined);
  }

  /** Undefined: unknown. */
  #matches(owner: Owner, peer: UnixPeer): boolean | undefined {
    if (owner.is === "uid") return owner.uid === peer.uid;
    if (owner.is === "gid") return owner.gid === peer.gid;
    const root = owner.is === "class" ? this.#mounts.netCls : this.#mounts.unified;
    const path = root && this.#cgroupOf(peer, root);
    if (root === undefined || path === undefined) return undefined;
    if (owner.is === "class") return classIdOf(join(root, path)) === owner.classId;
    return `${path}/`.startsWith(`${owner.is === "slice" ? slicePath(owner.slice) : owner.path}/`);
  }

  #cgroupOf(peer: UnixPeer, root: string): string | undefined {
    const known = this.#cgroups.get(peer) ?? new Map<string, string | undefined>();
    if (!known.has(root)) this.#cgroups.set(peer, known.set(root, findCgroup(root, peer.pid)));
    return known.get(root);
  }

  #byAddress(peer: UnixPeer, namespaceFd: number, snapshot: Snapshot): Match {
    // A container with CAP_NET_ADMIN can assign itself an address of another bridge.
    const addresses = this.#namespaces
      .addressesOn(bridgesOf(snapshot, this.#deps.owners), namespaceFd)
      .flatMap(({ address, ranges }) => (addressBlocks(ranges).has(address) ? address : []));
    if (addresses.length === 0)
      return err("the network namespace of this process has no address on a container bridge");
    const networks = new ContainerNetworks(snapshot.workloads);
    const names = this.#deps
      .containers()
      .containers.flatMap(([name, at]) => (addresses.includes(at) ? name : []));
    if (networks.hasNames && names.length === 0)
      return err("no container runtime has reported this container yet");
    const claim = [...addresses, ...names].join();
    if (
      this.#exclusive.get(peer) !== claim &&
      this.#namespaces.neighboursOf(namespaceFd).some((address) => addresses.includes(address))
    )
      return err("another container on the bridge has an address of this container");
    this.#exclusive.set(peer, claim);
    const [index = -1, other] = new Set(
      addresses.flatMap((address) => networks.workloadOf(address, names) ?? []),
    );
    return other === undefined
      ? ok(snapshot.workloads[index])
      : err("the addresses of this container belong to several Workloads");
  }

  #ownersOf(snapshot: Snapshot) {
    const atMs = this.#deps.clock.nowMs();
    if (this.#resolved?.snapshot !== snapshot || atMs - this.#resolved.atMs > OWNERS_FRESH_MS)
      this.#resolved = {
        snapshot,
        atMs,
        owners: ownersInOrder(snapshot, this.#deps.owners, this.#agentUid),
      };
    return this.#resolved.owners;
  }
}
