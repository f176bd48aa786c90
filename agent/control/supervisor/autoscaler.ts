// Adds data threads under load and removes them when idle. The first thread always serves. A new
// thread gets its listeners only once it serves the latest version, so it rejects no client. A
// thread exits only after passing its listeners to the first thread, with no connection left.
//
//   loads --serves the newest version, listeners_released--> serves --quiet, listeners_released--> leaves --drained--> ended
//                                                          ^-------- busy again, stays ------/
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { RebalanceFromThread, RebalanceToThread, ThreadTarget } from "./rebalance-messages.ts";
import { ThreadDemand, type ThreadDemandConfig } from "./thread-demand.ts";

export interface ScaledThread {
  /** Unique among all threads that this process has started. */
  readonly serial: number;
  readonly config: { readonly index: number };
  readonly handle: { send(message: RebalanceToThread): void };
  readonly descriptors: { readonly epoll: number } | undefined;
  /** The kernel's thread id. Undefined until the thread reports it. */
  readonly tid: number | undefined;
  stage: "loading" | "serving" | "leaving";
}

export interface ThreadAutoscalerDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly log: Log;
  readonly threads: () => readonly ScaledThread[];
  /** Total time that the thread has run or waited for a core. */
  timeMs(tid: number): number;
  /** Total unused time of the host's cores. Undefined: unknown, so a core counts as free. */
  spareCoreTimeMs(): number | undefined;
  start(index: number): void;
  /** Whether the thread serves the latest version. */
  isCurrent(thread: ScaledThread): boolean;
}

/**
 * A thread at least this busy passes connections to less busy threads, provided the share to move
 * is at least PART_MIN.
 */
const SHARES_FROM = 0.5;
const PART_MIN = 0.2;
const FAST_POLL_FROM = 0.2;
/**
 * First rebalancing interval after scaling up. It doubles each time, or one heavy connection would
 * circulate forever.
 */
const SHARE_AGAIN_MS = 1_000;
/** Longer than a peer tries to resume a stream. */
const RECALL_MS = 15_000;

export class ThreadAutoscaler {
  readonly #deps: ThreadAutoscalerDeps;
  readonly #demand: ThreadDemand;
  /**
   * The thread that accepts on each listener set. Excludes the first thread's own set, which never
   * moves.
   */
  readonly #holders = new Map<number, ScaledThread>();
  /** The target thread of each listener set that was requested from its holder. */
  readonly #moving = new Map<number, ScaledThread>();
  readonly #times = new WeakMap<ScaledThread, number>();
  readonly #busy = new WeakMap<ScaledThread, number>();
  #polledMs: number;
  #spareCoreTimeMs: number | undefined;
  /** Departing threads that have not replied to `cancel_leave` yet. */
  readonly #staying = new WeakSet<ScaledThread>();
  #recalledMs = Number.NEGATIVE_INFINITY;
  #shareAtMs = Number.POSITIVE_INFINITY;
  #shareEveryMs = SHARE_AGAIN_MS;
  #isPaused = false;
  #lastFirst: ScaledThread | undefined;
  #pauseWaiters: (() => void)[] = [];

  constructor(config: ThreadDemandConfig, deps: ThreadAutoscalerDeps) {
    this.#deps = deps;
    this.#polledMs = deps.clock.nowMs();
    this.#demand = new ThreadDemand(config, this.#polledMs);
  }

  /**
   * Measures load and scales. Call at every check interval, or less often while `isBusy` is false.
   */
  poll(): void {
    const nowMs = this.#deps.clock.nowMs();
    const sinceMs = Math.max(1, nowMs - this.#polledMs);
    this.#polledMs = nowMs;
    const serving = this.#all("serving").filter((thread) => this.#measure(thread, sinceMs));
    const spareCores = this.#measureSpareCores(sinceMs);
    if (this.#isPaused || serving.length === 0) return;
    for (const thread of this.#all("loading")) this.serves(thread);
    const isChanging = this.#moving.size + this.#all("loading").length > 0;
    if (isChanging || serving.length < this.#all("serving").length) return;
    const busy = serving.map((thread) => this.#busy.get(thread) ?? 0);
    const wanted = this.#demand.threadsFor(busy, spareCores, nowMs);
    if (wanted > serving.length) this.#grow(wanted - serving.length);
    else if (wanted < serving.length) this.#shrink(serving.length - wanted);
    else if (nowMs >= this.#shareAtMs) this.#rebalance();
  }

  /** True if a thread may soon need help. */
  get isBusy(): boolean {
    return this.#deps.threads().some((thread) => (this.#busy.get(thread) ?? 0) >= FAST_POLL_FROM);
  }

  /**
   * Returns false if there is no valid sample, because the thread was starting or loading a new
   * version.
   */
  #measure(thread: ScaledThread, sinceMs: number): boolean {
    const before = this.#times.get(thread);
    this.#times.delete(thread);
    if (thread.tid === undefined || !this.#deps.isCurrent(thread)) return false;
    const now = this.#deps.timeMs(thread.tid);
    this.#times.set(thread, now);
    if (before !== undefined) this.#busy.set(thread, (now - before) / sinceMs);
    return before !== undefined;
  }

  /** Only a busy agent reads the kernel's counter, so its first busy poll returns 0. */
  #measureSpareCores(sinceMs: number): number {
    const beforeMs = this.#spareCoreTimeMs;
    this.#spareCoreTimeMs = this.isBusy ? this.#deps.spareCoreTimeMs() : undefined;
    if (this.#spareCoreTimeMs === undefined) return Number.POSITIVE_INFINITY;
    return beforeMs === undefined ? 0 : (this.#spareCoreTimeMs - beforeMs) / sinceMs;
  }

  get #first(): ScaledThread | undefined {
    return this.#deps.threads().find(({ config }) => config.index === 0);
  }

  #all(stage: ScaledThread["stage"]): readonly ScaledThread[] {
    return this.#deps.threads().filter((thread) => thread.stage === stage);
  }

  #grow(more: number): void {
    this.#deps.log.info("data threads are busy; adding threads", { more });
    const leaving = this.#all("leaving").slice(0, more);
    for (const thread of leaving) this.#stay(thread);
    const used = new Set(this.#deps.threads().map(({ config }) => config.index));
    for (let index = 1, left = more - leaving.length; left > 0; index++) {
      if (used.has(index)) continue;
      this.#deps.start(index);
      left--;
    }
  }

  /**
   * Returns a departing thread's listeners to it, because a peer must reach it to resume a request.
   * Returns false if the thread will accept no connections.
   */
  recall(thread: ScaledThread): boolean {
    if (this.#isPaused || thread.stage !== "leaving") return false;
    this.#recalledMs = this.#deps.clock.nowMs();
    this.#stay(thread);
    return true;
  }

  #stay(thread: ScaledThread): void {
    if (!this.#staying.has(thread)) thread.handle.send({ type: "cancel_leave" });
    this.#staying.add(thread);
  }

  #shrink(fewer: number): void {
    const first = this.#first;
    if (first === undefined || this.#deps.clock.nowMs() - this.#recalledMs < RECALL_MS) return;
    this.#deps.log.info("data threads are idle; removing threads", { fewer });
    const others = this.#all("serving").filter((thread) => thread !== first);
    for (const { config } of others.slice(-fewer)) this.#move(config.index, first);
  }

  #move(set: number, to: ScaledThread): void {
    const target = targetOf(to);
    if (target === undefined || this.#moving.has(set)) return;
    const holder = this.#holders.get(set);
    this.#moving.set(set, to);
    if (holder === undefined) this.#moved(set, []);
    else holder.handle.send({ type: "release_listeners", set, to: target });
  }

  #moved(set: number, sockets: readonly NamedDescriptor[]): void {
    const to = this.#moving.get(set);
    this.#moving.delete(set);
    this.#holders.delete(set);
    if (to === undefined || !this.#deps.threads().includes(to)) {
      // The sockets were closed with that thread. A thread that gave its own set opens a new one.
      for (const thread of this.#all("serving"))
        if (thread.config.index === set) this.#reload(thread);
      return;
    }
    to.handle.send({ type: "accept_listeners", set, sockets });
    this.#holders.set(set, to);
    if (to.config.index === set) this.#began(to);
    else
      for (const thread of this.#all("serving"))
        if (thread.config.index === set) this.#leave(thread, to);
  }

  #began(thread: ScaledThread): void {
    thread.stage = "serving";
    this.#busy.set(thread, 0);
    this.#shareEveryMs = SHARE_AGAIN_MS;
    if (this.#all("loading").length === 0) this.#rebalance(); // once for all threads that started together
  }

  #leave(thread: ScaledThread, to: ScaledThread): void {
    const target = targetOf(to);
    thread.stage = "leaving";
    if (target !== undefined) thread.handle.send({ type: "leave", to: target });
  }

  /** Makes threads with above-average load pass some connections to the others. */
  #rebalance(): void {
    const serving = this.#all("serving").map((thread) => ({
      thread,
      busy: this.#busy.get(thread) ?? 0,
    }));
    const mean = serving.reduce((sum, { busy }) => sum + busy, 0) / serving.length;
    const to = serving.flatMap(({ thread, busy }) => (busy < mean ? (targetOf(thread) ?? []) : []));
    for (const { thread, busy } of serving) {
      const part = 1 - mean / busy;
      if (busy >= SHARES_FROM && part >= PART_MIN) thread.handle.send({ type: "share", part, to });
    }
    this.#shareAtMs = this.#deps.clock.nowMs() + this.#shareEveryMs;
    this.#shareEveryMs *= 2;
  }

  /** Call when the thread serves a version. */
  serves(thread: ScaledThread): void {
    if (this.#isPaused || !this.#deps.isCurrent(thread)) return;
    if (thread.stage === "loading") this.#move(thread.config.index, thread);
    else if (thread === this.#first && thread !== this.#lastFirst) {
      this.#lastFirst = thread;
      this.#leaveAll(); // redirect threads that were draining to a first thread that died
    }
  }

  #leaveAll(): void {
    const first = this.#first;
    if (first !== undefined) for (const thread of this.#all("leaving")) this.#leave(thread, first);
  }

  onMessage(thread: ScaledThread, message: RebalanceFromThread): void {
    switch (message.type) {
      case "listeners_released":
        if (message.sockets === undefined) this.#moving.delete(message.set);
        else this.#moved(message.set, message.sockets);
        this.#resolvePause();
        return;
      case "connections_released": {
        // If that thread has died since, the connections were closed with it.
        const to = this.#deps.threads().find(({ serial }) => serial === message.to);
        to?.handle.send({ type: "accept_connections", connections: message.connections });
        return;
      }
      case "leave_cancelled":
        this.#staying.delete(thread);
        this.#reload(thread);
        return;
    }
  }

  /** Gives a thread without listeners its set again. */
  #reload(thread: ScaledThread): void {
    thread.stage = "loading";
    this.serves(thread);
  }

  /** Call after the thread's sockets are closed. */
  ended(thread: ScaledThread): void {
    for (const set of this.setsOf(thread)) {
      this.#holders.delete(set);
      this.#moving.delete(set); // its reply will never arrive
    }
    this.#resolvePause();
  }

  /**
   * Assigns the first thread the extra listener sets inherited from a predecessor that had more
   * threads.
   */
  assignInherited(first: ScaledThread, sets: Iterable<number>): void {
    for (const set of sets) if (set !== first.config.index) this.#holders.set(set, first);
  }

  /** The listener sets that the thread holds, apart from the one it opened at startup. */
  setsOf(thread: ScaledThread): readonly number[] {
    return [...this.#holders].flatMap(([set, holder]) => (holder === thread ? [set] : []));
  }

  /** Stops moving listeners between threads. Resolves when none is in transit. */
  pause(): Promise<void> {
    this.#isPaused = true;
    return new Promise((resolve) => {
      this.#pauseWaiters.push(resolve);
      this.#resolvePause();
    });
  }

  #resolvePause(): void {
    if (this.#isPaused && this.#moving.size === 0)
      for (const resolve of this.#pauseWaiters.splice(0)) resolve();
  }

  resume(): void {
    this.#isPaused = false;
    this.#leaveAll();
  }
}

const targetOf = ({ serial, descriptors }: ScaledThread): ThreadTarget | undefined =>
  descriptors && { serial, epoll: descriptors.epoll };
