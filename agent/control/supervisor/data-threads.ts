// The main thread's side of the data threads: starts them, hands them keys and snapshots, gathers their series and log lines,
// and replaces one that died. What is said between the two is typed here; agent/thread/worker.ts is the other side.
import { SLACK_MS, type Timer } from "../../base/clock.ts";
import { giveBack } from "../../base/slots.ts";
import type { HeartbeatPlan } from "../../membership/heartbeats.ts";
import type { AccessLogMode } from "../../observe/logs/access-log.ts";
import type { Decision } from "../../observe/logs/denial-log.ts";
import type { TableView } from "../../observe/metrics/prometheus.ts";
import { RetiredTables } from "../../observe/metrics/retired-tables.ts";
import type { KeptDescriptor } from "../../os/process/sd-notify.ts";
import { threadActivity, threadTimeMs } from "../../os/sys/thread-time.ts";
import { threadOf } from "../../os/tcp/listener-names.ts";
import type { RedirectedCall, ToldCalls } from "../../os/tcp/original-destinations.ts";
import type { ToldKeys } from "../../policy/jwt/jwks-cache.ts";
import type { ContainerNames } from "../../policy/lookup/container-networks.ts";
import type { ToldName } from "../../policy/resolved-hosts.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { ThreadGrowth } from "./autoscaler.ts";
import { DeathRate, tooManyDeaths } from "./crash-loop.ts";
import {
  beatOf,
  type DataThreadsDeps,
  type Growth,
  newThread,
  type Thread,
} from "./data-thread.ts";
import { DecisionSearch } from "./decision-search.ts";
import { LOOK_EVERY_MS, STILL_MAX } from "./stall-detector.ts";
import type {
  FromThread,
  ThreadConfig,
  ThreadFault,
  ThreadKeys,
  ThreadNamesConfig,
  ToThread,
} from "./thread-messages.ts";

/** Index of the thread that looks host names up, and sends heartbeats. */
const FIRST = 0;
/** A thread that is told to end and does not in this time cannot be replaced: the process ends. */
const END_WITHIN_MS = 2_000;
/** Timers run before messages are read, so the news of a thread's exit may still be waiting. */
const LAST_LOOK_MS = 50;
const LETS_GO_WITHIN_MS = 500;
const TELLS_WITHIN_MS = 1_000;

/** Thread 0 does not exist, so a thread that has not started counts as blocked. */
const activityOf = ({ tid }: Thread) => threadActivity(tid ?? 0);

export class DataThreads {
  readonly #deps: DataThreadsDeps;
  readonly #threads: Thread[] = [];
  #accessLog: AccessLogMode | undefined;
  #keys: ThreadKeys | undefined;
  #snapshot: Snapshot | undefined;
  #containers: ContainerNames | undefined;
  #heartbeats: HeartbeatPlan | undefined;
  readonly #retired = new RetiredTables();
  readonly #deaths = new DeathRate();
  readonly #decisions: DecisionSearch;
  #whenDrained: (() => void) | undefined;
  #look: Timer | undefined;
  #growth: ThreadGrowth | undefined;
  #isShrinking = false;
  #most = 0;
  #lives = 0;
  restarts = 0;
  bugs = 0;

  constructor(deps: DataThreadsDeps) {
    this.#deps = deps;
    this.#decisions = new DecisionSearch(deps.timers);
  }

  /** `growth`: more may come; undefined: these serve for as long as the agent lives. */
  start(configs: readonly ThreadConfig[], growth?: Growth): void {
    this.#most = growth?.most ?? configs.length;
    if (growth !== undefined)
      this.#growth = new ThreadGrowth(growth, {
        ...this.#deps,
        threads: () => this.#threads,
        timeMs: threadTimeMs,
        start: (index) => this.#threads.push(this.#spawn(growth.configOf(index))),
        isCurrent: ({ life }) => this.#isCurrent(life),
      });
    for (const config of configs) {
      const thread = this.#spawn(config);
      this.#threads.push(thread);
      this.#growth?.holds(thread, new Set(config.kept.map(({ name }) => threadOf(name))));
    }
    this.#lookSoon();
  }

  #isCurrent(of: number): boolean {
    const { epoch, version } = this.#threads.find(({ life }) => life === of)?.serving ?? {};
    return (
      version !== undefined &&
      epoch === this.#snapshot?.epoch &&
      version === this.#snapshot?.version
    );
  }

  #lookSoon(): void {
    const { clock, timers } = this.#deps;
    const everyMs = this.#growth?.isBusy === true ? LOOK_EVERY_MS : 2 * LOOK_EVERY_MS;
    const fromMs = clock.nowMs();
    const look = (): void => {
      // A process that was frozen looks late: that is no threads' fault.
      const looks = Math.min(clock.nowMs() - fromMs, everyMs) / LOOK_EVERY_MS;
      for (const thread of this.#threads)
        if (thread.pulse.hasStalled(looks, () => activityOf(thread))) this.#endStalled(thread);
      this.#growth?.look();
      this.#lookSoon();
    };
    this.#look = timers.after(everyMs - SLACK_MS, look, SLACK_MS);
  }

  #endStalled(thread: Thread): void {
    if (thread.isEnding) return;
    thread.isEnding = true;
    thread.handle.end(`it stalled: no turn of its loop in ${(STILL_MAX * LOOK_EVERY_MS) / 1000} s`);
    thread.pulse.countCpuFrom(activityOf(thread));
    this.#awaitEnd(thread, END_WITHIN_MS + (thread.handle.exitDelayMs ?? 0));
  }

  #awaitEnd(thread: Thread, afterMs: number): void {
    this.#deps.timers.after(afterMs, () => {
      if (!this.#threads.includes(thread)) return;
      if (thread.pulse.isStarved(activityOf(thread))) return this.#awaitEnd(thread, END_WITHIN_MS);
      if (afterMs > LAST_LOOK_MS) return this.#awaitEnd(thread, LAST_LOOK_MS);
      this.#deps.onUnable(
        new Error(
          "a data thread stalled and cannot be ended, so the agent ends: that is a bug, report it with this log",
        ),
      );
    });
  }

  /** False: there is no such thread. */
  fault(index: number, fault: ThreadFault): boolean {
    const thread = this.#threads.find(({ config }) => config.index === index);
    thread?.handle.send({ type: "fault", fault });
    return thread !== undefined;
  }

  #spawn(config: ThreadConfig): Thread {
    const handle = this.#deps.spawn({
      onMessage: (message) => this.#heard(thread, message),
      onExit: (reason) => this.#replace(thread, reason),
    });
    const thread = newThread(this.#lives++, config, handle);
    const accessLog = this.#accessLog ?? config.accessLog;
    handle.send({ type: "start", config: { ...config, accessLog } });
    if (this.#deps.log.isDebug) handle.send({ type: "debug", isOn: true });
    if (this.#keys !== undefined) handle.send({ type: "keys", keys: this.#keys });
    if (this.#snapshot !== undefined) thread.feed.offer(this.#snapshot);
    if (this.#containers !== undefined)
      handle.send({ type: "containers", names: this.#containers });
    const { told, wanted } = this.#deps.names;
    if (told.length > 0) handle.send({ type: "names", names: told });
    const { told: keys } = this.#deps.issuerKeys;
    if (keys.length > 0) handle.send({ type: "issuer_keys", keys });
    if (config.index === FIRST && this.#heartbeats !== undefined)
      handle.send({ type: "heartbeats", plan: this.#heartbeats });
    if (config.index === FIRST && wanted.length > 0)
      handle.send({ type: "look_up", names: wanted, dropped: [] });
    return thread;
  }

  #replace(thread: Thread, reason: string): void {
    const at = this.#threads.indexOf(thread);
    if (at < 0) return;
    this.#closeAll(thread);
    const isDraining = this.#whenDrained !== undefined;
    if (thread.isDrained && (!isDraining || this.#isShrinking)) {
      this.#forget(at);
      this.#deps.onFewer();
      return;
    }
    const isLast = this.#deaths.isTooOften(this.#deps.clock.nowMs());
    const isReplaced = !isLast && !isDraining && thread.stage !== "leaves";
    this.#deps.log.error(isReplaced ? "a data thread died and is replaced" : "a data thread died", {
      thread: thread.config.index,
      reason,
    });
    if (!isReplaced) {
      this.#forget(at);
      if (isLast) this.#deps.onUnable(new Error(tooManyDeaths(reason)));
      return;
    }
    this.restarts++;
    // What was kept for it has ended with it.
    this.#threads[at] = this.#spawn({ ...thread.config, kept: [] });
  }

  /** What a thread that runs no more had, and held. */
  #closeAll(thread: Thread): void {
    const { descriptors, belongings, config, series } = thread;
    if (series !== undefined) this.#retired.add(series);
    const sets = [
      ...(config.opensListeners ? [config.index] : []),
      ...(this.#growth?.setsOf(thread) ?? []),
    ];
    if (descriptors !== undefined) this.#deps.closeLeftBehind({ descriptors, belongings }, sets);
    new Int32Array(config.beat).fill(0);
    giveBack(config.slots, config.held);
    this.#growth?.ended(thread);
  }

  #forget(at: number): void {
    this.#threads.splice(at, 1);
    this.#tellDrained();
  }

  #heard(thread: Thread, message: FromThread): void {
    switch (message.type) {
      case "started":
        thread.descriptors = message.descriptors;
        thread.belongings = message.belongings;
        thread.tid = message.tid;
        thread.series = {
          memory: message.series,
          series: thread.series?.series ?? [],
          free: (dropped) => {
            if (this.#threads.includes(thread))
              thread.handle.send({ type: "free_series", dropped });
          },
        };
        return;
      case "series":
        thread.series?.series.push(message.series);
        this.#deps.onSeries?.(message.series);
        return;
      case "taken":
        thread.feed.taken();
        return;
      case "shed":
        for (const other of this.#threads)
          if (other !== thread) other.handle.send({ type: "shed" });
        return;
      case "forgotten":
      case "whose_call":
        for (const { handle } of this.#threads) handle.send(message);
        return;
      case "call_known":
        this.#threads[0]?.handle.send({ ...message, threads: this.#threads.length });
        return;
      case "host_changed":
        this.#deps.onHostChanged();
        return;
      case "heartbeat_news":
        this.#deps.onHeartbeatNews(message.news);
        return;
      case "name_used":
        this.#deps.names.used(message.name);
        return;
      case "host_lost":
        this.#deps.onHostLost(message.host);
        return;
      case "keys_wanted":
        this.#deps.issuerKeys.wanted(message.url);
        return;
      case "name_news":
        this.#deps.names.hear(message.news);
        return;
      case "unable":
        this.#deps.onUnable(new Error(message.reason));
        return;
      case "sockets":
        thread.tellSockets?.(message.sockets);
        return;
      case "redirected_calls":
        thread.tellCalls?.(message.calls);
        return;
      case "ended":
        thread.tellEnded?.();
        return;
      case "drained":
        thread.isDrained = true;
        thread.belongings = message.belongings;
        if (this.#whenDrained === undefined) thread.handle.end("it has nothing left to do");
        else if (this.#isShrinking) this.shrink();
        this.#tellDrained();
        return;
      case "serving":
        thread.serving = message;
        this.#growth?.serves(thread);
        this.#tellServing(message.epoch, message.version);
        return;
      case "gave_listeners":
      case "gave_connections":
      case "stays":
        this.#growth?.heard(thread, message);
        return;
      case "parked":
      case "claim":
      case "only_movable":
        this.#deps.onMoving?.(thread, message);
        return;
      case "access":
        this.#deps.writeAccess(message.lines, message.dropped, message.to);
        return;
      case "watch":
        this.#deps.onWatched?.(message.turn, message.calls);
        return;
      case "log":
        this.#deps.log[message.level](message.message, {
          ...message.fields,
          thread: thread.config.index,
        });
        return;
      case "decision":
        this.#decisions.heard(message.turn, message.found);
        return;
      case "bug":
        this.bugs++;
        this.#deps.log.error("a bug of ours closed a connection", { bug: message.message });
        return;
    }
  }

  /** The others have no listeners yet. */
  get #accepting(): readonly Thread[] {
    return this.#threads.filter(({ stage }) => stage !== "loads");
  }

  #tellServing(epoch: number, version: number): void {
    const all = this.#accepting.every(
      (t) => t.serving.epoch === epoch && t.serving.version === version,
    );
    if (all) this.#deps.onServing(epoch, version);
  }

  setKeys(keys: ThreadKeys): void {
    this.#keys = keys;
    for (const thread of this.#threads) thread.handle.send({ type: "keys", keys });
  }
  setSnapshot(snapshot: Snapshot): void {
    this.#snapshot = snapshot;
    for (const thread of this.#threads) thread.feed.offer(snapshot);
  }
  exportMetric(message: Extract<ToThread, { type: "metric" }>): void {
    this.#threads.find(({ config }) => config.index === FIRST)?.handle.send(message);
  }
  /** One thread looks names up for all. */
  lookUp(names: readonly string[], dropped: readonly string[]): void {
    const thread = this.#threads.find(({ config }) => config.index === FIRST);
    thread?.handle.send({ type: "look_up", names, dropped });
  }
  /** Of this host, as they are now. */
  useHostNames(names: ThreadNamesConfig): void {
    const thread = this.#threads.find(({ config }) => config.index === FIRST);
    if (thread === undefined) return;
    thread.config = { ...thread.config, ...names };
    thread.handle.send({ type: "host_names", names });
  }
  /** Undefined: this process sends none any more. */
  sendHeartbeats(plan: HeartbeatPlan | undefined): void {
    this.#heartbeats = plan;
    const thread = this.#threads.find(({ config }) => config.index === FIRST);
    thread?.handle.send({ type: "heartbeats", plan });
  }
  tellNames(names: readonly ToldName[]): void {
    for (const thread of this.#threads) thread.handle.send({ type: "names", names });
  }
  tellIssuerKeys(keys: readonly ToldKeys[]): void {
    for (const thread of this.#threads) thread.handle.send({ type: "issuer_keys", keys });
  }
  tellContainers(names: ContainerNames): void {
    this.#containers = names;
    for (const thread of this.#threads) thread.handle.send({ type: "containers", names });
  }
  hostsChanged(): void {
    for (const thread of this.#threads) thread.handle.send({ type: "hosts" });
  }
  setAccessLog(mode: AccessLogMode): void {
    this.#accessLog = mode;
    for (const thread of this.#threads) thread.handle.send({ type: "access_log", mode });
  }
  /** Call when the level of the log has changed. */
  followLogLevel(): void {
    const isOn = this.#deps.log.isDebug === true;
    for (const thread of this.#threads) thread.handle.send({ type: "debug", isOn });
  }
  /** From now on each owes a turn of its loop. */
  ask(): void {
    for (const thread of this.#threads) thread.askedAt = beatOf(thread.config);
  }
  /** Each has turned since it was asked; one that is new has not been asked, and one that loads its code is not yet to turn. */
  get areAnswering(): boolean {
    return this.#threads.every(({ askedAt, config }) => {
      const beat = beatOf(config);
      return askedAt === undefined || beat === 0 || beat !== askedAt;
    });
  }
  /** No more connections are accepted, idle ones end, others with what is under way. Resolves when none is open, at the latest
   *  drainTimeoutMs (and a moment for the cut itself) later, unless a thread stalls. */
  drain(how: { readonly sparesMovable?: true } = {}): Promise<void> {
    // A later thread would never drain, and a restart would wait for it instead of storing relays.
    void this.#growth?.hold();
    return new Promise((resolve) => {
      this.#whenDrained = resolve;
      for (const thread of this.#threads) thread.handle.send({ type: "drain", ...how });
      this.#tellDrained();
    });
  }
  /** All listening sockets, for a successor. A thread that dies meanwhile passes none on: whoever waits has a deadline. */
  async sockets(): Promise<readonly KeptDescriptor[]> {
    await this.#growth?.hold();
    const all = this.#threads.map(
      (thread) =>
        new Promise<readonly KeptDescriptor[]>((resolve) => {
          thread.tellSockets = resolve;
          thread.handle.send({ type: "name_sockets" });
        }),
    );
    return (await Promise.all(all)).flat();
  }
  /** There is no successor after all. */
  resume(): void {
    if (this.#whenDrained === undefined) this.#growth?.goOn();
  }
  /** Where local programs' connections were going before the redirect. One question at a time. */
  async redirectedCalls(): Promise<ToldCalls> {
    const all = this.#threads.map(
      (thread) =>
        new Promise<readonly RedirectedCall[] | undefined>((resolve) => {
          const late = this.#deps.timers.after(TELLS_WITHIN_MS, () => resolve(undefined));
          thread.tellCalls = (calls) => {
            late.cancel();
            resolve(calls);
          };
          thread.handle.send({ type: "list_redirected" });
        }),
    );
    const told = await Promise.all(all);
    return { calls: told.flatMap((calls) => calls ?? []), isWhole: !told.includes(undefined) };
  }
  /** What some thread refused; undefined: none knows it (any more). */
  decision(id: string): Promise<Decision | undefined> {
    const handles = this.#threads.map(({ handle }) => handle);
    return this.#decisions.ask(handles, id);
  }
  /** As drain(), but a successor has the sockets, and no connection is ended before it is used once more. */
  handOver(limitMs: number): Promise<void> {
    return new Promise((resolve) => {
      this.#whenDrained = resolve;
      for (const thread of this.#threads) thread.handle.send({ type: "hand_over", limitMs });
      this.#tellDrained();
    });
  }
  /** After handOver(): threads end with their last connection. The first one stays, because it looks up names for the others. */
  shrink(): void {
    this.#isShrinking = true;
    for (const thread of this.#threads) {
      if (!thread.isDrained || thread.isEnding || thread.config.index === FIRST) continue;
      thread.isEnding = true;
      thread.handle.end("it has no connection left");
    }
  }
  /** After handOver(): resets all connections. */
  cut(): void {
    for (const { handle } of this.#threads) handle.send({ type: "cut" });
  }
  #tellDrained(): void {
    if (this.#threads.every((thread) => thread.isDrained)) this.#whenDrained?.();
  }
  /** Each is let finish what it has begun to answer; at the latest LETS_GO_WITHIN_MS later it is ended all the same. */
  async stop(): Promise<void> {
    this.#look?.cancel();
    const threads = this.#threads.splice(0);
    const ended = threads.map(
      (thread) =>
        new Promise<void>((resolve) => {
          thread.tellEnded = resolve;
          thread.handle.send({ type: "end" });
        }),
    );
    const late = new Promise<void>((resolve) => {
      this.#deps.timers.after(LETS_GO_WITHIN_MS, resolve);
    });
    await Promise.race([Promise.all(ended), late]);
    for (const { handle } of threads) handle.stop();
  }

  get keys(): ThreadKeys | undefined {
    return this.#keys;
  }
  /** Undefined: as the options say. */
  get accessLog(): AccessLogMode | undefined {
    return this.#accessLog;
  }

  get all(): readonly Thread[] {
    return this.#threads;
  }

  /** Whether the kernel let the threads have io_uring. */
  get usesUring(): boolean {
    return this.#threads.some((thread) => thread.descriptors?.ring !== undefined);
  }

  /** Of all threads there ever were: no counter falls. */
  get series(): readonly TableView[] {
    return [...this.#retired.all, ...this.#liveSeries];
  }
  /** The same without those that died long ago: what follows growth has followed theirs. */
  get growingSeries(): readonly TableView[] {
    return [...this.#retired.recent, ...this.#liveSeries];
  }
  get #liveSeries(): readonly TableView[] {
    return this.#threads.flatMap((t) => (t.series === undefined ? [] : [t.series]));
  }
  /** Every thread serves some version: none is being replaced. */
  get allServe(): boolean {
    return this.#accepting.every(({ serving }) => serving.version >= 0);
  }
  /** Those that serve now. */
  get count(): number {
    return this.#accepting.length;
  }
  /** As many as there may be under load. */
  get most(): number {
    return this.#most;
  }
}
