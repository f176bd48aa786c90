// Observes this host without changing anything: its listening programs (proc(5)) and their
// connections (counters.ts).
import { networkInterfaces } from "node:os";
import { LISTENERS_MAX, type Listener, type Observation } from "#agent/api/operator/observation.ts";
import { readText } from "#agent/io/host-files.ts";
import { type Process, readProcesses } from "#cli/check/reading/processes.ts";
import { type Listening, readListening } from "#cli/check/reading/sockets.ts";
import { run } from "#cli/service/system.ts";
import type { Containers } from "./containers.ts";
import { EPHEMERAL_FIRST } from "./counter-rules.ts";
import type { CallCounts, Counted, TrafficCounters } from "./counters.ts";
import { readEstablished, withEstablished } from "./established.ts";

/**
 * A poll takes about 10 ms on a host with 300 processes. Where it takes longer, the interval grows.
 */
const POLL_INTERVAL_MS = 5_000;
const SHARE_OF_TIME = 0.02;

export interface Declared {
  /** True if a Workload already declares the port. */
  has(listener: Listener): boolean;
  /** The agent's warnings about the undeclared listeners of STRICT workloads. */
  readonly warnings: string[];
}

export interface ObserveDeps {
  readonly counters: TrafficCounters;
  readonly containers: Containers;
  nowMs(): number;
  /** Resolves early when the observation is stopped. */
  sleep(ms: number): Promise<void>;
  readonly isOver: () => boolean;
  declared(): Promise<Declared>;
  /** Receives the observation so far, after each poll. */
  onProgress(seen: Observation): void;
}

export interface ObserveConfig {
  readonly host: string;
  readonly forMs: number;
  /**
   * The agent's own ports and calls need no policy, regardless of its executable's name. Undefined
   * if the host has not joined.
   */
  readonly agentUid: number | undefined;
}

export async function observe(
  { host, forMs, agentUid }: ObserveConfig,
  { counters, containers, nowMs, sleep, isOver, declared, onProgress }: ObserveDeps,
): Promise<Observation> {
  const fromMs = nowMs();
  const names = new UserNames();
  const listeners = new Map<string, Listener>();
  let established: CallCounts | undefined;
  for (;;) {
    const polledMs = nowMs();
    const processes = readProcesses();
    const listening = readListening(processes.map(({ pid }) => pid));
    const found = gather(listening.filter(isServing), processes, names);
    for (const one of found.filter(({ uid }) => uid !== agentUid))
      listeners.set(`${one.protocol} ${one.port} ${one.uid}`, one);
    const counted = await counters.read();
    const ofContainers = containers.callsIn(counted);
    const known = await declared();
    const all = described([...ofContainers.listeners, ...listeners.values()], counted, known);
    counters.watchDatagrams(all.filter((one) => one.protocol === "udp").map((one) => one.port));
    established ??= readEstablished((port) =>
      all.some((one) => one.protocol === "tcp" && one.port === port),
    );
    const { received, opened } = withEstablished(counted, established);
    const calls = {
      received: [...received, ...ofContainers.received],
      opened: opened.filter(({ uid }) => uid !== agentUid),
    };
    const among = callsAmong(calls, all, names);
    const leftMs = fromMs + forMs - nowMs();
    const isLast = leftMs <= 0 || isOver();
    const seen: Observation = {
      host,
      from: new Date(fromMs).toISOString(),
      until: new Date(nowMs()).toISOString(),
      addresses: Object.values(networkInterfaces())
        .flatMap((list) => list ?? [])
        .flatMap(({ internal, address }) => (internal ? [] : [address])),
      containers: containers.known,
      listeners: all,
      ...(known.warnings.length > 0 && { warnings: known.warnings }),
      received: among.received,
      opened: [...among.opened, ...ofContainers.opened],
    };
    onProgress(seen);
    if (isLast) return seen;
    const restMs = Math.max(POLL_INTERVAL_MS, (nowMs() - polledMs) / SHARE_OF_TIME);
    await sleep(Math.min(leftMs, restMs));
  }
}

/** A UDP socket on an ephemeral port belongs to a client, and has a different port next time. */
const isServing = ({ protocol, port }: Listening): boolean =>
  protocol === "tcp" || port < EPHEMERAL_FIRST;

/**
 * Adds the protocols detected from each port's first bytes. A container replaces the proxy of its
 * published port.
 */
function described(
  listeners: readonly Listener[],
  counted: Counted,
  declared: Declared,
): Listener[] {
  const keyOf = ({ protocol, port }: Listener): string => `${protocol} ${port}`;
  const published = new Set(listeners.filter((one) => one.container !== undefined).map(keyOf));
  const byPort = Map.groupBy(counted.openings, ({ port }) => `tcp ${port}`);
  return listeners
    .filter((one) => one.container !== undefined || !published.has(keyOf(one)))
    .slice(0, LISTENERS_MAX)
    .map((one) => {
      const openings = byPort.get(keyOf(one))?.map(({ opening, count }) => [opening, count]);
      return {
        ...one,
        ...(openings === undefined ? {} : { openings: Object.fromEntries(openings) }),
        ...(declared.has(one) ? { isDeclared: true as const } : {}),
      };
    });
}

/** Drops inbound traffic to ports on which nothing listens. */
function callsAmong(
  { received, opened }: CallCounts,
  listeners: readonly Listener[],
  names: UserNames,
): CallCounts {
  const served = new Set(listeners.map(({ protocol, port }) => `${protocol} ${port}`));
  return {
    received: received.filter(({ protocol, port }) => served.has(`${protocol} ${port}`)),
    opened: opened.map((call) => ({ ...call, ...names.of(call.uid) })),
  };
}

/** Returns one listener for each port and user. */
export function gather(
  listening: readonly Listening[],
  processes: readonly Process[],
  names: { of(uid: number): { readonly user?: string } },
): readonly Listener[] {
  const byPid = new Map(processes.map((one) => [one.pid, one]));
  const found = new Map<string, Listener>();
  for (const { protocol, port, address, uid: opener, pids } of listening) {
    const holders = pids.flatMap((pid) => byPid.get(pid) ?? []);
    // Apache, nginx and Postfix open their ports as root, and serve as another user.
    const served = holders.find(({ uid }) => uid !== 0) ?? holders[0];
    const uid = served?.uid ?? opener;
    const key = `${protocol} ${port} ${uid}`;
    const before = found.get(key);
    const unit = served && unitOf(served.pid);
    found.set(key, {
      protocol,
      port,
      uid,
      ...names.of(uid),
      addresses: [...new Set([...(before?.addresses ?? []), address])],
      program: served?.name ?? "",
      ...(unit === undefined ? {} : { unit }),
    });
  }
  return [...found.values()];
}

/** The process's innermost systemd service, such as `postgresql@15-main.service`. */
const unitOf = (pid: number): string | undefined =>
  readText(`/proc/${pid}/cgroup`)
    ?.match(/[^/\n]+\.service/g)
    ?.at(-1);

/** Exit code of getent(1). */
const NO_SUCH_USER = 2;

class UserNames {
  readonly #known = new Map<number, string | undefined>();

  of(uid: number): { readonly user?: string } {
    if (!this.#known.has(uid)) {
      const lookUp = () => run("getent", "passwd", `${uid}`);
      const first = lookUp();
      // Retry once: Ctrl-C also kills a running getent, and the proposal would then name the user
      // by number.
      const isConclusive = first.out !== "" || first.code === NO_SUCH_USER;
      const [name = ""] = (isConclusive ? first : lookUp()).out.split(":");
      this.#known.set(uid, name === "" ? undefined : name);
    }
    const user = this.#known.get(uid);
    return user === undefined ? {} : { user };
  }
}
