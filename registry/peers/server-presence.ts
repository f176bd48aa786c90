// Tracks the mesh's running servers. Each publishes its URLs in a sealed exchange in the store, and
// sends the list to its agents. A server that cannot reach the store cannot deliver changes. So it
// hands its agents over, but only if another server is ready.
import {
  interleaved,
  isUrlList,
  SERVERS_MAX,
  type ServerList,
  SPREAD_MS_MAX,
} from "#agent/api/session/server-list.ts";
import type { Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { type Store, StoreUnavailable } from "#registry/store/store.ts";

export const PRESENCE_POLL_MS = 3_000;
/**
 * Average gap between agents reconnecting to one server. A new session costs 4 ms on a slow core.
 * The gap must be longer, because the runtime serves the newest handshake first, so an operator
 * could wait for the whole overload.
 */
const ARRIVAL_GAP_MS = 6;
/** Below this, an agent's own backoff spreads reconnections as much. */
const SPREAD_MS_MIN = 128;
/**
 * Consecutive failed polls before a handover. If the store itself is down, the other servers have
 * also failed once by then.
 */
const CUT_OFF_POLLS = 2;

export interface PresenceDeps {
  readonly store: Pick<Store, "exchange" | "rollback">;
  readonly timers: Timers;
  readonly log: Log;
  ownUrls(): readonly string[];
  hostCount(): number;
  /** Called only when the list has changed. */
  onList(list: ServerList): void;
  /** Queries another server's readiness. Never rejects. */
  isReadyAt(url: string): Promise<boolean>;
  /** Ends the sessions of agents that can fail over to other servers, and returns their number. */
  handOver(): number;
}

export class ServerPresence {
  readonly #deps: PresenceDeps;
  #others: readonly (readonly string[])[] = [];
  #peers: ServerList["servers"] = [];
  #lastList = "";
  readonly #task: PeriodicTask;
  #failedPolls = 0;
  #pollFailure: StoreUnavailable | undefined;
  #loggedRollback: string | undefined;

  constructor(deps: PresenceDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: PRESENCE_POLL_MS }, deps, () => this.#poll());
  }

  /**
   * The URLs for join tokens, this server's first. Including the others lets a token outlive the
   * server that created it.
   */
  get urls(): readonly string[] {
    return interleaved([this.#deps.ownUrls(), ...this.#others]).slice(0, SERVERS_MAX);
  }

  /** The URLs of each other server. */
  get others(): ServerList["servers"] {
    return this.#others.length === 0 ? [] : serverListOf(this.#others, 0).servers;
  }

  /**
   * The list that agents receive, without this server's entry. If servers advertise each other's
   * URLs, one of these may still be this server.
   */
  get peers(): ServerList["servers"] {
    return this.#peers;
  }

  /** Why this server cannot store changes. Undefined: it is ready. */
  get storeFailure(): StoreUnavailable | undefined {
    return this.#deps.store.rollback ?? this.#pollFailure;
  }

  /** Starts polling, and resolves after the first poll. Never rejects. */
  start(): Promise<void> {
    return this.#task.request();
  }

  stop(): Promise<void> {
    return this.#task.close();
  }

  async #poll(): Promise<void> {
    const { store, log, ownUrls, hostCount, onList } = this.#deps;
    // Agents reject a whole list for one malformed URL.
    const own = ownUrls()
      .filter((url) => isUrlList([url]))
      .slice(0, SERVERS_MAX);
    try {
      const texts = await store.exchange(JSON.stringify(own), "servers");
      this.#others = texts.map((text) => JSON.parse(text)).filter((urls) => isUrlList(urls));
      this.#failedPolls = 0;
      this.#pollFailure = undefined;
    } catch (cause) {
      this.#pollFailure = new StoreUnavailable(
        `this server cannot use Consul: ${messageOf(cause)}`,
        cause instanceof Error && "hint" in cause ? String(cause.hint) : "see the server's log",
      );
      if (++this.#failedPolls >= CUT_OFF_POLLS) this.#handOverIfAlone();
      log.debug("cannot read the list of servers; keeping the last one", { cause: String(cause) });
    }
    this.#logRollback();
    const list = serverListOf([own, ...this.#others], hostCount());
    const text = JSON.stringify(list);
    if (text === this.#lastList) return;
    const peers = list.servers.filter((urls) => urls.length > 0 && urls.join() !== own.join());
    this.#peers = this.#others.length === 0 ? [] : peers;
    onList(list);
    this.#lastList = text;
  }

  #logRollback(): void {
    const { store, log } = this.#deps;
    const { message: cause, hint } = store.rollback ?? {};
    if (cause === this.#loggedRollback) return;
    this.#loggedRollback = cause;
    if (cause === undefined) log.info("the store is current again");
    else log.error("the store was rolled back; rejecting all changes", { cause, hint });
  }

  /** Does not wait for the responses, because a dead server takes seconds to time out. */
  #handOverIfAlone(): void {
    const { isReadyAt, handOver, log } = this.#deps;
    for (const url of interleaved(this.#others).slice(0, SERVERS_MAX))
      void isReadyAt(url).then((isReady) => {
        const agents = isReady && this.#failedPolls > 0 && !this.#task.isStopped ? handOver() : 0;
        if (agents > 0)
          log.warn("cannot reach Consul; handing agents over to other servers", { agents, url });
      });
  }
}

/**
 * Builds the server list from each server's URLs. The result is the same on all servers, whatever
 * the input order.
 */
export function serverListOf(advertised: ServerList["servers"], hosts: number): ServerList {
  // A restarted server is listed twice for a while. Servers may also each advertise the URLs of
  // all.
  const isShared = (urls: readonly string[]): boolean =>
    advertised.filter((other) => other.join() === urls.join()).length > 1;
  const groups = advertised.flatMap((urls) => (isShared(urls) ? urls.map((url) => [url]) : [urls]));
  const unique = new Map(groups.map((urls) => [urls.join(), urls]));
  const servers = [...unique.values()].sort().slice(0, SERVERS_MAX);
  // At worst all hosts were on the lost server. Rounding to four steps per doubling prevents a list
  // change at every join.
  const survivors = Math.max(1, servers.length - 1);
  const neededMs = Math.max(1, (hosts * ARRIVAL_GAP_MS) / survivors);
  const stepMs = 2 ** Math.floor(Math.log2(neededMs)) / 4;
  const spreadMs = Math.min(SPREAD_MS_MAX, Math.ceil(neededMs / stepMs) * stepMs);
  return { type: "servers", servers, spreadMs: spreadMs < SPREAD_MS_MIN ? 0 : spreadMs };
}
