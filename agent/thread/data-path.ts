// Wires a data thread's data path in three layers: logs and shared memory, transports, and the proxy.

import { GOSSIP_PORT } from "#agent/api/schema/constants.ts";
import { MESH_ALPN_STREAMS, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { stackOf } from "#agent/base/errors.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import {
  HTTP2_BUDGET_LIMITS,
  SharedWindowBudget,
  WINDOW_BUDGET_LIMITS,
} from "#agent/base/net/window-budget.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import type { FromThread, ThreadConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { DenialLogConfig } from "#agent/observe/logs/denial-log.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import { THREAD_SECONDS, WORKLOAD_SECONDS } from "#agent/observe/metrics/busy-time.ts";
import { SERIES_TABLE_DEFAULTS, SeriesTable } from "#agent/observe/metrics/series.ts";
import { hostFirewall } from "#agent/os/host/firewall-probe.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { isLocalAddress } from "#agent/os/netlink/route.ts";
import { hasUnaccepted, listenerUidAt, ownerOf } from "#agent/os/netlink/socket-owner.ts";
import { OsNetwork } from "#agent/os/network.ts";
import { threadResources } from "#agent/os/sys/ffi.ts";
import { SIGNATURE_CHECKS } from "#agent/os/sys/runtime.ts";
import { ownThreadId } from "#agent/os/sys/thread-time.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { OwnSources } from "#agent/os/tcp/source-address.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { threadCalls } from "#agent/os/thread-listeners.ts";
import { readChallenge } from "#agent/os/tls/challenge-files.ts";
import { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { signatureVerifier, tokenDigest } from "#agent/pki/token-signature.ts";
import { AppConnections } from "#agent/protocol/http2/pools/app-connections.ts";
import { HboneDialer } from "#agent/protocol/http2/pools/hbone-dialer.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { CrossNetworkDialer } from "#agent/protocol/mesh/cross-network-dialer.ts";
import { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import { DATA_PLANE_DEFAULTS } from "#agent/proxy/connection/config.ts";
import { DataPlane } from "#agent/proxy/data-plane.ts";
import type { RelayMover } from "#agent/proxy/handover/relay-mover.ts";
import { STREAM_ALPNS } from "#agent/proxy/upstream/mesh-alpn.ts";
import { KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { doubtfulClients } from "./doubtful-clients.ts";
import { makeNewTasks } from "./new-tasks.ts";
import { RelayHandover } from "./relay-handover.ts";
import { ThreadTelemetry } from "./telemetry.ts";
import { ThreadLogs } from "./thread-logs.ts";

interface ThreadContext {
  readonly config: ThreadConfig;
  readonly loop: Loop;
  readonly send: (message: FromThread) => void;
  /** Ends the thread. */
  readonly fail: (error: unknown) => void;
}

export type DataPath = ReturnType<typeof makeDataPath>;

/** Opens no listener. */
export function makeDataPath(context: ThreadContext) {
  const core = makeCore(context);
  const { config, loop, send, slots, buckets, metrics, logs, log, bug } = core;
  const transports: ReturnType<typeof makeTransports> = makeTransports(core, () => receivers);
  const { network, http2, handover, streams } = transports;
  const decisions = new DenialLog(newDenialLogConfig(), { wallMs: () => loop.wallMs(), log });
  const sources = new OwnSources(loop);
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
      scheduler: loop.scheduler,
      random: new SeededRandom(config.seed),
      slots,
      buckets,
      metrics,
      accessLog: logs.access,
      decisions,
      log,
      tokens: {
        digest: tokenDigest,
        verify: signatureVerifier(SIGNATURE_CHECKS === "sync", loop),
        onVerifying: () => loop.yieldSoon(),
        requestKeys: (url) => send({ type: "request_keys", url }),
      },
      terminateMeshTls: core.meshTls.terminate,
      isLocalAddress: (address) => isLocalAddress(loop, address),
      firewall: config.isRedirected ? hostFirewall(loop, GOSSIP_PORT) : undefined,
      defaultSourceTo: (address) => sources.effective(undefined, address),
      hasUnaccepted: (listener) => hasUnaccepted(loop, listener),
      listenerUidAt: (listener) => listenerUidAt(loop, listener),
      ownerOf: (from, to, isUdp) => ownerOf(loop, from, to, isUdp),
      useName: (name) => send({ type: "name_used", name }),
      challengeResponse: (token) => readChallenge(config.challengeDir, token),
      shedElsewhere: () => send({ type: "shed" }),
      bug,
    },
  );
  loop.scheduler.counterFor = (namespace, name) => {
    const { labels = {} } =
      plane.view?.snapshot.workloads.find(
        (one) => one.namespace === namespace && one.name === name,
      ) ?? {};
    return metrics.counter(WORKLOAD_SECONDS, {
      namespace,
      workload: taskWorkloadOf(name, labels) ?? name,
    });
  };
  plane.isInDoubt = doubtfulClients(plane, makeNewTasks(loop, plane));
  plane.calls.onNewCall = () => send({ type: "new_call" });
  const receivers = { plane, mover: handover.begin(plane, streams) };
  const telemetry = new ThreadTelemetry(loop, plane);
  return { ...core, ...transports, ...receivers, decisions, telemetry };
}

function makeCore(context: ThreadContext) {
  const { config, loop, send, fail } = context;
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
  const bugs = metrics.counter("ironmesh_internal_errors_total");
  const bug = (error: unknown): void => {
    bugs.add();
    send({
      type: "bug",
      message: stackOf(error),
    });
  };
  loop.onBug = bug;
  loop.scheduler.root.counter = metrics.counter(THREAD_SECONDS);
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
  return { ...context, meshTls, metrics, logs, log: logs.log, bug, slots, buckets, budget };
}

/** Each transport dials through the one before it. `later` returns the receivers of peers' streams. */
function makeTransports(
  core: ReturnType<typeof makeCore>,
  later: () => { readonly plane: DataPlane; readonly mover: RelayMover },
) {
  const { config, loop, send, meshTls, metrics, log, bug, budget } = core;
  const sockets = new OsNetwork(
    loop,
    meshTls,
    new AppDials(loop, config.isRedirected),
    log,
    config.credentialDirs,
  );
  const crossNetwork = new CrossNetworkDialer({
    network: sockets,
    clock: loop,
    timers: loop.wheel,
    onLost: (host) => send({ type: "host_lost", host }),
  });
  const soon = (task: () => void): void => loop.again({ onReady: task });
  const calls = threadCalls(loop);
  const handover = new RelayHandover(config, { loop, calls, metrics, log, send });
  const silentPeers = new KeyedRateLimiter({ burst: 1, refillMs: 2_000 }, loop);
  const streams: MuxPool = new MuxPool(
    { alpns: STREAM_ALPNS, sessionAlpn: MESH_ALPN_STREAMS, meshPort: config.meshPort },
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
      refuse: (stream) => later().plane.refuse(stream, "connection_limit", {}),
      onStream: (stream) => later().plane.accept.mesh(stream),
      onRetiring: () => later().plane.closeRetiring(),
      onUnresponsive: ({ address, crossNetwork }) => {
        if (crossNetwork === undefined && silentPeers.take(address) === 0)
          send({ type: "peer_silent", address });
      },
      onTruncated: () => metrics.counter("ironmesh_mesh_tcp_truncated_total").add(),
      onResumeRequest: (request, resume) => later().mover.accept(request, resume),
      onResumed: () => metrics.counter("ironmesh_connections_resumed_total").add(),
      onNotResumed: (reason) => handover.countLost(reason, 1),
    },
  );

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
  return { calls, handover, streams, http2, tunnels, network };
}

/** Random values, so that a replacement thread does not repeat decision ids. */
function newDenialLogConfig(): DenialLogConfig {
  const [nonce = 0, hashSeed = 0] = crypto.getRandomValues(new Uint32Array(2));
  return { nonce, hashSeed };
}
