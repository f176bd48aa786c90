// Supervises the data threads from the main thread: starts them, sends them keys and snapshots,
// collects their series and log lines, and replaces dead ones. The other side is
// agent/thread/worker.ts.

import { assert } from "#agent/base/assert.ts";
import { SLACK_MS } from "#agent/base/clock.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { releaseThreadSlots } from "#agent/base/slots.ts";
import type { LinkHolder } from "#agent/contracts/mesh/relay-state.ts";
import type { FileContent } from "#agent/io/state-files.ts";
import type { HeartbeatPlan } from "#agent/membership/heartbeats.ts";
import type { AccessLogMode } from "#agent/observe/logs/access-log.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import { RetiredTables } from "#agent/observe/metrics/retired-tables.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { threadActivity, threadTimeMs } from "#agent/os/sys/thread-time.ts";
import { setsIn } from "#agent/os/tcp/listener-names.ts";
import type { ReportedCalls } from "#agent/os/tcp/original-destinations.ts";
import type { WatchedFile } from "#agent/os/tls/credential-files.ts";
import type { JwksUpdate } from "#agent/policy/jwt/jwks-cache.ts";
import type { AppliedSelectors } from "#agent/policy/lookup/applied-selectors.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import { withReadiness } from "#agent/policy/lookup/readiness.ts";
import type { OidcQuery } from "#agent/policy/oidc/session.ts";
import type { ResolvedHost } from "#agent/policy/resolved-hosts.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";
import { ThreadAutoscaler } from "./autoscaler.ts";
import { CrashLoopDetector, tooManyDeaths } from "./crash-loop.ts";
import {
  type Autoscaling,
  beatOf,
  type DataThreadsDeps,
  newThread,
  type Thread,
} from "./data-thread.ts";
import { BLACK_HOLE, PathReport, UDP_BLOCKED } from "./path-reports.ts";
import { LATE_POLL_INTERVAL_MS, POLL_INTERVAL_MS, STALLED_POLLS_MAX } from "./stall-detector.ts";
import type {
  FromThread,
  ThreadConfig,
  ThreadFault,
  ThreadKeys,
  ThreadNamesConfig,
  ToThread,
} from "./thread-messages.ts";
import { queryThreads } from "./thread-queries.ts";
import { ThreadRecords } from "./thread-records.ts";
import { UdpReplies } from "./udp-replies.ts";

/** Index of the thread that resolves host names and sends heartbeats. */
const FIRST = 0;
/** A thread that does not exit within this time cannot be replaced, so the process exits. */
const END_WITHIN_MS = 2_000;
/**
 * One extra wait: timers run before messages are read, so the thread's exit event may still be
 * queued.
 */
const FINAL_CHECK_MS = 50;
const CANNOT_TERMINATE =
  "a data thread stalled and cannot be terminated, so the agent exits: that is a bug, report it with this log";

/** No thread has id 0, so a thread that has not started counts as blocked. */
const activityOf = ({ tid }: Thread) => threadActivity(tid ?? 0);

export class DataThreads {
  ownReadiness: ReadinessByKey | undefined;
  readonly blackHoles: PathReport;
  readonly blockedUdp: PathReport;
  readonly records: ThreadRecords;
  readonly #deps: DataThreadsDeps;
  readonly #threads: Thread[] = [];
  #accessLog: AccessLogMode | undefined;
  #keys: ThreadKeys | undefined;
  #revoked: Extract<ToThread, { type: "revoked" }> | undefined;
  #whenRevoked: PromiseWithResolvers<void> | undefined;
  #snapshot: Snapshot | undefined;
  #selectors: AppliedSelectors | undefined;
  #containers: ContainerNames | undefined;
  #unstoredFiles: readonly FileContent[] = [];
  readonly #watchedFiles = new Map<string, WatchedFile>();
  #heartbeats: HeartbeatPlan | undefined;
  readonly #retired = new RetiredTables();
  readonly #deaths = new CrashLoopDetector();
  readonly #udpReplies = new UdpReplies({
    query: (ends) =>
      queryThreads(
        this.#accepting.filter(({ isDrained }) => !isDrained),
        "reply_candidates",
        ends,
      ),
    send: (reply, peer) => {
      for (const { handle } of this.#accepting) handle.send({ type: "udp_reply", reply, peer });
    },
    drop: (reason) => this.#threads[0]?.handle.send({ type: "udp_reply_dropped", reason }),
  });
  #whenDrained: (() => void) | undefined;
  readonly #polls: PeriodicTask;
  #autoscaler: ThreadAutoscaler | undefined;
  #pause = { fromMs: 0, everyMs: 0 };
  #isShrinking = false;
  #threadsMax = 0;
  #nextSerial = 0;
  restarts = 0;

  constructor(deps: DataThreadsDeps) {
    this.#deps = deps;
    this.blackHoles = new PathReport(BLACK_HOLE, deps);
    this.blockedUdp = new PathReport(UDP_BLOCKED, deps);
    this.records = new ThreadRecords({ clock: deps.clock, threads: () => this.#accepting });
    this.#polls = new PeriodicTask({}, deps, () => this.#poll());
  }

  /** Without `autoscaling`, the number of threads is fixed. */
  start(configs: readonly ThreadConfig[], autoscaling?: Autoscaling): void {
    this.#threadsMax = autoscaling?.threadsMax ?? configs.length;
    if (autoscaling !== undefined)
      this.#autoscaler = new ThreadAutoscaler(autoscaling, {
        ...this.#deps,
        threads: () => this.#threads,
        timeMs: threadTimeMs,
        spareCoreTimeMs: autoscaling.spareCoreTimeMs,
        start: (index) => this.#threads.push(this.#spawn(autoscaling.configOf(index))),
        isCurrent: ({ serial }) => this.#isCurrent(serial),
      });
    for (const config of configs) {
      const thread = this.#spawn(config);
      this.#threads.push(thread);
      this.#autoscaler?.assignInherited(thread, setsIn(config.kept));
    }
    this.#schedulePoll();
  }

  #isCurrent(of: number): boolean {
    const { epoch, version } = this.#threads.find(({ serial }) => serial === of)?.serving ?? {};
    return (
      version !== undefined &&
      epoch === this.#snapshot?.epoch &&
      version === this.#snapshot?.version
    );
  }

  #schedulePoll(): void {
    const usualMs = this.#autoscaler?.isBusy === true ? POLL_INTERVAL_MS : 2 * POLL_INTERVAL_MS;
    const everyMs = this.#hasLateThread ? LATE_POLL_INTERVAL_MS : usualMs;
    this.#pause = { fromMs: this.#deps.clock.nowMs(), everyMs };
    this.#polls.schedule(everyMs, this.#hasLateThread ? 0 : SLACK_MS);
  }

  get #hasLateThread(): boolean {
    return this.#threads.some(({ stallDetector }) => stallDetector.isLate);
  }

  #poll(): void {
    const { fromMs, everyMs } = this.#pause;
    // If the whole process was frozen, the timer fires late. That time does not count as a stall.
    const intervals = Math.min(this.#deps.clock.nowMs() - fromMs, everyMs) / POLL_INTERVAL_MS;
    for (const thread of this.#threads)
      if (thread.stallDetector.hasStalled(intervals, () => activityOf(thread)))
        this.#endStalled(thread);
    if (everyMs >= POLL_INTERVAL_MS) this.#autoscaler?.poll();
    this.#schedulePoll();
  }

  #endStalled(thread: Thread): void {
    if (thread.isEnding) return;
    if (!thread.handle.isInterruptible) {
      // An additional thread may load slowly on a busy host, and no client waits for it.
      if (thread.stage !== "loading") this.#deps.onFatal(new Error(CANNOT_TERMINATE));
      return;
    }
    thread.isEnding = true;
    thread.handle.end(
      `it stalled: its event loop made no progress for ${(STALLED_POLLS_MAX * POLL_INTERVAL_MS) / 1000} s`,
    );
    thread.stallDetector.countCpuFrom(activityOf(thread));
    this.#awaitEnd(thread, END_WITHIN_MS);
  }

  #awaitEnd(thread: Thread, afterMs: number): void {
    this.#deps.timers.after(afterMs, () => {
      if (!this.#threads.includes(thread)) return;
      if (thread.stallDetector.isStarved(activityOf(thread)))
        return this.#awaitEnd(thread, END_WITHIN_MS);
      if (afterMs > FINAL_CHECK_MS) return this.#awaitEnd(thread, FINAL_CHECK_MS);
      this.#deps.onFatal(new Error(CANNOT_TERMINATE));
    });
  }

  /** Injects a test fault. Returns false if there is no such thread. */
  fault(index: number, fault: ThreadFault): boolean {
    const thread = this.#threads.find(({ config }) => config.index === index);
    thread?.handle.send({ type: "fault", fault });
    return thread !== undefined;
  }

  #spawn(config: ThreadConfig): Thread {
    const handle = this.#deps.spawn({
      onMessage: (message) => this.#onMessage(thread, message),
      onExit: (reason) => this.#replace(thread, reason),
      tid: () => thread.tid,
    });
    const thread: Thread = newThread(this.#nextSerial++, config, handle, this.#deps.timers);
    const accessLog = this.#accessLog ?? config.accessLog;
    handle.send({ type: "start", config: { ...config, accessLog } });
    if (this.#deps.log.isDebug) handle.send({ type: "debug", isOn: true });
    if (this.#revoked !== undefined) handle.send(this.#revoked);
    if (this.#keys !== undefined) handle.send({ type: "keys", keys: this.#keys });
    if (this.#unstoredFiles.length > 0)
      handle.send({ type: "unstored_files", files: this.#unstoredFiles });
    if (this.#watchedFiles.size > 0)
      handle.send({ type: "watched_files", files: [...this.#watchedFiles.values()] });
    this.sendSnapshot([thread]);
    if (this.#selectors !== undefined)
      handle.send({ type: "selectors", selectors: this.#selectors });
    if (this.#containers !== undefined)
      handle.send({ type: "containers", names: this.#containers });
    const { results, wanted } = this.#deps.names;
    if (results.length > 0) handle.send({ type: "names", names: results });
    const { keySets: keys } = this.#deps.issuerKeys;
    if (keys.length > 0) handle.send({ type: "issuer_keys", keys });
    if (config.index === FIRST && this.#heartbeats !== undefined)
      handle.send({ type: "heartbeats", plan: this.#heartbeats });
    if (config.index === FIRST && wanted.length > 0)
      handle.send({ type: "resolve", names: wanted, dropped: [] });
    return thread;
  }

  #replace(thread: Thread, reason: string): void {
    const at = this.#threads.indexOf(thread);
    if (at < 0) return;
    this.#closeAll(thread);
    const isDraining = this.#whenDrained !== undefined;
    if (thread.isDrained && (!isDraining || this.#isShrinking)) {
      this.#forget(at);
      this.#deps.onLoadEnded();
      return;
    }
    const isLast = this.#deaths.isTooOften(this.#deps.clock.nowMs());
    const isReplaced = !isLast && !isDraining && thread.stage !== "leaving";
    this.#deps.log.error(isReplaced ? "a data thread died and is replaced" : "a data thread died", {
      thread: thread.config.index,
      reason,
    });
    if (!isReplaced) {
      this.#forget(at);
      if (isLast) this.#deps.onFatal(new Error(tooManyDeaths(reason)));
      return;
    }
    this.restarts++;
    // The inherited sockets were closed with the dead thread.
    this.#threads[at] = this.#spawn({ ...thread.config, kept: [] });
  }

  /** Releases the sockets, memory and limit usage of a dead thread. */
  #closeAll(thread: Thread): void {
    const { descriptors, resources, config, series } = thread;
    if (series !== undefined) this.#retired.add(series);
    this.#deps.accessLines.onThreadExit(thread.serial);
    const sets = [
      ...(config.opensListeners ? [config.index] : []),
      ...(this.#autoscaler?.setsOf(thread) ?? setsIn(config.kept)),
    ];
    if (descriptors !== undefined) this.#deps.closeLeftBehind({ descriptors, resources }, sets);
    new Int32Array(config.beat).fill(0);
    releaseThreadSlots(config.slots, config.slotUsage);
    this.#autoscaler?.ended(thread);
  }

  #forget(at: number): void {
    this.#threads.splice(at, 1);
    this.#notifyRevoked();
    this.#notifyDrained();
  }

  #onMessage(thread: Thread, message: FromThread): void {
    switch (message.type) {
      case "started":
        thread.descriptors = message.descriptors;
        thread.resources = message.resources;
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
      case "chunk_ack":
        thread.feed.onChunkAck();
        return;
      case "shed":
      case "udp_rekey":
      case "udp_resume":
      case "udp_flow_continued":
        for (const other of this.#threads) if (other !== thread) other.handle.send(message);
        return;
      case "udp_reply":
        this.#udpReplies.route(message.reply).catch((error) => this.#deps.onFatal(error));
        return;
      case "unknown_flow":
      case "classify_call":
        for (const { handle } of this.#threads) handle.send(message);
        return;
      case "call_classified":
        this.#threads[0]?.handle.send({ ...message, threads: this.#threads.length });
        return;
      case "black_hole":
        this.blackHoles.add(message.address);
        return;
      case "peer_silent":
        this.#deps.onPeerSilent(message.address);
        return;
      case "udp_path":
        if (message.isBlocked) this.blockedUdp.add(message.peer);
        else this.blockedUdp.remove(message.peer);
        return;
      case "revoked":
        thread.revokedId = message.requestId;
        this.#notifyRevoked();
        return;
      case "reply":
        thread.queries.onReply(message);
        return;
      case "drained":
        thread.isDrained = true;
        this.records.onDrained(thread, message.calls);
        this.#deps.onNewCall?.();
        this.#notifyRevoked();
        thread.resources = message.resources;
        if (this.#whenDrained === undefined) {
          thread.isEnding = true; // its counter stops before its exit is reported
          thread.handle.end("it has nothing left to do");
        } else if (this.#isShrinking) this.shrink();
        this.#notifyDrained();
        return;
      case "serving":
        thread.serving = message;
        this.#autoscaler?.serves(thread);
        this.#notifyServing(message.epoch, message.version);
        return;
      case "listeners_released":
      case "connections_released":
      case "leave_cancelled":
        this.#autoscaler?.onMessage(thread, message);
        return;
      case "parked":
      case "batch_stored":
      case "batch_released":
      case "claim":
      case "only_movable":
      case "peer_probed":
        this.#deps.onMoving?.(thread, message);
        return;
      case "link_released":
        this.#deps.onMoving?.(thread, { ...message, holder: this.#recall(thread, message.holder) });
        return;
      case "bug":
        this.#deps.log.error("internal error closed a connection", { bug: message.message });
        return;
      default:
        EVENTS[message.type](this.#deps, message as never, thread);
    }
  }

  /** The threads that have listeners. */
  get #accepting(): readonly Thread[] {
    return this.#threads.filter(({ stage }) => stage !== "loading");
  }

  #notifyServing(epoch: number, version: number): void {
    const all = this.#accepting.every(
      (t) => t.serving.epoch === epoch && t.serving.version === version,
    );
    if (all) this.#deps.onServing(epoch, version);
  }

  /** Resolves when every thread rejects these ids, and has reset their connections. */
  setRevoked(ids: readonly string[]): Promise<void> {
    this.#revoked = { type: "revoked", requestId: (this.#revoked?.requestId ?? 0) + 1, ids };
    for (const thread of this.#threads) thread.handle.send(this.#revoked);
    this.#whenRevoked ??= Promise.withResolvers();
    const { promise } = this.#whenRevoked;
    this.#notifyRevoked();
    return promise;
  }
  #notifyRevoked(): void {
    const id = this.#revoked?.requestId;
    if (!this.#threads.every((thread) => thread.isDrained || thread.revokedId === id)) return;
    this.#whenRevoked?.resolve();
    this.#whenRevoked = undefined;
  }
  get revoked(): readonly string[] | undefined {
    return this.#revoked?.ids;
  }

  setKeys(keys: ThreadKeys): void {
    this.#keys = keys;
    for (const thread of this.#threads) thread.handle.send({ type: "keys", keys });
  }
  setSnapshot(compiled: Snapshot): void {
    this.#snapshot = this.#deps.plugins?.value?.resolve(compiled) ?? compiled;
    this.sendSnapshot();
  }
  /** See Snapshot.ownReadiness. */
  setOwnReadiness(own: ReadinessByKey): void {
    this.ownReadiness = own;
    this.sendSnapshot();
  }
  /** Sends the snapshot with the current readiness and results of health checks. */
  sendSnapshot(threads: readonly Thread[] = this.#threads): void {
    if (this.#snapshot === undefined) return;
    const overridden = withReadiness(this.#snapshot, this.#deps.readinessOverrides());
    const { ownReadiness } = this;
    const failing = this.#deps.failingEndpoints();
    const snapshot =
      ownReadiness || failing ? { ...overridden, ownReadiness, failing } : overridden;
    for (const thread of threads) thread.feed.offer(snapshot);
  }
  get #first(): Thread | undefined {
    return this.#threads.find(({ config }) => config.index === FIRST);
  }
  exportMetric(message: Extract<ToThread, { type: "metric" }>): void {
    this.#first?.handle.send(message);
  }
  /** Starts and stops lookups on the one thread that resolves names for all. */
  lookUp(names: readonly string[], dropped: readonly string[]): void {
    this.#first?.handle.send({ type: "resolve", names, dropped });
  }
  /** Sends this host's current DNS settings. */
  useHostNames(names: ThreadNamesConfig): void {
    const thread = this.#first;
    if (thread === undefined) return;
    thread.config = { ...thread.config, ...names };
    thread.handle.send({ type: "host_names", names });
  }
  /** An undefined plan stops this process's heartbeats. */
  sendHeartbeats(plan: HeartbeatPlan | undefined): void {
    this.#heartbeats = plan;
    this.#first?.handle.send({ type: "heartbeats", plan });
  }
  publishNames(names: readonly ResolvedHost[]): void {
    for (const thread of this.#threads) thread.handle.send({ type: "names", names });
  }
  publishIssuerKeys(keys: readonly JwksUpdate[]): void {
    for (const thread of this.#threads) thread.handle.send({ type: "issuer_keys", keys });
  }
  publishSelectors(selectors: AppliedSelectors): void {
    this.#selectors = selectors;
    for (const thread of this.#threads) thread.handle.send({ type: "selectors", selectors });
  }
  publishContainers(names: ContainerNames): void {
    this.#containers = names;
    for (const thread of this.#threads) thread.handle.send({ type: "containers", names });
  }
  publishUnstoredFiles(files: readonly FileContent[]): void {
    this.#unstoredFiles = files;
    for (const thread of this.#threads) thread.handle.send({ type: "unstored_files", files });
  }
  publishWatchedFiles(files: readonly WatchedFile[]): void {
    for (const file of files) this.#watchedFiles.set(file.path, file);
    for (const thread of this.#threads) thread.handle.send({ type: "watched_files", files });
  }
  hostsChanged(): void {
    for (const thread of this.#threads) thread.handle.send({ type: "hosts" });
  }
  setAccessLog(mode: AccessLogMode): void {
    this.#accessLog = mode;
    for (const thread of this.#threads) thread.handle.send({ type: "access_log", mode });
  }
  /** Call when the log level has changed. */
  syncLogLevel(): void {
    const isOn = this.#deps.log.isDebug === true;
    for (const thread of this.#threads) thread.handle.send({ type: "debug", isOn });
  }
  /** Starts a liveness check: each thread must now complete a loop iteration. */
  ping(): void {
    for (const thread of this.#threads) thread.beatAtPing = beatOf(thread.config);
  }
  /**
   * True if every thread's loop has run since ping(). Threads that are new, still loading or
   * waiting for a core are exempt.
   */
  get areResponsive(): boolean {
    return this.#threads.every((thread) => {
      const { beatAtPing, config, stallDetector } = thread;
      const beat = beatOf(config);
      if (beatAtPing === undefined || beat === 0 || beat !== beatAtPing) return true;
      return stallDetector.isStarved(activityOf(thread));
    });
  }
  /**
   * Stops accepting, closes idle connections, and lets the others finish their requests. Resolves
   * when none is open: at most a moment after drainTimeoutMs, unless a thread stalls.
   */
  drain(how: { readonly sparesMovable?: true } = {}): Promise<void> {
    // A thread started later would never drain, and a restart would wait for it instead of storing
    // relays.
    void this.#autoscaler?.pause();
    return this.#drainBy({ type: "drain", ...how });
  }
  /**
   * All listening sockets, for a successor. Never resolves if a thread dies meanwhile, so the
   * caller needs a timeout.
   */
  async sockets(): Promise<readonly NamedDescriptor[]> {
    await this.#autoscaler?.pause();
    const { replies, missing } = await queryThreads(this.#threads, "sockets");
    assert(missing === 0, "a thread that leaves many queries pending is replaced as stalled");
    return replies.flat();
  }
  #recall(thread: Thread, holder: LinkHolder): LinkHolder {
    return holder === "unreachable" && this.#autoscaler?.recall(thread) ? "other_thread" : holder;
  }

  /** Resumes autoscaling after a failed upgrade. */
  resume(): void {
    if (this.#whenDrained === undefined) this.#autoscaler?.resume();
  }
  /** The original destinations of local programs' redirected connections. */
  async redirectedCalls(): Promise<ReportedCalls> {
    const { replies, missing } = await queryThreads(this.#threads, "redirected");
    return { calls: replies.flat(), isWhole: missing === 0 };
  }
  /**
   * Like drain(), but a successor has the sockets, and no connection is closed before it is used
   * once more.
   */
  handOver(limitMs: number): Promise<void> {
    return this.#drainBy({ type: "hand_over", limitMs });
  }
  #drainBy(message: ToThread): Promise<void> {
    return new Promise((resolve) => {
      this.#whenDrained = resolve;
      for (const thread of this.#threads) thread.handle.send(message);
      this.#notifyDrained();
    });
  }
  /**
   * After handOver(): each thread exits with its last connection. The first one stays, because it
   * resolves names for the others.
   */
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
  #notifyDrained(): void {
    if (this.#threads.every((thread) => thread.isDrained)) this.#whenDrained?.();
  }
  /**
   * Lets each thread finish the responses that it has started, for at most half a second, then
   * terminates it.
   */
  async stop(): Promise<void> {
    this.#polls.stop();
    const threads = this.#threads.splice(0);
    await queryThreads(threads, "end");
    for (const { handle } of threads) handle.stop();
  }

  /** Terminates the threads at once. No socket is shut down, because other processes may share it. */
  abort(): void {
    this.#polls.stop();
    for (const { handle } of this.#threads.splice(0)) handle.stop();
  }

  get snapshot(): Snapshot | undefined {
    return this.#snapshot;
  }
  get keys(): ThreadKeys | undefined {
    return this.#keys;
  }
  /** Undefined if the command-line mode applies. */
  get accessLog(): AccessLogMode | undefined {
    return this.#accessLog;
  }

  get all(): readonly Thread[] {
    return this.#threads;
  }

  /** Whether the threads could set up io_uring. */
  get usesUring(): boolean {
    return this.#threads.some((thread) => thread.descriptors?.ring !== undefined);
  }

  /** The tables of all threads, including dead ones, so that no counter decreases. */
  get series(): readonly TableView[] {
    return [...this.#retired.all, ...this.#liveSeries];
  }
  /**
   * Like `series`, without threads that died long ago. Readers of deltas have already seen their
   * final counts.
   */
  get growingSeries(): readonly TableView[] {
    return [...this.#retired.recent, ...this.#liveSeries];
  }
  get #liveSeries(): readonly TableView[] {
    return this.#threads.flatMap((t) => (t.series === undefined ? [] : [t.series]));
  }
  /** True if every thread serves a version, so none is being replaced. */
  get allServe(): boolean {
    return this.#accepting.every(({ serving }) => serving.version >= 0);
  }
  /** Number of threads that serve now. */
  get count(): number {
    return this.#accepting.length;
  }
  /** Maximum number of threads under load. */
  get threadsMax(): number {
    return this.#threadsMax;
  }
}

type EventHandlers = {
  readonly [M in FromThread as M["type"]]?: (
    deps: DataThreadsDeps,
    message: M,
    thread: Thread,
  ) => void;
};

/** The messages that concern other components, and change no state of the supervisor. */
const EVENTS = {
  load_ended: (deps) => deps.onLoadEnded(),
  host_changed: (deps) => deps.onHostChanged(),
  watch_files: (deps, message) => deps.watchFiles?.(message.searches),
  heartbeat_event: (deps, message) => deps.onHeartbeatEvent(message.event),
  quota: (deps, message, thread) => deps.onQuota?.(thread, message.quota),
  oidc_query: (deps, { query: { name, requestId, body } }, { handle }) =>
    void deps
      .serveOidc?.(body as OidcQuery)
      ?.then((result) =>
        handle.send({ type: "oidc_reply", reply: { type: "reply", name, requestId, result } }),
      ),
  name_used: (deps, message) => deps.names.used(message.name),
  plugin_unavailable: (deps, message) => deps.plugins?.value?.onUnavailable(message),
  new_call: (deps) => deps.onNewCall?.(),
  host_lost: (deps, message) => deps.onHostLost(message.host),
  request_keys: (deps, message) => deps.issuerKeys.wanted(message.url),
  lookup_event: (deps, message) => deps.names.onLookupEvent(message.event),
  cannot_listen: (deps, message) => deps.onFatal(new Error(message.reason)),
  audit: (deps, message) => deps.writeAudit(message.owner, message.lines),
  access: (deps, { to, event }, thread) => deps.accessLines.onEvent(thread.serial, to, event),
  log: (deps, message, thread) =>
    deps.log[message.level](message.message, {
      ...message.fields,
      thread: thread.config.index,
    }),
} satisfies EventHandlers;
