// The running servers of this mesh. Each shows its URLs on the store's board, which is sealed, and passes the list on to its agents.
// A server that cannot reach the store would keep its agents from changes. It hands them over, but only if another server is ready.
import {
  interleaved,
  isUrlList,
  SERVERS_MAX,
  type ServerList,
  SPREAD_MS_MAX,
} from "../../agent/api/session/server-list.ts";
import type { Timer, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import type { Store } from "../store/store.ts";

export const PRESENCE_POLL_MS = 3_000;
/** Agents arrive at one server this far apart, on average. A new session costs 4 ms of a slow core.
 *  The gap must be longer: the runtime serves the newest handshake first, so an operator can wait for the whole of an overload. */
const ARRIVAL_GAP_MS = 6;
/** Below this an agent's own back-off spreads as much. */
const SPREAD_MS_MIN = 128;
/** Failed looks in a row before a hand-over. If the store itself is down, the other servers have failed once by then. */
const CUT_OFF_POLLS = 2;

export interface PresenceDeps {
  readonly store: Pick<Store, "exchange">;
  readonly timers: Timers;
  readonly log: Log;
  ownUrls(): readonly string[];
  hostCount(): number;
  /** Called only when the list has changed. */
  onList(list: ServerList): void;
  /** Asks another server for its `isReady`. Never rejects. */
  isReadyAt(url: string): Promise<boolean>;
  /** Ends the sessions of the agents that know other servers. Returns their number. */
  handOver(): number;
}

export class ServerPresence {
  readonly #deps: PresenceDeps;
  #others: readonly (readonly string[])[] = [];
  #peers: ServerList["servers"] = [];
  #lastList = "";
  #timer: Timer | undefined;
  #isStopped = false;
  #failedPolls = 0;
  #polling: Promise<void> = Promise.resolve();

  constructor(deps: PresenceDeps) {
    this.#deps = deps;
  }

  /** For join tokens, so that a token outlives the server that made it. This server comes first. */
  get urls(): readonly string[] {
    return interleaved([this.#deps.ownUrls(), ...this.#others]).slice(0, SERVERS_MAX);
  }

  /** The URLs of each other server. */
  get others(): ServerList["servers"] {
    return this.#others.length === 0 ? [] : serverListOf(this.#others, 0).servers;
  }

  /** The list that agents get, without this server's entry. If servers advertise each other's URLs, one of these leads to this server. */
  get peers(): ServerList["servers"] {
    return this.#peers;
  }

  /** The last look reached the store. */
  get isReady(): boolean {
    return this.#failedPolls === 0;
  }

  /** Resolves after the first look. Never rejects. */
  start(): Promise<void> {
    this.#polling = this.#poll().then(() => {
      if (this.#isStopped) return;
      this.#timer = this.#deps.timers.after(PRESENCE_POLL_MS, () => void this.start());
    });
    return this.#polling;
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    this.#timer?.cancel();
    return this.#polling;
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
    } catch (cause) {
      if (++this.#failedPolls >= CUT_OFF_POLLS) this.#handOverIfAlone();
      log.debug("cannot read the list of servers; keeping the last one", { cause: String(cause) });
    }
    const list = serverListOf([own, ...this.#others], hostCount());
    const text = JSON.stringify(list);
    if (text === this.#lastList) return;
    const peers = list.servers.filter((urls) => urls.length > 0 && urls.join() !== own.join());
    this.#peers = this.#others.length === 0 ? [] : peers;
    onList(list);
    this.#lastList = text;
  }

  /** Does not wait for the answers: a dead server takes seconds to give none. */
  #handOverIfAlone(): void {
    const { isReadyAt, handOver, log } = this.#deps;
    for (const url of interleaved(this.#others).slice(0, SERVERS_MAX))
      void isReadyAt(url).then((isReady) => {
        const agents = isReady && !this.isReady && !this.#isStopped ? handOver() : 0;
        if (agents > 0)
          log.warn("cannot reach Consul; handing agents over to other servers", { agents, url });
      });
  }
}

/** `advertised`: the URLs of each server. Equal on all servers, whatever the order. */
export function serverListOf(advertised: ServerList["servers"], hosts: number): ServerList {
  // A restarted server is on the board twice for a while. Servers may also each advertise the URLs of all.
  const isShared = (urls: readonly string[]): boolean =>
    advertised.filter((other) => other.join() === urls.join()).length > 1;
  const groups = advertised.flatMap((urls) => (isShared(urls) ? urls.map((url) => [url]) : [urls]));
  const unique = new Map(groups.map((urls) => [urls.join(), urls]));
  const servers = [...unique.values()].sort().slice(0, SERVERS_MAX);
  // At worst all hosts sit on the lost server. Four steps per doubling keep a growing mesh from changing the list at each join.
  const survivors = Math.max(1, servers.length - 1);
  const neededMs = Math.max(1, (hosts * ARRIVAL_GAP_MS) / survivors);
  const stepMs = 2 ** Math.floor(Math.log2(neededMs)) / 4;
  const spreadMs = Math.min(SPREAD_MS_MAX, Math.ceil(neededMs / stepMs) * stepMs);
  return { type: "servers", servers, spreadMs: spreadMs < SPREAD_MS_MIN ? 0 : spreadMs };
}
