// Wires an agent: data threads carry the traffic, and the main thread runs control, redirect and
// admin. Contains no policy logic.
//
// Startup order: load keys and the last good snapshot from disk, start serving, apply the redirect,
// and only then connect to the config server. The first three steps work without any server.
import { availableParallelism } from "node:os";
import type { AgentStatus } from "./api/session/admin.ts";
import { type Clock, type Random, SeededRandom, type Timers } from "./base/clock.ts";
import type { Log } from "./base/log.ts";
import { err } from "./base/result.ts";
import { FIRST_RULES_SLOT, type SharedSlots } from "./base/slots.ts";
import { AgentLogs } from "./control/admin/agent-logs.ts";
import { ExplainHandler } from "./control/admin/explain.ts";
import { AdminListeners, isAdminListener } from "./control/admin/listeners.ts";
import { MetricsExport } from "./control/admin/metrics-export.ts";
import type { AdminSource } from "./control/admin/routes.ts";
import { SystemdStatus } from "./control/admin/systemd-status.ts";
import type { TapHandler } from "./control/admin/tap.ts";
import { type Control, startControl } from "./control/control.ts";
import { GossipPool } from "./control/gossip/gossip-pool.ts";
import { ContainerWatch } from "./control/host/container-watch.ts";
import { DnsCache } from "./control/host/dns-cache.ts";
import { HostRedirect } from "./control/host/host-redirect.ts";
import { LazyProbes } from "./control/host/lazy-probes.ts";
import { ResolverWatcher } from "./control/host/resolver-watcher.ts";
import { TaskNetworks } from "./control/host/task-networks.ts";
import { JwksRefresher } from "./control/identity/jwks-refresher.ts";
import { issuerKeyStore } from "./control/identity/jwks-store.ts";
import { AGENT_VERSION, type AgentOptions } from "./control/state/options.ts";
import { DataThreads } from "./control/supervisor/data-threads.ts";
import { ThreadCount } from "./control/supervisor/thread-count.ts";
import type { FromThread, ThreadKeys, ToThread } from "./control/supervisor/thread-messages.ts";
import { BuildSwitch, healthProblemOf } from "./control/upgrade/build-switch.ts";
import { type Generations, makeGenerations } from "./control/upgrade/generations.ts";
import { holdsRelays, MOVE_LIMIT_MS, RelayMoves } from "./control/upgrade/relay-moves.ts";
import { Upgrade } from "./control/upgrade/upgrade.ts";
import { ContainerCgroups } from "./os/host/container-cgroups.ts";
import { watchContainers } from "./os/host/container-names.ts";
import { hostAddresses, listensIpv6 } from "./os/host/host-facts.ts";
import { readHostResolvers } from "./os/host/host-resolvers.ts";
import { ownersOfHost } from "./os/host/host-users.ts";
import { NetworkNamespaces } from "./os/host/network-namespaces.ts";
import { closeLeftBehind, type LeftBehind } from "./os/loop/leaked-fds.ts";
import { findBuilds, signalProcess } from "./os/process/builds.ts";
import { hostRunner } from "./os/process/exec.ts";
import {
  managerEnv,
  type NamedDescriptor,
  Notifier,
  type ServiceManager,
} from "./os/process/sd-notify.ts";
import { findPredecessor, type Predecessor, startSuccessor } from "./os/process/successor.ts";
import { isUnitStopping } from "./os/process/unit-job.ts";
import { systemClock, systemTimers } from "./os/sys/clock.ts";
import { FilePages, filePagesKib } from "./os/sys/file-pages.ts";
import { collectGarbage, MemoryTrimmer, offerToOomKiller, shrinkHeap } from "./os/sys/memory.ts";
import { startThread } from "./os/sys/thread.ts";
import { Waiters } from "./os/sys/waiters.ts";
import { endListeners, storedName, threadOf } from "./os/tcp/listener-names.ts";
import { wholeSnapshot } from "./policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "./policy/snapshot.ts";
import { PortConflictWatcher, thisHost } from "./redirect/port-conflict-watcher.ts";
import {
  CALLER_SLOTS,
  namesConfig,
  SLOT_FIRST,
  SLOTS,
  type ThreadFacts,
  ThreadSetup,
} from "./thread/thread-setup.ts";

/** How long a version waits for the keys of a new workload. */
const KEYS_WAIT_MS = 3_000;
const THREADS_WAIT_MS = 5_000;
/** A thread that has not confirmed cutting its last connections within this time has stalled. */
const DRAIN_GRACE_MS = 1_000;
/** Additional time for pending writes to reach the disk. */
const STOP_GRACE_MS = 5_000;

const isWithin = (index: number, count: number): boolean => index >= 0 && index < count;

export async function startAgent(options: AgentOptions, manager: ServiceManager): Promise<Agent> {
  const agent = new Agent(options, manager);
  await agent.start();
  return agent;
}

export class Agent {
  readonly #options: AgentOptions;
  readonly #clock = systemClock();
  readonly #timers = systemTimers();
  readonly #random = new SeededRandom(crypto.getRandomValues(new Int32Array(1))[0] as number);
  readonly #logs: AgentLogs;
  readonly #log: Log;
  #taps: TapHandler | undefined;
  /** Dependencies shared by most components. */
  readonly #deps: {
    readonly clock: Clock;
    readonly timers: Timers;
    readonly random: Random;
    readonly log: Log;
  };
  readonly #startedMs = this.#clock.nowMs();
  readonly #setup: ThreadSetup;
  readonly #slots: SharedSlots;
  readonly #threads: DataThreads;
  readonly #threadCount: ThreadCount;
  readonly #listensIpv6: boolean;
  readonly #hostNames: ResolverWatcher;
  readonly #names: DnsCache;
  readonly #issuerKeys: JwksRefresher;
  readonly #redirect: HostRedirect;
  readonly #portConflicts: PortConflictWatcher;
  readonly #containers: ContainerWatch;
  readonly #taskNetworks: TaskNetworks;
  readonly #probes: LazyProbes;
  readonly #pool: GossipPool;
  readonly #adminListeners: AdminListeners;
  readonly #metrics: MetricsExport;
  #predecessor = findPredecessor();
  readonly #upgrade: Upgrade;
  readonly #builds: BuildSwitch;
  readonly #moves: RelayMoves;
  readonly #generations: Generations;
  #control: Control | undefined;
  readonly #memoryTrimmer: MemoryTrimmer;
  #pages: FilePages | undefined;
  #keyedIdentities = new Set<string>();
  #serving: { readonly epoch: number; readonly version: number } | undefined;
  #hasServerVersion = false;
  /** Woken when keys or served versions change. */
  readonly #waiters = new Waiters();
  readonly #explainHandler = new ExplainHandler({
    find: (id) => this.#threads.decision(id),
    snapshot: () => this.#wholeSnapshot(),
  });
  readonly #fatalError = Promise.withResolvers<never>();
  readonly #systemd: SystemdStatus;
  readonly #manager: ServiceManager;
  readonly #notifier: Notifier | undefined;

  constructor(options: AgentOptions, manager: ServiceManager) {
    this.#options = options;
    this.#listensIpv6 = options.demo === undefined && listensIpv6();
    this.#setup = new ThreadSetup(options, this.#random, this.#predecessor?.seed);
    this.#slots = this.#setup.slots;
    this.#manager = manager;
    const { notifySocket } = manager;
    this.#notifier = notifySocket === undefined ? undefined : new Notifier(notifySocket);
    this.#logs = new AgentLogs(options, {
      ...{ clock: this.#clock, timers: this.#timers },
      onLevel: () => this.#threads.syncLogLevel(),
    });
    this.#log = this.#logs.log;
    this.#deps = {
      clock: this.#clock,
      timers: this.#timers,
      random: this.#random,
      log: this.#log,
    };
    this.#threadCount = new ThreadCount(options.stateDir, this.#log);
    this.#memoryTrimmer = new MemoryTrimmer({
      timers: this.#timers,
      ...{ shrinkHeap, collectGarbage, filePagesKib },
      dropCleanPages: () => {
        this.#pages ??= new FilePages();
        this.#pages.drop();
      },
    });
    this.#hostNames = new ResolverWatcher(options.dns && options.redirect !== "none", {
      ...this.#deps,
      readResolvers: readHostResolvers,
      hostAddresses,
      onChange: (names) => {
        this.#threads.useHostNames(namesConfig(names));
        if (!this.#upgrade.isDone) void this.#redirect.useResolvers(names.captured);
      },
    });
    this.#names = new DnsCache({
      slots: this.#slots,
      log: this.#log,
      nowMs: () => this.#clock.nowMs(),
      want: (name) => this.#threads.lookUp([name], []),
      drop: (name) => this.#threads.lookUp([], [name]),
      publish: (names) => this.#threads.publishNames(names),
    });
    this.#issuerKeys = new JwksRefresher({
      ...this.#deps,
      store: issuerKeyStore(options.stateDir, () => !this.#upgrade.isDone),
      fetch: async (url, timeoutMs) => {
        const { fetchIssuerKeys } = await import("./control/identity/jwks-fetch.ts"); // few hosts need it
        const { applier, client } = this.#control ?? {};
        return fetchIssuerKeys(url, timeoutMs, { snapshot: applier?.snapshot, client });
      },
      publish: (keys) => this.#threads.publishIssuerKeys(keys),
    });
    this.#threads = new DataThreads({
      ...this.#deps,
      names: this.#names,
      issuerKeys: this.#issuerKeys,
      spawn: (events) => startThread<FromThread, ToThread>(events),
      closeLeftBehind: (left, sets) => this.#closeLeftBehind(left, sets),
      writeAccess: (...batch) => this.#logs.writeAccess(...batch),
      onWatched: (requestId, calls) => this.#taps?.onReply(requestId, calls),
      onScaledDown: () => this.#memoryTrimmer.soon(), // frees the thread's leftovers on this heap
      onHostLost: (host) => this.#pool.markUnreachable(host),
      onHeartbeatEvent: (event) => this.#pool.onHeartbeatEvent(event),
      onHostChanged: () => {
        if (!this.#upgrade.isDone) {
          this.#taskNetworks.poll();
          this.#redirect.hostChanged();
        }
        this.#portConflicts.hostChanged();
        this.#hostNames.check();
      },
      onServing: (epoch, version) => {
        this.#serving = { epoch, version };
        this.#waiters.wake();
      },
      onMoving: (thread, message) => this.#moves.onMessage(thread, message),
      onSeries: (series) => this.#metrics.onSeries(series),
      onFatal: this.#fatalError.reject,
    });
    this.#moves = new RelayMoves(
      { relaysMax: options.connectionsMax, kept: this.#inherited.filter(holdsRelays) },
      { ...this.#deps, slots: this.#slots, threads: () => this.#threads.all },
    );
    this.#pool = new GossipPool(
      { hasIpv6: this.#listensIpv6, stateDir: options.stateDir, address: options.demo?.address },
      {
        ...this.#deps,
        slots: this.#slots,
        sendHeartbeats: (plan) => this.#threads.sendHeartbeats(plan),
        onChange: () => this.#threads.hostsChanged(),
      },
    );
    this.#fatalError.promise.catch(() => {}); // reported by start(), or by the caller that awaits `fatalError`
    const cgroups = new ContainerCgroups(options.stateDir);
    const namespaces = new NetworkNamespaces();
    this.#taskNetworks = new TaskNetworks({
      ...this.#deps,
      read: (owners) => namespaces.read(owners),
      cgroupOfContainer: (name) => cgroups.of(name),
      publish: (names) => this.#threads.publishContainers(names),
    });
    this.#redirect = new HostRedirect(
      options,
      { hasIpv6: this.#listensIpv6, resolvers: this.#hostNames.names.captured },
      {
        ...this.#deps,
        redirectedCalls: () => this.#threads.redirectedCalls(),
        owners: {
          ...ownersOfHost(hostRunner(), cgroups),
          isBridged: (workload) => this.#taskNetworks.bridged.includes(workload),
        },
      },
    );
    this.#portConflicts = new PortConflictWatcher({
      ...this.#deps,
      host: thisHost(),
      setSnapshot: (snapshot) => this.#threads.setSnapshot(snapshot),
      redirect: (snapshot) => this.#redirect.update(snapshot),
    });
    this.#containers = new ContainerWatch({
      ...this.#deps,
      subscribe: (events) => watchContainers(options.containersSocket, events),
      cgroups,
      publish: (names) => {
        this.#taskNetworks.onContainers(names);
        this.#redirect.hostChanged();
      },
    });
    this.#probes = new LazyProbes(options.execProbes, {
      ...{ ...this.#deps, hostAddresses },
      report: async (request) =>
        (await this.#control?.client.post("/v1/readiness", request)) ??
        err({ is: "unreachable", reason: "this agent has just started" }),
    });
    this.#generations = makeGenerations(options, {
      ...{ ...this.#deps, threads: this.#threads, slots: this.#slots, callerSlots: CALLER_SLOTS },
      control: () => this.#control,
      build: () => this.#builds.running ?? AGENT_VERSION,
      isManaged: notifySocket !== undefined,
    });
    this.#systemd = this.#makeSystemdStatus();
    this.#upgrade = this.#makeUpgrade();
    this.#builds = this.#makeBuildSwitch();
    this.#metrics = new MetricsExport(options, {
      ...this.#deps,
      control: () => this.#control,
      series: () => [
        ...this.#threads.series,
        ...this.#generations.older.series,
        ...this.#logs.series,
      ],
      status: () => this.#status(),
      isReady: () => this.#isReady,
      encode: async (...all) =>
        (await import("./protocol/otlp/metric-items.ts")).metricItems(...all),
      send: (collector, [item, points]) =>
        this.#threads.exportMetric({ type: "metric", collector, item, points }),
    });
    this.#adminListeners = new AdminListeners(options, {
      metrics: this.#metrics,
      source: this.#source(),
      builds: this.#builds,
      explainHandler: this.#explainHandler,
      ...this.#deps,
    });
  }

  #makeSystemdStatus(): SystemdStatus {
    return new SystemdStatus(
      { watchdogMs: this.#notifier && this.#manager.watchdogMs },
      {
        notify: (assignments) => void this.#notifier?.notify(assignments),
        timers: this.#timers,
        threads: this.#threads,
      },
    );
  }

  #makeBuildSwitch(): BuildSwitch {
    return new BuildSwitch(
      { canaryMs: this.#predecessor?.canaryMs },
      {
        ...this.#deps,
        builds: findBuilds(this.#options, process.execPath),
        start: (target) => this.#upgrade.run(target),
        signal: signalProcess,
        healthProblem: () => healthProblemOf(this.#status()),
      },
    );
  }

  #makeUpgrade(): Upgrade {
    const { args, upgradeDrainMs } = this.#options;
    return new Upgrade(
      { args, drainLimitMs: upgradeDrainMs },
      {
        start: (...how) => this.#startSuccessor(...how),
        sockets: async () => [...this.#adminListeners.sockets, ...(await this.#threads.sockets())],
        pause: () => this.#pause(),
        resume: () => this.#resume(),
        release: (pid) => {
          this.#pool.handOver();
          this.#generations.older.detach("replaced");
          this.#generations.own.begin();
          this.#systemd.end();
          this.#notifier?.notify([`MAINPID=${pid}`]);
          this.#redirect.handOver();
          this.#adminListeners.handOver();
        },
        drain: (limitMs) => this.#moves.handOver(() => this.#threads.handOver(limitMs)),
        shrink: () => {
          this.#threads.shrink();
          this.#containers.stop();
          this.#taskNetworks.stop();
          this.#memoryTrimmer.soon();
          offerToOomKiller();
        },
        wait: (ms) => new Promise((resolve) => this.#timers.after(ms, resolve)),
        log: this.#log,
      },
    );
  }

  async #startSuccessor(
    args: readonly string[],
    sockets: readonly NamedDescriptor[],
    withinMs: number,
    target?: Parameters<typeof startSuccessor>[3],
  ): ReturnType<typeof startSuccessor> {
    let takesRelays = false;
    const options = {
      withinMs,
      seed: this.#setup.seed,
      env: managerEnv(this.#manager), // these were removed from our environment, and the successor needs them
      onTakesRelays: () => {
        takesRelays = true;
      },
    };
    const handed = [...sockets, ...this.#moves.openMailbox()];
    const outcome = await startSuccessor(args, handed, options, target);
    this.#moves.settleMailbox(outcome.ok && takesRelays);
    return outcome;
  }

  /**
   * Listeners inherited from an earlier process: stored by systemd, or passed by a predecessor that
   * still accepts on them.
   */
  get #inherited(): readonly NamedDescriptor[] {
    const handed = this.#predecessor?.sockets ?? [];
    return [...this.#manager.stored, ...handed.filter((one) => !isAdminListener(one))];
  }

  /** Resolves when a successor has taken over and this process's last connection has ended. */
  get replaced(): Promise<void> {
    const { own } = this.#generations;
    return this.#builds
      .until(Promise.race([this.#upgrade.over, own.abandoned]))
      .then(() => own.close())
      .then(() => this.#logs.flush());
  }

  /** Resolves in an old process when the serving agent stops. */
  get stopRequested(): Promise<void> {
    return this.#generations.own.stopped;
  }

  /** Throws an error for the operator if the agent cannot start. */
  async start(): Promise<void> {
    await Promise.race([this.#start(), this.fatalError]);
    this.#systemd.ready();
  }

  /**
   * Rejects with an error for the operator when the agent cannot continue, for example on a port in
   * use or a thread crash loop.
   */
  get fatalError(): Promise<never> {
    return this.#fatalError.promise;
  }

  async #start(): Promise<void> {
    const { stateDir, workers, demo } = this.#options;
    // A predecessor serves the admin listeners until we are ready.
    const isSuccessor = this.#predecessor !== undefined;
    if (!isSuccessor) this.#adminListeners.open();
    if (this.#predecessor === undefined) this.#becomeServingAgent();
    const threadsMax = workers > 0 ? workers : await this.#threadCount.read(availableParallelism());
    this.#startThreads(threadsMax, workers === 0 && threadsMax > 1);
    void this.#pool.list.load(); // so that the hello can include its tags
    this.#control = await startControl(
      { stateDir, agentVersion: AGENT_VERSION, slotFirst: SLOT_FIRST, slotCapacity: SLOTS },
      {
        ...this.#deps,
        hostAddresses: demo === undefined ? hostAddresses : () => [demo.address],
        portConflicts: () => this.#portConflicts.portConflicts,
        redirect: this.#redirect,
        clearSlots: (slots) => {
          for (const slot of slots) this.#slots.write(slot, 0);
        },
        series: () => [...this.#threads.growingSeries, ...this.#generations.older.series],
        slots: this.#slots,
        pool: this.#pool.list,
        explain: (id) => this.#explainHandler.explain(id),
        watch: (watch) => this.#watch(watch),
        upgrade: (order) => this.#builds.order(order),
        ownReport: async () => {
          const { ownReport } = await import("./control/admin/own-report.ts");
          return ownReport(this.#status(), this.#source().certificates());
        },
        onKeys: (keys) => this.#useKeys(keys),
        onSnapshot: (snapshot) => this.#serve(snapshot),
      },
    );
    if (this.#predecessor === undefined) await this.#adminListeners.serve();
    void this.#pool.join(this.#control.host.host, isSuccessor);
    this.#memoryTrimmer.soon();
    this.#log.info("agent started", {
      host: this.#control.host.host,
      version: AGENT_VERSION,
      workers: threadsMax,
    });
  }

  #startThreads(threadsMax: number, autoscales: boolean): void {
    const all = this.#inherited.filter((one) => !holdsRelays(one));
    const kept = all.filter(({ name }) => isWithin(threadOf(name), threadsMax));
    const configOf = (index: number, inherited: readonly NamedDescriptor[] = []) =>
      this.#setup.configOf(index, { ...this.#threadFacts, kept: inherited }, autoscales);
    const configs = Array.from({ length: autoscales ? 1 : threadsMax }, (_, index) =>
      configOf(index, kept),
    );
    const { quietMs } = this.#options;
    this.#threads.start(configs, autoscales ? { threadsMax, quietMs, configOf } : undefined);
    // Close the rest: the earlier process had more threads, or the sockets are not ours.
    endListeners(all.filter((one) => !kept.includes(one)));
  }

  /**
   * Gossip continues until the successor serves. A gateway between networks would reset the
   * connections of a silent host.
   */
  async #pause(): Promise<void> {
    this.#portConflicts.stop();
    this.#probes.stop();
    this.#metrics.stop();
    this.#redirect.pause();
    this.#generations.own.open();
    await Promise.all([this.#control?.stop(), this.#pool.list.flush()]);
  }

  #resume(): void {
    void this.#generations.own.close();
    this.#generations.older.attach();
    this.#redirect.resume();
    this.#threads.resume();
    this.#metrics.resume();
    void this.#portConflicts.apply();
    this.#control?.resume();
    if (this.#control === undefined) return;
    const { snapshot } = this.#control.applier;
    if (snapshot !== undefined) this.#probes.update(snapshot);
  }

  get #threadFacts(): Omit<ThreadFacts, "kept"> {
    return {
      listensIpv6: this.#listensIpv6,
      names: this.#hostNames.names,
      notifySocket: this.#manager.notifySocket,
    };
  }

  /**
   * The runtime closes its own sockets with their thread. systemd's copies must go too, or
   * connections would hang.
   */
  #closeLeftBehind(left: LeftBehind, sets: readonly number[]): void {
    // After an upgrade, these listeners belong to the successor.
    for (const set of this.#upgrade.isDone ? [] : sets)
      this.#notifier?.notify(["FDSTOREREMOVE=1", `FDNAME=${storedName(set)}`]);
    closeLeftBehind(left);
  }

  #useKeys(keys: ThreadKeys): void {
    this.#keyedIdentities = new Set(keys.identities.map((key) => key.identity));
    this.#memoryTrimmer.soon();
    if (keys.identities.length > 0) this.#threads.setKeys(keys);
    this.#metrics.useKeys(keys);
    this.#generations.older.publish();
    this.#waiters.wake();
  }

  /**
   * Applies keys, then threads, then rules. No rule then points to a closed listener, and no
   * listener lacks its key.
   */
  async #serve(snapshot: Snapshot): Promise<void> {
    const { epoch, version, workloads } = snapshot;
    if (this.#hasServerVersion) this.#memoryTrimmer.afterVersion();
    else if (snapshot.parts === undefined) this.#memoryTrimmer.soon();
    else this.#memoryTrimmer.twice();
    this.#generations.older.publish();
    if (this.#upgrade.isDone) return this.#publishSnapshot(snapshot);
    await this.#waiters.until(KEYS_WAIT_MS, () =>
      workloads.every((one) => this.#keyedIdentities.has(one.identity)),
    );
    await this.#threadCount.write(snapshot.dataThreads);
    this.#containers.update(snapshot);
    this.#taskNetworks.update(snapshot);
    if (this.#serving === undefined && this.#redirect.isAbsent)
      this.#slots.write(FIRST_RULES_SLOT, 1);
    this.#publishSnapshot(snapshot);
    await this.#waiters.until(
      THREADS_WAIT_MS,
      () => this.#serving?.epoch === epoch && this.#serving.version === version,
    );
    this.#moves.serve();
    const { services, endpoints } = snapshot;
    this.#log.debug("data threads serve a version", {
      version,
      workloads: workloads.length,
      unpackedServices: services.length,
      unpackedEndpoints: endpoints.length,
    });
    this.#hasServerVersion = this.#control !== undefined;
    await this.#portConflicts.apply();
    this.#slots.write(FIRST_RULES_SLOT, 0);
    // Probe only after the rules are applied: a ready app attracts calls, and the agent cannot
    // reach it without the rules.
    if (!this.#upgrade.isDone) this.#probes.update(snapshot);
    const { summary } = this.#redirect;
    this.#systemd.status(`version ${epoch}.${version}, ${workloads.length} workloads; ${summary}`);
    if (this.#isReady && this.#predecessor !== undefined) await this.#succeed(this.#predecessor);
  }

  /** This is all that an old process does with a version. */
  #publishSnapshot(snapshot: Snapshot): void {
    this.#pool.useSnapshot(snapshot);
    this.#names.update(snapshot);
    void this.#metrics.update(snapshot);
    this.#issuerKeys.update(snapshot);
    this.#threads.setSnapshot(this.#portConflicts.setVersion(snapshot));
  }

  /** Completes an upgrade. From here on, this process is the host's agent. */
  async #succeed(predecessor: Predecessor): Promise<void> {
    this.#adminListeners.open(predecessor.sockets);
    await Promise.all([this.#adminListeners.serve(), this.#pool.load()]);
    this.#predecessor = undefined;
    predecessor.notifyServing(this.#moves.hasInbox);
    this.#moves.succeed();
    this.#becomeServingAgent();
  }

  #becomeServingAgent(): void {
    this.#builds.begin();
    this.#generations.older.attach();
  }

  get #isReady(): boolean {
    return this.#serving !== undefined && this.#threads.allServe && this.#redirect.isReady;
  }

  async #watch(watch: unknown): ReturnType<TapHandler["read"]> {
    const { TapHandler } = await import("./control/admin/tap.ts");
    this.#taps ??= new TapHandler({
      ...this.#deps,
      threads: () => this.#threads.all.filter((one) => !one.isDrained).map(({ handle }) => handle),
      unseenConnections: () =>
        this.#generations.older.status.reduce((sum, one) => sum + one.connections, 0),
    });
    return this.#taps.read(watch);
  }

  /** The snapshot with all services unpacked, for operator queries. */
  #wholeSnapshot(): Snapshot | undefined {
    const snapshot = this.#control?.applier.snapshot;
    if (snapshot?.parts !== undefined) this.#memoryTrimmer.soon();
    return snapshot && wholeSnapshot(snapshot);
  }

  #source(): AdminSource {
    return {
      status: () => this.#status(),
      snapshot: () => {
        const compiled = this.#wholeSnapshot();
        return compiled && this.#portConflicts.withConflicts(compiled);
      },
      certificates: () =>
        (this.#control?.identities.identities ?? []).map((issued) => ({
          identity: issued.identity,
          issuedAtMs: issued.issuedAtMs,
          notAfterMs: issued.notAfterMs,
        })),
      members: () => ({
        observer: this.#control?.host.host ?? "",
        ...this.#pool.report,
      }),
      names: () => this.#names.names,
      metrics: (inSeconds) => this.#metrics.scrape(inSeconds),
      isReady: () => this.#isReady,
      setAccessLog: (mode) => this.#threads.setAccessLog(mode),
      setLogLevel: (level, forMs) => this.#logs.setLevel(level, forMs),
      fault: (thread, kind) => {
        if (!this.#options.allowsTestFaults) return "not_allowed";
        return this.#threads.fault(thread, kind) ? "done" : "no_such_thread";
      },
      renew: () => this.#control?.identities.renewAll() ?? 0,
    };
  }

  #status(): AgentStatus {
    const session = this.#control?.session.status;
    const redirect = this.#redirect.status;
    return {
      agentVersion: AGENT_VERSION,
      builds: this.#builds.status,
      host: this.#control?.host.host ?? "",
      pid: process.pid,
      uptimeSeconds: Math.round((this.#clock.nowMs() - this.#startedMs) / 1_000),
      epoch: this.#serving?.epoch,
      version: this.#serving?.version,
      snapshotFrom:
        this.#serving === undefined ? undefined : this.#hasServerVersion ? "server" : "disk",
      server: {
        url: session?.server ?? this.#control?.host.servers[0] ?? "",
        isConnected: session?.state === "open",
        lastError: session?.lastError,
      },
      workers: this.#threads.count,
      workersMax: this.#threads.threadsMax,
      threadsReplaced: this.#threads.restarts,
      openConnections: this.#slots.read(0),
      oldProcesses: this.#generations.older.status,
      oldProcessesMax: this.#options.upgradeProcessesMax,
      io: this.#threads.usesUring ? "io_uring" : "epoll",
      redirect: {
        ...redirect,
        missing: [...(redirect.missing ?? []), ...this.#containers.missing],
        conflicts: [...(redirect.conflicts ?? []), ...this.#taskNetworks.conflicts],
        bridged: this.#taskNetworks.bridged,
      },
      problems: session?.lastNack ?? [],
      failClosed: this.#control?.applier.snapshot?.failClosed,
      warnings: [
        this.#pool.warning,
        this.#control?.session.warning,
        this.#containers.warning,
        this.#issuerKeys.warning,
        ...this.#metrics.warnings,
        ...this.#probes.warnings,
        ...this.#logs.warnings,
      ].filter((one) => !!one),
    };
  }

  /**
   * Leaves the redirect in place, because it prevents plaintext traffic while the agent is down.
   */
  async stop(): Promise<void> {
    this.#generations.older.detach("stop");
    const store = await this.#storeForRestart();
    this.#memoryTrimmer.stop();
    this.#portConflicts.stop();
    this.#probes.stop();
    this.#containers.stop();
    this.#taskNetworks.stop();
    this.#issuerKeys.stop();
    this.#metrics.stop();
    const areKept = this.#manager.notifySocket !== undefined;
    const released = this.#upgrade.isDone
      ? this.#redirect.handOver()
      : this.#redirect.stop(areKept);
    this.#pool.leave();
    const drainsMax = this.#options.drainTimeoutMs + (store ? MOVE_LIMIT_MS : 0) + DRAIN_GRACE_MS;
    this.#systemd.stopping(drainsMax + STOP_GRACE_MS);
    const stalled = new Promise<void>((resolve) => this.#timers.after(drainsMax, resolve));
    const drain = () => {
      const drained = this.#threads.drain(store && { sparesMovable: true });
      return Promise.race([Promise.all([drained, released]), stalled]);
    };
    const ended = store === undefined ? drain() : this.#moves.store(drain, store);
    await Promise.all([ended, this.#control?.stop()]);
    this.#systemd.end();
    this.#adminListeners.close();
    await this.#generations.own.close();
    await this.#threads.stop();
    await Promise.all([this.#pool.stop(), this.#logs.flush()]);
  }

  /**
   * Returns the notifier for storing relays, or undefined if no process follows this one. An idle
   * agent skips the query to systemd.
   */
  async #storeForRestart(): Promise<Notifier | undefined> {
    if (this.#notifier === undefined || this.#upgrade.isDone) return undefined;
    const isIdle = this.#slots.read(0) === 0 && this.#moves.isEmpty;
    return isIdle || !(await isUnitStopping()) ? this.#notifier : undefined;
  }
}
