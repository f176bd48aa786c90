// Looks every two seconds who listens on the ports that workloads of this host declare. Where another program has one of them at an address of its own, redirect and
// tables leave that address alone.
import { SLACK_MS, type Timer, type Timers } from "../base/clock.ts";
import type { Log } from "../base/log.ts";
import type { Result } from "../base/result.ts";
import { everyAddress, uidOf } from "../os/host/host-facts.ts";
import {
  isAnyBound,
  type Listening,
  ListeningSockets,
  listListening,
} from "../os/host/listening.ts";
import { hostRunner } from "../os/process/exec.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import { listPortConflicts } from "./guard/exemptions.ts";
import { type HostSockets, withPortConflicts } from "./port-conflicts.ts";

export const CHECK_EVERY_MS = 2_000;

/** The kernel tells when they change; this is for hosts where it cannot. */
const READ_ADDRESSES_EVERY = 10;

export interface HostView {
  readonly owners: HostSockets["owners"];
  /** Those of loopback too. */
  addresses(): readonly string[];
  /** Addresses may have come or gone. */
  changed(): void;
  /** Changes when somebody begins or ceases to listen. */
  listeningText(ports: Parameters<ListeningSockets["text"]>[0]): string;
  /** The agent's own sockets left out. */
  list(): Promise<Result<readonly Listening[], string>>;
  /** Places that the kernel's rules leave alone now; undefined: they cannot do that here. */
  listPortConflicts(): Promise<readonly string[] | undefined>;
}

export function thisHost(): HostView {
  const runner = hostRunner();
  const agentUid = process.getuid?.();
  let kernel: ListeningSockets | undefined; // not before traffic flows
  let addresses: readonly string[] | undefined;
  let calls = 0;
  return {
    owners: { uidOf },
    addresses: () => {
      if (calls++ % READ_ADDRESSES_EVERY === 0) addresses = undefined;
      addresses ??= everyAddress();
      return addresses;
    },
    changed: () => {
      addresses = undefined;
    },
    listeningText: (ports) => {
      kernel ??= new ListeningSockets();
      return kernel.text(ports);
    },
    list: async () => {
      const listed = await listListening(runner);
      return listed.ok
        ? { ok: true, value: listed.value.filter(({ uid }) => uid !== agentUid) }
        : listed;
    },
    listPortConflicts: () => listPortConflicts(runner),
  };
}

export interface PortConflictWatcherDeps {
  readonly host: HostView;
  readonly timers: Timers;
  readonly log: Log;
  /** To the data threads. */
  setSnapshot(snapshot: Snapshot): void;
  redirect(snapshot: Snapshot): Promise<void>;
}

export class PortConflictWatcher {
  readonly #deps: PortConflictWatcherDeps;
  #timer: Timer | undefined;
  /** As it was compiled. */
  #snapshot: Snapshot | undefined;
  /** The places that data threads have, see keyOf(). */
  #served = "";
  #isStopped = false;
  #ports: ReturnType<typeof portsOf> | undefined;
  /** The last list of sockets. */
  #text = "";
  #sockets: readonly Listening[] = [];
  /** Undefined: not asked yet. */
  #canExclude: boolean | undefined;
  #portConflicts: ReadonlySet<string> = new Set();
  #problem = "";

  constructor(deps: PortConflictWatcherDeps) {
    this.#deps = deps;
  }

  /** Places of other programs (agent/base/net/listen-address.ts). */
  get portConflicts(): readonly string[] {
    return [...this.#portConflicts];
  }

  /** A version as the host was when it was last looked at. */
  withConflicts(snapshot: Snapshot): Snapshot {
    const { owners, addresses } = this.#deps.host;
    return this.#canExclude !== true
      ? snapshot
      : withPortConflicts(snapshot, {
          owners,
          addresses: addresses(),
          sockets: this.#sockets,
          before: this.#portConflicts,
        });
  }

  /** A new version for the data threads. They no longer get the one before. */
  setVersion(snapshot: Snapshot): Snapshot {
    this.stop();
    const withConflicts = this.withConflicts(snapshot);
    this.#snapshot = snapshot;
    this.#served = keyOf(withConflicts);
    return withConflicts;
  }

  /** Redirects as the version wants it on the host as it is, and goes on looking. */
  async apply(): Promise<void> {
    const snapshot = this.#snapshot;
    if (snapshot === undefined) return;
    this.#isStopped = false;
    await this.#check(snapshot);
    if (this.#snapshot !== snapshot) return; // another one came meanwhile
    await this.#deps.redirect(this.#serve(snapshot) ?? this.withConflicts(snapshot));
    this.#scheduleCheck(snapshot);
  }

  hostChanged(): void {
    this.#deps.host.changed();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #scheduleCheck(snapshot: Snapshot): void {
    const hasPorts = snapshot.workloads.some(({ ports }) => ports.length > 0);
    if (this.#isStopped || this.#snapshot !== snapshot || !hasPorts) return;
    this.#timer?.cancel();
    const check = () => void this.#recheck(snapshot);
    this.#timer = this.#deps.timers.after(CHECK_EVERY_MS - SLACK_MS, check, SLACK_MS);
  }

  async #recheck(snapshot: Snapshot): Promise<void> {
    const hasChanged = await this.#check(snapshot);
    if (this.#isStopped || this.#snapshot !== snapshot) return;
    const withConflicts = hasChanged ? this.#serve(snapshot) : undefined;
    if (withConflicts !== undefined) await this.#deps.redirect(withConflicts);
    this.#scheduleCheck(snapshot);
  }

  /** Undefined: data threads have it so. */
  #serve(snapshot: Snapshot): Snapshot | undefined {
    const withConflicts = this.#recordConflicts(snapshot);
    const key = keyOf(withConflicts);
    if (key === this.#served) return undefined;
    this.#served = key;
    this.#deps.setSnapshot(withConflicts);
    return withConflicts;
  }

  /** True when something changed. */
  async #check(snapshot: Snapshot): Promise<boolean> {
    const { host, log } = this.#deps;
    if (this.#ports?.snapshot !== snapshot) this.#ports = portsOf(snapshot);
    const listening = host.listeningText(this.#ports);
    const text = `${listening} ${this.#ports.text} ${host.addresses()}`;
    if (text === this.#text || this.#canExclude === false) return false;
    this.#text = text;
    // Nearly all apps listen on all addresses, which leaves no address for another program.
    if (this.#canExclude === undefined && !isAnyBound(listening)) return false;
    if (this.#canExclude === undefined) {
      const portConflicts = await host.listPortConflicts();
      this.#canExclude = portConflicts !== undefined;
      this.#portConflicts = new Set(portConflicts);
    }
    const listed = await host.list();
    const problem = listed.ok ? "" : listed.error;
    if (problem !== "" && problem !== this.#problem)
      log.warn("cannot see which programs listen on this host", { reason: problem });
    this.#problem = problem;
    if (listed.ok) this.#sockets = listed.value;
    return true;
  }

  #recordConflicts(snapshot: Snapshot): Snapshot {
    const withConflicts = this.withConflicts(snapshot);
    const { portConflicts = [] } = withConflicts.host;
    const added = portConflicts.filter((address) => !this.#portConflicts.has(address));
    if (added.length > 0)
      this.#deps.log.info("another program has a declared port at an address of its own", {
        left_alone: added,
      });
    this.#portConflicts = new Set(portConflicts);
    return withConflicts;
  }
}

/** The apps' ports that this version declares. */
function portsOf(snapshot: Snapshot) {
  const ports = snapshot.workloads.flatMap((workload) => workload.ports);
  const numbers = (isUdp: boolean): ReadonlySet<number> =>
    new Set(
      ports.filter(({ protocol }) => (protocol === "udp") === isUdp).map((one) => one.appPort),
    );
  const [tcp, udp] = [numbers(false), numbers(true)];
  return { snapshot, tcp, udp, text: [...tcp, "udp", ...udp].join() };
}

/** All that withTaken() changes. */
const keyOf = ({ host, workloads }: Snapshot): string =>
  JSON.stringify([
    host.portConflicts ?? [],
    workloads.map(({ ports }) => ports.map(({ appAddress }) => appAddress)),
  ]);
