// Resolves user names to uids, from /etc/passwd and from NSS (LDAP, SSSD, extrausers, systemd's
// DynamicUser). NSS lookups run in a getent(1) process, so an unresponsive directory server blocks
// nothing here.
import type { PortRange } from "#agent/base/net/port-ranges.ts";
import { numberIn, readLink, readText } from "#agent/io/host-files.ts";
import { cachedText } from "#agent/os/files/cached-reads.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { type CgroupMounts, cgroupMounts, readCgroup } from "./cgroup.ts";
import { containerBridges, hasBridges } from "./container-bridges.ts";
import type { ContainerCgroups } from "./container-cgroups.ts";
import { uidOf } from "./host-facts.ts";
import { ListeningSockets } from "./listening.ts";
import { readSlice } from "./slice.ts";
import { servicePorts } from "./task-cgroups.ts";

/** How long a cached result is used. */
const FRESH_FOR_MS = 10_000;
/**
 * Shorter cache time for a user that was never found, for the first UNFOUND_MAX lookups. The
 * directory server may start after the agent.
 */
const UNFOUND_FRESH_FOR_MS = 500;
const UNFOUND_MAX = 60;
/** How long startup and rule changes wait for a lookup. A later result counts as a change. */
const WAIT_MS = 1_000;
/**
 * How long a uid is kept after NSS stops returning it. getent cannot distinguish a missing user
 * from an unavailable directory server.
 */
const STALE_FOR_MS = 300_000;
/** systemd reassigns these uids to other units immediately (systemd.exec(5), DynamicUser=). */
const DYNAMIC_UIDS = [61_184, 65_519] as const;

/** Where systemd keeps the users of running units with DynamicUser=, each as a link to its uid (nss-systemd reads the same). */
export const DYNAMIC_USERS = "/run/systemd/dynamic-uid";

/** Looks a user up in /etc/passwd and among systemd's dynamic users, without starting a process. */
export function knownUidOf(user: string, dynamic = DYNAMIC_USERS): number | undefined {
  const uid = uidOf(user);
  if (uid !== undefined || user.includes("/")) return uid;
  return numberIn(readLink(`${dynamic}/direct:${user}`)); // the link exists while its unit runs
}

/** The reverse of knownUidOf(). It reads the file itself only for a uid that may be new. */
export function knownNameOf(uid: number): string | undefined {
  const nameIn = (passwd = "") => new RegExp(`^([^:\\n]+):[^:\\n]*:${uid}:`, "m").exec(passwd)?.[1];
  return (
    nameIn(cachedText("/etc/passwd")) ??
    readLink(`${DYNAMIC_USERS}/direct:${uid}`) ??
    nameIn(readText("/etc/passwd"))
  );
}

/** True if NSS has users that knownNameOf() does not find. */
export const usesDirectory = (): boolean =>
  /^passwd:[^#\n]*[ \t](?!(?:files|compat|systemd)\b)[a-z]/m.test(
    cachedText("/etc/nsswitch.conf") ?? "",
  );

/** The lookups of users, slices, cgroups and bridges that the redirect needs. */
export function ownersOfHost(runner: Pick<Runner, "run">, containers: ContainerCgroups) {
  const users = new HostUsers({ runner, nowMs: () => performance.now() });
  let mounts: CgroupMounts | undefined;
  let listening: ListeningSockets | undefined;
  return {
    uidOf: (user: string) => users.uidOf(user),
    sliceOf: (name: string) => readSlice(name),
    cgroupOf: (path: string) => {
      mounts ??= cgroupMounts();
      return readCgroup(path, mounts);
    },
    cgroupOfContainer: (name: string) => containers.of(name),
    servicePorts: (ranges: readonly PortRange[]) => {
      listening ??= new ListeningSockets();
      return servicePorts(listening, ranges);
    },
    bridges: () => containerBridges(),
    hasBridges: () => hasBridges(),
    prefetchUsers: (names: readonly string[]) => users.learn(names),
  };
}

interface CacheEntry {
  uid: number | undefined;
  foundMs: number;
  lookedUpMs: number;
  /** Number of lookups before the first success. */
  unfound: number;
  pendingLookup: Promise<void> | undefined;
}

export interface HostUsersDeps {
  readonly runner: Pick<Runner, "run">;
  nowMs(): number;
  /** Default: knownUidOf. */
  uidOf?(user: string): number | undefined;
}

export class HostUsers {
  readonly #deps: HostUsersDeps;
  readonly #cache = new Map<string, CacheEntry>();

  constructor(deps: HostUsersDeps) {
    this.#deps = deps;
  }

  /** Returns the cached uid, and refreshes a stale entry from NSS in the background. */
  uidOf(user: string): number | undefined {
    const uid = (this.#deps.uidOf ?? knownUidOf)(user);
    if (uid !== undefined) return uid;
    void this.#refresh(user);
    return this.#cache.get(user)?.uid;
  }

  /** Resolves when each user has been looked up in NSS once, or after a second. */
  async learn(users: readonly string[]): Promise<void> {
    const unknown = users.filter(
      (user) => !this.#cache.has(user) && (this.#deps.uidOf ?? knownUidOf)(user) === undefined,
    );
    if (unknown.length === 0) return;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const timeout = new Promise<void>((resolve) => {
      timer = setTimeout(resolve, WAIT_MS);
    });
    await Promise.race([Promise.all(unknown.map((user) => this.#refresh(user))), timeout]);
    clearTimeout(timer);
  }

  #refresh(user: string): Promise<void> {
    const nowMs = this.#deps.nowMs();
    const entry = this.#cache.getOrInsertComputed(user, () => ({
      uid: undefined,
      foundMs: 0,
      unfound: 0,
      pendingLookup: undefined,
      lookedUpMs: Number.NEGATIVE_INFINITY,
    }));
    if (entry.pendingLookup !== undefined) return entry.pendingLookup;
    const isNew = entry.foundMs === 0 && entry.unfound < UNFOUND_MAX;
    const freshForMs = isNew ? UNFOUND_FRESH_FOR_MS : FRESH_FOR_MS;
    if (nowMs - entry.lookedUpMs < freshForMs) return Promise.resolve();
    entry.unfound++;
    entry.lookedUpMs = nowMs;
    entry.pendingLookup = this.#queryNss(user, entry).finally(() => {
      entry.pendingLookup = undefined;
    });
    return entry.pendingLookup;
  }

  async #queryNss(user: string, entry: CacheEntry): Promise<void> {
    if (/^\d*$/.test(user)) return; // getent would read it as a uid
    const { stdout } = await this.#deps.runner.run(["getent", "passwd", "--", user]);
    const nowMs = this.#deps.nowMs();
    // The directory may spell the name differently from the query.
    const uid = /^[^:\n]+:[^:\n]*:(\d+):/.exec(stdout)?.[1];
    if (uid !== undefined) {
      entry.uid = Number(uid);
      entry.foundMs = nowMs;
    } else if (isDynamic(entry.uid) || nowMs - entry.foundMs > STALE_FOR_MS) entry.uid = undefined;
  }
}

const isDynamic = (uid = 0): boolean => uid >= DYNAMIC_UIDS[0] && uid <= DYNAMIC_UIDS[1];
