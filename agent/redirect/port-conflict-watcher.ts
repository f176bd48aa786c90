// Checks every two seconds which programs listen on the ports that this host's workloads declare.
// If another program has such a port on its own address, the redirect and the lookup tables exclude
// that address.
import { SLACK_MS, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Result } from "#agent/base/result.ts";
import { everyAddress, uidOf } from "#agent/os/host/host-facts.ts";
import {
  isAnyBound,
  type Listening,
  ListeningSockets,
  listListening,
} from "#agent/os/host/listening.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { listPortConflicts } from "./guard/exemptions.ts";
import { type HostSockets, withPortConflicts } from "./port-conflicts.ts";

export const CHECK_EVERY_MS = 2_000;

/** Fallback for hosts where the kernel does not report address changes. */
const READ_ADDRESSES_EVERY = 10;

export interface HostView {
  readonly owners: HostSockets["owners"];
  /** Includes loopback addresses. */
  addresses(): readonly string[];
  /** Invalidates the cached addresses. */
  changed(): void;
  /** A fingerprint that changes when a process starts or stops listening. */
  listeningText(ports: Parameters<ListeningSockets["text"]>[0]): string;
  /** Excludes the agent's own sockets. */
  list(): Promise<Result<readonly Listening[], string>>;
  /**
   * The listen addresses that the kernel's rules currently exclude. Undefined if this host's rules
   * cannot exclude any.
   */
  listPortConflicts(): Promise<Result<readonly string[] | undefined, string>>;
}

export function thisHost(): HostView {
  const runner = hostRunner();
  const agentUid = process.getuid?.();
  let kernel: ListeningSockets | undefined; // created lazily, to keep it out of startup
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
  /** Sends a snapshot to the data threads. */
  setSnapshot(snapshot: Snapshot): void;
  redirect(snapshot: Snapshot): Promise<void>;
}

export class PortConflictWatcher {
  readonly #deps: PortConflictWatcherDeps;
  readonly #task: PeriodicTask;
  /** The snapshot as compiled, without port conflicts. */
  #snapshot: Snapshot | undefined;
  /** The conflicts that the data threads have; see keyOf(). */
  #served = "";
  #ports: ReturnType<typeof portsOf> | undefined;
  /** Fingerprint of the last socket list. */
  #text = "";
  #sockets: readonly Listening[] = [];
  /** Whether the rules can exclude addresses. Undefined until first checked. */
  #canExclude: boolean | undefined;
  #portConflicts: ReadonlySet<string> = new Set();
  #problem = "";

  constructor(deps: PortConflictWatcherDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({}, deps, () => this.#snapshot && this.#recheck(this.#snapshot));
  }

  /** Listen addresses of other programs (agent/base/net/listen-address.ts). */
  get portConflicts(): readonly string[] {
    return [...this.#portConflicts];
  }

  /** Returns the snapshot with the port conflicts found by the last check. */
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

  /**
   * Switches to a new snapshot and returns it for the data threads. They get no further updates of
   * the previous one.
   */
  setVersion(snapshot: Snapshot): Snapshot {
    this.stop();
    const withConflicts = this.withConflicts(snapshot);
    this.#snapshot = snapshot;
    this.#served = keyOf(withConflicts);
    return withConflicts;
  }

  /**
   * Applies the redirect for the snapshot and the host's current listeners, then keeps checking.
   */
  async apply(): Promise<void> {
    const snapshot = this.#snapshot;
    if (snapshot === undefined) return;
    this.#task.start();
    await this.#check(snapshot);
    if (this.#snapshot !== snapshot) return; // a newer snapshot arrived meanwhile
    await this.#deps.redirect(this.#serve(snapshot) ?? this.withConflicts(snapshot));
    this.#scheduleCheck(snapshot);
  }

  hostChanged(): void {
    this.#deps.host.changed();
  }

  stop(): void {
    this.#task.stop();
  }

  #scheduleCheck(snapshot: Snapshot): void {
    const hasPorts = snapshot.workloads.some(({ ports }) => ports.length > 0);
    if (this.#snapshot === snapshot && hasPorts) this.#task.schedule(CHECK_EVERY_MS, SLACK_MS);
  }

  async #recheck(snapshot: Snapshot): Promise<void> {
    const hasChanged = await this.#check(snapshot);
    if (this.#task.isStopped || this.#snapshot !== snapshot) return;
    const withConflicts = hasChanged ? this.#serve(snapshot) : undefined;
    if (withConflicts !== undefined) await this.#deps.redirect(withConflicts);
    this.#scheduleCheck(snapshot);
  }

  /** Returns undefined if the data threads are already up to date. */
  #serve(snapshot: Snapshot): Snapshot | undefined {
    const withConflicts = this.#recordConflicts(snapshot);
    const key = keyOf(withConflicts);
    if (key === this.#served) return undefined;
    this.#served = key;
    this.#deps.setSnapshot(withConflicts);
    return withConflicts;
  }

  /** Returns true if something changed. */
  async #check(snapshot: Snapshot): Promise<boolean> {
    const { host, log } = this.#deps;
    if (this.#ports?.snapshot !== snapshot) this.#ports = portsOf(snapshot);
    const listening = host.listeningText(this.#ports);
    const text = `${listening} ${this.#ports.text} ${host.addresses()}`;
    if (text === this.#text || this.#canExclude === false) return false;
    this.#text = text;
    // Nearly all apps listen on all addresses, which leaves no address for another program.
    if (this.#canExclude === undefined && !isAnyBound(listening)) return false;
    const listed = await this.#listSockets();
    const problem = listed.ok ? "" : listed.error;
    if (problem !== "" && problem !== this.#problem)
      log.warn("cannot see which programs listen on this host", { reason: problem });
    this.#problem = problem;
    if (listed.ok) this.#sockets = listed.value;
    else this.#text = ""; // the next check tries again
    return true;
  }

  /** The first call also reads the conflicts that an earlier agent left in the kernel. */
  async #listSockets(): ReturnType<HostView["list"]> {
    const { host } = this.#deps;
    if (this.#canExclude === undefined) {
      const exempted = await host.listPortConflicts();
      if (!exempted.ok) return exempted;
      this.#canExclude = exempted.value !== undefined;
      this.#portConflicts = new Set(exempted.value);
    }
    return await host.list();
  }

  #recordConflicts(snapshot: Snapshot): Snapshot {
    const withConflicts = this.withConflicts(snapshot);
    const { portConflicts = [] } = withConflicts.host;
    const added = portConflicts.filter((address) => !this.#portConflicts.has(address));
    if (added.length > 0)
      this.#deps.log.info(
        "port conflict: another program listens on a declared port at its own address",
        {
          excluded: added,
        },
      );
    this.#portConflicts = new Set(portConflicts);
    return withConflicts;
  }
}

/** The app ports that this snapshot declares. */
function portsOf(snapshot: Snapshot) {
  const ports = snapshot.workloads.flatMap((workload) => workload.ports);
  const numbers = (isUdp: boolean): ReadonlySet<number> =>
    new Set(
      ports.filter(({ protocol }) => (protocol === "udp") === isUdp).map((one) => one.appPort),
    );
  const [tcp, udp] = [numbers(false), numbers(true)];
  return { snapshot, tcp, udp, text: [...tcp, "udp", ...udp].join() };
}

/** Covers everything that withPortConflicts() changes. */
const keyOf = ({ host, workloads }: Snapshot): string =>
  JSON.stringify([
    host.portConflicts ?? [],
    workloads.map(({ ports }) => ports.map(({ appAddress }) => appAddress)),
  ]);
