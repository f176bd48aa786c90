// Wires a data thread's event loop, arena, listeners and TLS contexts. Contains no
// policy logic. messages.ts dispatches the messages from the main thread.

import type { PublicKey } from "#agent/api/security/jwks.ts";
import {
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_HBONE,
  MESH_ALPN_STREAMS,
  MESH_ALPNS,
} from "#agent/api/session/mesh-wire.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { stackOf } from "#agent/base/errors.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Stream } from "#agent/base/net/net.ts";
import {
  HTTP2_BUDGET_LIMITS,
  SharedWindowBudget,
  WINDOW_BUDGET_LIMITS,
} from "#agent/base/net/window-budget.ts";
import { FIRST_RULES_SLOT, SharedSlots } from "#agent/base/slots.ts";
import type {
  FromThread,
  ThreadConfig,
  ToThread,
} from "#agent/control/supervisor/thread-messages.ts";
import { DenialLog, type DenialLogConfig } from "#agent/observe/logs/denial-log.ts";
import { SERIES_TABLE_DEFAULTS, SeriesTable } from "#agent/observe/metrics/series.ts";
import { HostChanges } from "#agent/os/host/host-changes.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { isLocalAddress } from "#agent/os/netlink/route.ts";
import { hasUnaccepted, ownerOf } from "#agent/os/netlink/socket-owner.ts";
import { OsNetwork } from "#agent/os/network.ts";
import { threadResources } from "#agent/os/sys/ffi.ts";
import { collectShortLived, collectWhenWorthIt, collectWhileBusy } from "#agent/os/sys/memory.ts";
import { ownThreadId } from "#agent/os/sys/thread-time.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { storedTcpListeners, storedToAdopt, threadOf } from "#agent/os/tcp/listener-names.ts";
import { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { type Acceptors, ThreadListeners, threadCalls } from "#agent/os/thread-listeners.ts";
import { readChallenge } from "#agent/os/tls/challenge-files.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { SnapshotAssembly, type SnapshotPiece } from "#agent/policy/lookup/snapshot-chunks.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { AppConnections } from "#agent/protocol/http2/pools/app-connections.ts";
import { HboneDialer } from "#agent/protocol/http2/pools/hbone-dialer.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { CrossNetworkDialer } from "#agent/protocol/mesh/cross-network-dialer.ts";
import { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import { DATA_PLANE_DEFAULTS } from "#agent/proxy/connection/config.ts";
import { DataPlane } from "#agent/proxy/data-plane.ts";
import { namesOf } from "#agent/proxy/dns/server.ts";
import { plugins, quota, rls } from "#agent/proxy/filters/chain.ts";
import { STREAM_ALPNS } from "#agent/proxy/upstream/mesh-alpn.ts";
import { KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { DemoPorts } from "./demo-ports.ts";
import { startDns } from "./dns.ts";
import { Drain } from "./drain.ts";
import { LazyGateways } from "./gateway/lazy-gateways.ts";
import { HeartbeatSender } from "./heartbeats.ts";
import { LazyDatagrams } from "./lazy-datagrams.ts";
import { type FilterLoader, loadFilters } from "./lazy-filters.ts";
import { LazyTelemetry } from "./lazy-telemetry.ts";
import { ListenerSets } from "./listener-sets.ts";
import { messageHandler } from "./messages.ts";
import { ThreadModules } from "./plugins/thread-modules.ts";
import { Rebalancer } from "./rebalance.ts";
import { RelayHandover } from "./relay-handover.ts";
import { ThreadLogs } from "./thread-logs.ts";

declare const self: {
  postMessage(message: FromThread): void;
};

const send = (message: FromThread): void => self.postMessage(message);

function startThread(config: ThreadConfig): (message: ToThread) => void {
  const loop = new Loop({ usesUring: config.usesUring });
  const meshTls = new MeshTls(loop, MESH_ALPNS, config.resumesSessions ? undefined : 0);
  meshTls.blackHoles.onConfirmed = (address) => send({ type: "black_hole", address });
  const metrics = new SeriesTable(SERIES_TABLE_DEFAULTS, (series) =>
    send({ type: "series", series }),
  );
  send({
    type: "started",
    series: metrics.memory,
    descriptors: loop.descriptors,
    resources: threadResources(),
    tid: ownThreadId(),
  });
  const logs = new ThreadLogs(config.accessLog, { loop, metrics, send, fail });
  const { log, access: accessLog } = logs;
  const bugs = metrics.counter("ironmesh_internal_errors_total");
  const bug = (error: unknown): void => {
    bugs.add();
    send({
      type: "bug",
      message: stackOf(error),
    });
  };
  loop.onBug = bug;
  const sockets = new OsNetwork(
    loop,
    meshTls,
    new AppDials(loop, config.isRedirected),
    log,
    config.credentialDirs,
  );
  const slots = new SharedSlots(config.slots, config.slotUsage);
  const buckets = new KeyedBuckets(
    config.buckets.seed,
    config.buckets.memory,
    config.buckets.reserved,
  );
  const budget = new SharedWindowBudget(
    { ...WINDOW_BUDGET_LIMITS, slots: config.windowSlots },
    { slots, hash: (peer) => buckets.hashOf(peer) },
  );
  loop.budget = budget;
  const crossNetwork = new CrossNetworkDialer({
    network: sockets,
    clock: loop,
    timers: loop.wheel,
    onLost: (host) => send({ type: "host_lost", host }),
  });
  const soon = (task: () => void): void => loop.again({ onReady: task });
  const calls = threadCalls(loop);
  const handover = new RelayHandover(config, { loop, calls, metrics, log, send });
  const streams: MuxPool = new MuxPool(
    { alpns: STREAM_ALPNS, sessionAlpn: MESH_ALPN_STREAMS },
    {
      network: crossNetwork,
      clock: loop,
      timers: loop.wheel,
      budget,
      stage: sockets.receiveRegion,
      soon,
      bug,
      randomBytes: (count) => crypto.getRandomValues(new Uint8Array(count)),
      boundSource: (target) => meshTls.boundSource(target),
      refuse: (stream) => plane.refuse(stream, "connection_limit", {}),
      onStream: (stream) => plane.acceptMesh(stream),
      onRetiring: () => plane.closeRetiring(),
      onTruncated: () => metrics.counter("ironmesh_mesh_tcp_truncated_total").add(),
      onResumeRequest: (request, resume) => mover.accept(request, resume),
      onResumed: () => metrics.counter("ironmesh_connections_resumed_total").add(),
      onNotResumed: (reason) => handover.countLost(reason, 1),
    },
  );
  loop.onIdle = (): void => {
    streams.releaseMemory();
    plane.context.buffers.releaseMemory();
    collectWhenWorthIt(loop);
  };
  const http2 = sharedByThread(config.http.headersMax, {
    soon,
    now: () => loop.nowMs(),
    arrivals: loop,
    budget: budget.withLimits(HTTP2_BUDGET_LIMITS),
    timers: loop.wheel,
    stage: sockets.stage,
    webSocketKeys,
    bug,
    count: (reason) => metrics.counter("ironmesh_http2_refused_total", { reason }).add(),
  });
  const tunnels = new HboneDialer(streams, http2);
  const network = new AppConnections(sockets.withTlsInside(tunnels), http2);
  const decisions = new DenialLog(newDenialLogConfig(), { wallMs: () => loop.wallMs(), log });
  const plane = new DataPlane(
    {
      ...DATA_PLANE_DEFAULTS,
      ...config.http,
      connectionsMax: config.connectionsMax,
      callerSlots: config.callerSlots,
      drainTimeoutMs: config.drainTimeoutMs,
      poisonsBuffers: process.env["IRONMESH_POISON"] === "1",
    },
    {
      network,
      http2,
      clock: loop,
      wheel: loop.wheel,
      random: new SeededRandom(config.seed),
      slots,
      buckets,
      metrics,
      accessLog,
      decisions,
      log,
      tokens: {
        verify: (...args) => loop.waitFor(verifySignature(...args)),
        onJudging: () => loop.yieldSoon(),
        requestKeys: (url) => send({ type: "keys_wanted", url }),
      },
      isLocalAddress: (address) => isLocalAddress(loop, address),
      hasUnaccepted: (listener) => hasUnaccepted(loop, listener),
      ownerOf: (from, to, isUdp) => ownerOf(loop, from, to, isUdp),
      useName: (name) => send({ type: "name_used", name }),
      challengeResponse: (token) => readChallenge(config.challengeDir, token),
      shedElsewhere: () => send({ type: "shed" }),
      bug,
    },
  );
  const lookups = new Lazy(async () => {
    const { startLookups } = await loop.waitFor(import("./lookups.ts"));
    return startLookups(loop, network, config, {
      metrics,
      bug,
      report: (event) => send({ type: "name_news", news: event }),
    });
  });
  const { index, notifySocket } = config;
  const store = new ListenerStore(
    { thread: index, notifySocket, stored: storedToAdopt(index, config.kept) },
    loop,
  );
  const datagrams = new LazyDatagrams(loop, store, config, plane, {
    fail,
    log,
    rekeyElsewhere: (rekey) => send({ type: "udp_rekey", rekey }),
  });
  const { listensIpv6, credentialDirs } = config;
  const mover = handover.begin(plane, streams);
  const acceptors: Acceptors = {
    acceptOutbound: (stream, original, workload) =>
      plane.acceptOutbound(stream, original, workload),
    acceptInbound: (stream, original) => plane.acceptInbound(stream, original),
    acceptContainer: (stream, original) => plane.acceptContainer(stream, original),
    acceptMesh: (stream) => {
      if (streams.accept(stream)) return;
      if (stream.mesh?.alpn === MESH_ALPN_DATAGRAMS) datagrams.acceptMesh(stream);
      else loop.waitFor(acceptHbone(plane, stream)).catch(bug);
    },
    refusedPeer: (reason, address, serverName) =>
      plane.handshakeRefused(reason, address, serverName),
    refused: (reason) => metrics.counter("ironmesh_mesh_refused_total", { reason }).add(),
    onHandshake: (isResumed) => {
      metrics.counter("ironmesh_mesh_handshakes_total").add();
      if (isResumed) metrics.counter("ironmesh_mesh_resumed_total").add();
    },
    identityFor: (serverName) => {
      const tables = slots.read(FIRST_RULES_SLOT) === 0 ? plane.view?.tables : undefined;
      const target =
        tables?.inboundByServerName(serverName) ?? tables?.udpInboundByServerName(serverName);
      return target && plane.view?.snapshot.workloads[target.workload]?.identity;
    },
    namelessAlpn: MESH_ALPN_HBONE,
    soleIdentity: () => plane.view?.soleIdentity,
  };
  const sets = new ListenerSets({
    loop,
    notifySocket,
    log,
    open: (of) => ({
      listeners: new ThreadListeners(loop, of, meshTls, config, calls, acceptors),
      gateways: new LazyGateways({
        loop,
        store: of,
        plane,
        log,
        fail,
        listensIpv6,
        credentialDirs,
      }),
    }),
  });
  if (config.opensListeners) sets.begin(index, store);
  for (const set of new Set(config.kept.map(({ name }) => threadOf(name))))
    if (set !== index) sets.take(set, storedTcpListeners(set, config.kept));
  const connectCheck = new Lazy(async () => {
    const { startConnectCheck } = await loop.waitFor(import("./connect-check.ts"));
    return startConnectCheck(loop, plane, config.containerPort, {
      onSent: (container) => send({ type: "unknown_flow", container }),
      queryThreads: (requestId, call) => send({ type: "whose_call", requestId, call }),
    });
  });
  const { dns } = config;
  const names = dns && startDns(loop, store, network, Object.assign(config, { dns }));
  const telemetry = new LazyTelemetry(loop, plane);
  const demoPorts = config.demo && new DemoPorts(config.demo, loop, plane);
  const drainDeps = {
    loop,
    plane,
    streams,
    meshTls,
    mover,
    sets,
    names,
    datagrams,
    telemetry,
    demoPorts,
    connectCheck,
    send,
    bug,
  };
  const drain = new Drain(drainDeps);
  const rebalancer = new Rebalancer({
    loop,
    plane,
    streams,
    sets,
    calls,
    send,
    end: () => drain.begin(),
    hasOthers: () => datagrams.accepted > 0 || meshTls.handshakes > 0 || !mover.isDrained,
  });
  const pulse = new Int32Array(config.beat);
  const beat = (): void => {
    pulse[0] = (pulse[0] as number) + 1;
  };
  const heartbeatSender = new HeartbeatSender(
    loop,
    beat,
    (event) => send({ type: "heartbeat_news", news: event }),
    config.demo?.address,
  );
  const collectIfDue = collectWhileBusy(loop);
  loop.onProgress = beat;
  loop.onIterationEnd = () => {
    beat();
    accessLog.flush();
    rebalancer.poll();
    drain.poll();
    collectShortLived(loop);
    collectIfDue();
  };
  if (config.watchesHost) new HostChanges(loop, () => send({ type: "host_changed" }));
  const assembly = new SnapshotAssembly();
  const serve = (snapshot: Snapshot): void => {
    loop.events = Number.POSITIVE_INFINITY; // triggers a collection: the previous snapshot is garbage now
    loop.keepalive = snapshot.keepalive;
    modules.update(snapshot);
    plane.swap(snapshot);
    telemetry.update(snapshot);
    if (plane.isReplaced) return; // its listeners belong to the successor
    names?.update(namesOf(snapshot));
    const workloads = snapshot.workloads.map(({ outboundPort: port, namespace, name }) => ({
      port,
      workload: `${namespace}/${name}`,
    }));
    if (config.checksConnects) connectCheck.load().catch(bug);
    demoPorts?.open();
    const { epoch, version } = snapshot;
    sets.update(snapshot, workloads, () =>
      datagrams.update(snapshot, workloads, () => send({ type: "serving", epoch, version })),
    );
  };
  const logExports = () => telemetry.logExports();
  const modules = new ThreadModules();
  const quotaTokens = new Lazy(async () => {
    const { installQuota } = await import("#agent/proxy/filters/quota/filter.ts");
    return installQuota(plane, (message) => send({ type: "quota", quota: message }));
  });
  const filterLoaders: readonly FilterLoader[] = [
    [
      plugins,
      async () => (await import("./plugins/start-plugins.ts")).startPlugins(plane, modules, send),
    ],
    [
      rls,
      async () =>
        rls.install(plane, (await import("#agent/proxy/filters/rls/filter.ts")).rlsFilter),
    ],
    [quota, async () => void (await quotaTokens.load())],
  ];
  const loadAndServe = (snapshot: Snapshot): void => {
    const next = (): void =>
      logs.update(snapshot, logExports, () => {
        serve(snapshot);
        send({ type: "chunk_ack" });
      });
    const loading = loadFilters(filterLoaders, snapshot, plane);
    if (loading === undefined) next();
    else loop.waitFor(loading).then(next).catch(fail);
  };
  const onSnapshotPiece = (piece: SnapshotPiece): void => {
    const whole = assembly.add(piece);
    if (whole === undefined) send({ type: "chunk_ack" });
    else loadAndServe(whole);
  };
  loop.start().catch(bug);
  return messageHandler({
    ...drainDeps,
    config,
    tunnels,
    metrics,
    logs,
    decisions,
    calls,
    lookups,
    quotaTokens,
    heartbeatSender,
    handover,
    rebalancer,
    drain,
    onSnapshotPiece,
  });
}

/**
 * Few hosts have HBONE peers, so the code is loaded at the first connection, which waits for it.
 */
async function acceptHbone(plane: DataPlane, stream: Stream): Promise<void> {
  stream.pause();
  try {
    const { serveHbone } = await import("#agent/proxy/inbound/hbone.ts");
    if (!stream.isOpen) return;
    plane.acceptTunnels(stream, (peer) => serveHbone(plane, stream, peer));
    stream.resume();
  } catch (error) {
    stream.reset();
    throw error;
  }
}

/** Loads the JWT package at the first token. */
async function verifySignature(token: string, algorithm: string, key: PublicKey): Promise<boolean> {
  const { verifyToken } = await import("#agent/pki/token-signature.ts");
  return verifyToken(token, algorithm, key);
}

/** Random values, so that a replacement thread does not repeat decision ids. */
function newDenialLogConfig(): DenialLogConfig {
  const [nonce = 0, hashSeed = 0] = crypto.getRandomValues(new Uint32Array(2));
  return { nonce, hashSeed };
}

let handleMessage: ((message: ToThread) => void) | undefined;
/** Receives the messages of the main thread. The first one is `start`. */
export function onMessage(data: ToThread): void {
  try {
    if (data.type === "start") handleMessage = startThread(data.config);
    else handleMessage?.(data);
  } catch (error) {
    fail(error);
  }
}

/**
 * Rethrows, so that the thread is replaced. A port in use would fail a replacement too, so it is
 * reported as fatal.
 */
function fail(error: unknown): void {
  if (!(error instanceof CannotListen)) throw error;
  handleMessage = undefined;
  send({ type: "unable", reason: error.message });
}
