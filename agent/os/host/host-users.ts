// Users of this host by name: those of /etc/passwd, and those that only NSS knows (LDAP, SSSD, extrausers, systemd's DynamicUser). getent(1) asks NSS
// in a process of its own: a directory server that does not answer delays nobody here.
import { readlinkSync } from "node:fs";
import type { Runner } from "../process/exec.ts";
import { type CgroupMounts, cgroupMounts, readCgroup } from "./cgroup.ts";
import { containerBridges } from "./container-bridges.ts";
import type { ContainerCgroups } from "./container-cgroups.ts";
import { uidOf } from "./host-facts.ts";
import { readSlice } from "./slice.ts";

/** How old an answer may be when a name is asked for again. */
const FRESH_FOR_MS = 10_000;
/** The same while the user was never found, for as many questions: the directory server may start after the agent. */
const UNFOUND_FRESH_FOR_MS = 500;
const UNFOUND_MAX = 60;
/** What start and changes of rules wait for. A later answer counts as a change. */
const WAIT_MS = 1_000;
/** How long a user is kept while NSS does not know him: getent tells no missing user from a directory server that is away. */
const KEPT_FOR_MS = 300_000;
/** systemd gives these uids to another unit at once (systemd.exec(5), DynamicUser=). */
const DYNAMIC_UIDS = [61_184, 65_519] as const;

/** Where systemd keeps the users of running units with DynamicUser=, each as a link to its uid (nss-systemd reads the same). */
export const DYNAMIC_USERS = "/run/systemd/dynamic-uid";

/** Of /etc/passwd and systemd: needs no process. */
export function knownUidOf(user: string, dynamic = DYNAMIC_USERS): number | undefined {
  const uid = uidOf(user);
  if (uid !== undefined || user.includes("/")) return uid;
  try {
    const link = readlinkSync(`${dynamic}/direct:${user}`);
    return /^\d+$/.test(link) ? Number(link) : undefined;
  } catch {
    return undefined; // its unit does not run, or there is none
  }
}

/** Who is who on this host, as the redirect asks. */
export function ownersOfHost(runner: Pick<Runner, "run">, containers: ContainerCgroups) {
  const users = new HostUsers({ runner, nowMs: () => performance.now() });
  let mounts: CgroupMounts | undefined;
  return {
    uidOf: (user: string) => users.uidOf(user),
    sliceOf: (name: string) => readSlice(name),
    cgroupOf: (path: string) => {
      mounts ??= cgroupMounts();
      return readCgroup(path, mounts);
    },
    cgroupOfContainer: (name: string) => containers.of(name),
    bridges: () => containerBridges(),
    learn: (names: readonly string[]) => users.learn(names),
  };
}

interface Known {
  uid: number | undefined;
  foundMs: number;
  askedMs: number;
  /** Questions before the first answer. */
  unfound: number;
  asking: Promise<void> | undefined;
}

export interface HostUsersDeps {
  readonly runner: Pick<Runner, "run">;
  nowMs(): number;
  /** Default: knownUidOf. */
  uidOf?(user: string): number | undefined;
}

export class HostUsers {
  readonly #deps: HostUsersDeps;
  readonly #known = new Map<string, Known>();

  constructor(deps: HostUsersDeps) {
    this.#deps = deps;
  }

  /** What is known now; asks NSS again in the background when that is old. */
  uidOf(user: string): number | undefined {
    const uid = (this.#deps.uidOf ?? knownUidOf)(user);
    if (uid !== undefined) return uid;
    void this.#ask(user);
    return this.#known.get(user)?.uid;
  }

  /** Resolves when NSS was asked for each of them once, or after a second. */
  async learn(users: readonly string[]): Promise<void> {
    const unknown = users.filter(
      (user) => !this.#known.has(user) && (this.#deps.uidOf ?? knownUidOf)(user) === undefined,
    );
    if (unknown.length === 0) return;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise<void>((resolve) => {
      timer = setTimeout(resolve, WAIT_MS);
    });
    await Promise.race([Promise.all(unknown.map((user) => this.#ask(user))), late]);
    clearTimeout(timer);
  }

  #ask(user: string): Promise<void> {
    const nowMs = this.#deps.nowMs();
    const known = this.#known.get(user) ?? {
      ...{ uid: undefined, foundMs: 0, unfound: 0, asking: undefined },
      askedMs: Number.NEGATIVE_INFINITY,
    };
    this.#known.set(user, known);
    if (known.asking !== undefined) return known.asking;
    const isNew = known.foundMs === 0 && known.unfound < UNFOUND_MAX;
    const freshForMs = isNew ? UNFOUND_FRESH_FOR_MS : FRESH_FOR_MS;
    if (nowMs - known.askedMs < freshForMs) return Promise.resolve();
    known.unfound++;
    known.askedMs = nowMs;
    known.asking = this.#askNss(user, known).finally(() => {
      known.asking = undefined;
    });
    return known.asking;
  }

  async #askNss(user: string, known: Known): Promise<void> {
    if (/^\d*$/.test(user)) return; // getent would take it for a uid
    const { stdout } = await this.#deps.runner.run(["getent", "passwd", "--", user]);
    const nowMs = this.#deps.nowMs();
    // A directory may spell the name in another way than it was asked for.
    const uid = /^[^:\n]+:[^:\n]*:(\d+):/.exec(stdout)?.[1];
    if (uid !== undefined) {
      known.uid = Number(uid);
      known.foundMs = nowMs;
    } else if (isDynamic(known.uid) || nowMs - known.foundMs > KEPT_FOR_MS) known.uid = undefined;
  }
}

const isDynamic = (uid = 0): boolean => uid >= DYNAMIC_UIDS[0] && uid <= DYNAMIC_UIDS[1];
