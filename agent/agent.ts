// Wires an agent: data threads carry the traffic, and the main thread runs control, redirect and
// admin. Contains no policy logic. control/subsystems.ts lists each component's lifecycle.
//
// Startup order: load keys and the last good snapshot from disk, start serving, apply the redirect,
// and only then connect to the config server. The first three steps work without any server.

import { availableParallelism } from "node:os";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { SeededRandom } from "./base/clock.ts";
import { Lazy } from "./base/lazy.ts";
import { err } from "./base/result.ts";
import { SnapshotActivator } from "./control/activate.ts";
import { AgentAudit } from "./control/admin/agent-audit.ts";
import { AgentLogs } from "./control/admin/agent-logs.ts";
import { ExplainHandler } from "./control/admin/explain.ts";
import { AdminListeners, isAdminListener } from "./control/admin/listeners.ts";
import { MetricsExport } from "./control/admin/metrics-export.ts";
import type { AdminSource } from "./control/admin/routes.ts";
import { adminSource, unpackedSnapshot } from "./control/admin/status.ts";
import { SystemdStatus } from "./control/admin/systemd-status.ts";
import type { TapHandler } from "./control/admin/tap.ts";
import { type Control, startControl } from "./control/control.ts";
import { GossipPool } from "./control/gossip/gossip-pool.ts";
import { DnsCache } from "./control/host/dns-cache.ts";
import { type HostComponents, makeHostComponents } from "./control/host/host-components.ts";
import { watchUnstoredSecrets } from "./control/identity/gateway-secrets.ts";
import { JwksRefresher } from "./control/identity/jwks-refresher.ts";
import { issuerKeyStore } from "./control/identity/jwks-store.ts";
import { LazyPlugins } from "./control/plugins/lazy-plugins.ts";
import { LazyQuotas } from "./control/session/lazy-quotas.ts";
import { shutDown } from "./control/shutdown.ts";
import { HostRevocations } from "./control/state/host-revocations.ts";
import { AGENT_VERSION } from "./control/state/options.ts";
import { Subsystems } from "./control/state/subsystem.ts";
import { subsystemsOf } from "./control/subsystems.ts";
import { DataThreads } from "./control/supervisor/data-threads.ts";
import { ThreadCount } from "./control/supervisor/thread-count.ts";
import type { FromThread, ToThread } from "./control/supervisor/thread-messages.ts";
import { UpgradeCoordinator } from "./control/upgrade/coordinator.ts";
import { holdsRelays } from "./control/upgrade/relay-moves.ts";
import { StateFiles } from "./io/state-files.ts";
import { hostAddresses, listensIpv6 } from "./os/host/host-facts.ts";
import { closeLeftBehind } from "./os/loop/leaked-fds.ts";
import { Notifier, type ServiceManager } from "./os/process/sd-notify.ts";
import { findPredecessor } from "./os/process/successor.ts";
import { systemClock, systemTimers } from "./os/sys/clock.ts";
import { FilePages, filePagesKib } from "./os/sys/file-pages.ts";
import { collectGarbage, MemoryTrimmer, shrinkHeap } from "./os/sys/memory.ts";
import { startThread } from "./os/sys/thread.ts";
import { storedName } from "./os/tcp/listener-names.ts";
import {
  CALLER_SLOTS,
  namesConfig,
  SLOT_FIRST,
  SLOTS,
  ThreadSetup,
} from "./thread/thread-setup.ts";
import { LazyWorkloadApi } from "./workload-api/lazy-server.ts";

export interface Agent {
  /** Resolves when a successor has taken over and this process's last connection has ended. */
  readonly replaced: Promise<void>;
  /** Resolves in an old process when the serving agent stops. */
  readonly stopRequested: Promise<void>;
  /**
   * Rejects with an error for the operator when the agent cannot continue, for example on a port in
   * use or a thread crash loop.
   */
  readonly fatalError: Promise<never>;
  /** Drains the connections. The redirect stays in place. */
  stop(): Promise<void>;
}

/** Throws an error for the operator if the agent cannot start. */
export async function startAgent(options: AgentOptions, manager: ServiceManager): Promise<Agent> {
  const { stateDir, workers, demo } = options;
  const { notifySocket } = manager;
  const clock = systemClock();
  const timers = systemTimers();
  const random = new SeededRandom(crypto.getRandomValues(new Int32Array(1))[0] as number);
  const startedMs = clock.nowMs();
  const predecessor = findPredecessor();
  // Descriptors that systemd stored, or that a predecessor passed and still accepts on.
  const inherited = [
    ...manager.stored,
    ...(predecessor?.sockets ?? []).filter((one) => !isAdminListener(one)),
  ];
  const hasIpv6 = demo === undefined && listensIpv6();
  const setup = new ThreadSetup(options, random, predecessor?.seed);
  const { slots } = setup;
  const notifier = notifySocket === undefined ? undefined : new Notifier(notifySocket);
  const subsystems = new Subsystems();
  const fatalError = Promise.withResolvers<never>();
  let startedControl: Control | undefined;
  const control = (): Control | undefined => startedControl;

  const logs = new AgentLogs(options, { clock, timers, onLevel: () => threads.syncLogLevel() });
  const { log } = logs;
  const files = new StateFiles(stateDir, { timers, log }, predecessor?.unstored);
  const common = { clock, timers, random, log, files };
  const audit = new AgentAudit(options, {
    ...common,
    writeStdout: (lines) => logs.writeAccess(lines, 0),
    onLost: (sink, count) => logs.countDropped(`audit/${sink}`, count),
  });
  const threadCount = new ThreadCount(files);
  let filePages: FilePages | undefined;
  const memoryTrimmer = new MemoryTrimmer({
    timers,
    shrinkHeap,
    collectGarbage,
    filePagesKib,
    dropCleanPages: () => {
      filePages ??= new FilePages();
      filePages.drop();
    },
  });
  const names = new DnsCache({
    slots,
    log,
    nowMs: () => clock.nowMs(),
    want: (name) => threads.lookUp([name], []),
    drop: (name) => threads.lookUp([], [name]),
    publish: (resolved) => threads.publishNames(resolved),
  });
  const plugins = new LazyPlugins({
    ...common,
    client: () => control()?.client,
    isSnapshotStored: () => control()?.applier.unstoredFrom === undefined,
    republish: (snapshot) => threads.setSnapshot(snapshot),
  });
  const issuerKeys = new JwksRefresher({
    ...common,
    store: issuerKeyStore(files),
    fetch: async (url, timeoutMs) => {
      const { fetchIssuerKeys } = await import("./control/identity/jwks-fetch.ts"); // few hosts need it
      const { applier, client } = control() ?? {};
      return fetchIssuerKeys(url, timeoutMs, { snapshot: applier?.snapshot, client });
    },
    publish: (keys) => threads.publishIssuerKeys(keys),
  });
  const quotas = new LazyQuotas(common);
  const threads: DataThreads = new DataThreads({
    ...common,
    plugins,
    names,
    issuerKeys,
    spawn: (events) => startThread<FromThread, ToThread>(events),
    closeLeftBehind: (left, sets) => {
      // systemd's copies of a dead thread's listeners must close too, or connections would hang.
      // After an upgrade, these listeners belong to the successor.
      for (const set of upgrade.isReplaced ? [] : sets)
        notifier?.notify(["FDSTOREREMOVE=1", `FDNAME=${storedName(set)}`]);
      closeLeftBehind(left);
    },
    writeAccess: (...batch) => logs.writeAccess(...batch),
    writeAudit: (owner, lines) => audit.write(owner, lines),
    onTapReply: (requestId, calls) => taps.value?.onReply(requestId, calls),
    onScaledDown: () => memoryTrimmer.soon(), // frees the thread's leftovers on this heap
    onHostLost: (lost) => pool.markUnreachable(lost),
    onHeartbeatEvent: (event) => pool.onHeartbeatEvent(event),
    onHostChanged: () => {
      host.onChanged();
      control()?.addresses.check();
    },
    onServing: (epoch, version) => activator.onServing(epoch, version),
    onMoving: (thread, message) => upgrade.moves.onMessage(thread, message),
    onQuota: ({ handle }, message) => quotas.onMessage(handle, message),
    onSeries: (series) => metrics.onSeries(series),
    onFatal: fatalError.reject,
  });
  watchUnstoredSecrets(files, (unstored) => threads.publishUnstoredFiles(unstored));
  const revocations = new HostRevocations({
    ...common,
    enforce: (ids) => {
      control()?.identities.renewRevoked(); // first, so that the confirmation covers local clients
      const enforced = threads.setRevoked(ids);
      older.publish();
      workloadApi.update();
      return enforced;
    },
  });
  const pool: GossipPool = new GossipPool(
    { hasIpv6, address: demo?.address },
    {
      ...common,
      slots,
      revocations,
      control,
      sendHeartbeats: (plan) => threads.sendHeartbeats(plan),
      onChange: () => threads.hostsChanged(),
      onAnnouncement: (...args) => control()?.announcements.receive(...args),
    },
  );
  const host: HostComponents = makeHostComponents(options, {
    ...common,
    hasIpv6,
    isSupervised: notifier !== undefined,
    threads,
    redirectedCalls: () => upgrade.generations.older.withRedirectedCalls(threads.redirectedCalls()),
    onResolvers: (resolvers) => threads.useHostNames(namesConfig(resolvers)),
    reportReadiness: async (request) =>
      (await control()?.client.post("/v1/readiness", request)) ??
      err({ is: "unreachable", reason: "this agent has just started" }),
    reportTasks: (report) => control()?.session.report(report),
    isReplaced: () => upgrade.isReplaced,
  });
  const workloadApi: LazyWorkloadApi = new LazyWorkloadApi(options, {
    ...common,
    revocations,
    owners: host.owners,
    containers: () => host.taskNetworks.names,
    client: () => control()?.client,
  });
  const upgrade: UpgradeCoordinator = new UpgradeCoordinator(options, {
    ...common,
    manager,
    predecessor,
    inherited,
    seed: setup.seed,
    slots,
    callerSlots: CALLER_SLOTS,
    subsystems,
    threads,
    pool,
    control,
    adminListeners: () => adminListeners,
    status: () => source.status(),
  });
  const { older, own } = upgrade.generations;
  const systemd = new SystemdStatus(
    { watchdogMs: notifier && manager.watchdogMs },
    { notify: (assignments) => void notifier?.notify(assignments), timers, threads },
  );
  const metrics: MetricsExport = new MetricsExport(options, {
    ...common,
    control,
    revocations,
    series: () => [...threads.series, ...older.series, ...logs.series],
    status: () => source.status(),
    isReady: () => source.notReadyReason() === undefined,
    encode: async (...all) => (await import("./protocol/otlp/metric-items.ts")).metricItems(...all),
    send: (collector, [item, points]) =>
      threads.exportMetric({ type: "metric", collector, item, points }),
  });
  const core = {
    ...common,
    slots,
    subsystems,
    control,
    threads,
    plugins,
    host,
    upgrade,
    metrics,
    systemd,
    quotas,
    workloadApi,
    memoryTrimmer,
  };
  const activator: SnapshotActivator = new SnapshotActivator({ ...core, threadCount });
  const source: AdminSource = adminSource(options, {
    ...core,
    startedMs,
    activator,
    pool,
    names,
    logs,
  });
  const explainHandler = new ExplainHandler({
    find: (id) => threads.decision(id),
    snapshot: () => unpackedSnapshot(core),
  });
  const taps = new Lazy<TapHandler>(async () => {
    const { TapHandler } = await import("./control/admin/tap.ts");
    return new TapHandler({
      ...common,
      threads: () => threads.all.filter((one) => !one.isDrained).map(({ handle }) => handle),
      unseenConnections: () => older.status.reduce((sum, one) => sum + one.connections, 0),
    });
  });
  const adminListeners: AdminListeners = new AdminListeners(options, {
    ...common,
    metrics,
    source,
    builds: upgrade.builds,
    explainHandler,
  });
  const components = { ...core, pool, notifier, names, issuerKeys, logs, audit, adminListeners };
  subsystems.add(...subsystemsOf(components));

  async function start(): Promise<void> {
    // A predecessor serves the admin listeners until this process is ready.
    if (predecessor === undefined) {
      adminListeners.open();
      upgrade.becomeServingAgent();
    }
    const threadsMax = workers > 0 ? workers : await threadCount.read(availableParallelism());
    setup.startThreads(
      threads,
      threadsMax,
      inherited.filter((one) => !holdsRelays(one)),
      () => ({
        listensIpv6: hasIpv6,
        names: host.resolvers.names,
        notifySocket,
      }),
    );
    void pool.list.load(); // so that the hello can include its tags
    await revocations.load();
    startedControl = await startControl(
      { agentVersion: AGENT_VERSION, slotFirst: SLOT_FIRST, slotCapacity: SLOTS },
      {
        ...common,
        hostAddresses: demo === undefined ? hostAddresses : () => [demo.address],
        portConflicts: () => host.portConflicts.portConflicts,
        redirect: host.redirect,
        clearSlots: (reassigned) => {
          for (const slot of reassigned) slots.write(slot, 0);
        },
        series: () => [...threads.growingSeries, ...older.series],
        slots,
        pool: pool.list,
        revocations,
        explain: (id) => explainHandler.explain(id),
        callRecord: () => threads.callRecord(),
        tap: async (tap) => (await taps.load()).read(tap),
        upgrade: (order) => upgrade.builds.order(order),
        ownReport: async () => {
          const { ownReport } = await import("./control/admin/own-report.ts");
          return ownReport(source.status(), source.certificates());
        },
        onKeys: (keys) => {
          audit.credentials = keys.identities[0];
          workloadApi.useKeys(keys);
          return activator.useKeys(keys);
        },
        onRemoved: () => workloadApi.onRemoved(),
        onQuotaAccess: (access) => quotas.useAccess(access),
        onSnapshot: (snapshot) => activator.activate(snapshot),
        onSnapshotLost: (closed) => host.redirect.closePorts(closed),
      },
    );
    const hostName = startedControl.host.host;
    if (!upgrade.isSuccessor) await adminListeners.serve();
    void pool.join(hostName, predecessor !== undefined);
    memoryTrimmer.soon();
    log.info("agent started", { host: hostName, version: AGENT_VERSION, workers: threadsMax });
  }

  await Promise.race([start(), fatalError.promise]);
  systemd.ready();
  return {
    replaced: upgrade
      .untilReplaced()
      .then(() => audit.close())
      .then(() => logs.flush()),
    stopRequested: own.stopped,
    fatalError: fatalError.promise,
    stop: () => shutDown(options, components),
  };
}
