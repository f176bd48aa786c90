// A data thread: its own loop, arena, listeners and TLS contexts. It wires and decides nothing.

import type { PublicKey } from "../api/security/jwks.ts";
import {
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_HBONE,
  MESH_ALPN_HTTP,
  MESH_ALPN_LINK,
  MESH_ALPN_OPAQUE,
  MESH_ALPN_OPAQUE_FRAMED,
  MESH_ALPN_STREAMS,
  MESH_ALPN_STREAMS_LINKED,
  MESH_ALPNS,
} from "../api/session/mesh-wire.ts";
import { SeededRandom } from "../base/clock.ts";
import type { Stream } from "../base/net/net.ts";
import { FIRST_RULES_SLOT, SharedSlots } from "../base/slots.ts";
import type {
  FromThread,
  ThreadConfig,
  ThreadFault,
  ToThread,
} from "../control/supervisor/thread-messages.ts";
import { DecisionBook, type DecisionBookConfig } from "../observe/logs/denial-log.ts";
import { SERIES_TABLE_DEFAULTS, SeriesTable } from "../observe/metrics/series.ts";
import { HostChanges } from "../os/host/host-changes.ts";
import { CannotListen } from "../os/loop/listen-error.ts";
import { Loop } from "../os/loop/loop.ts";
import { isLocalAddress } from "../os/netlink/route.ts";
import { ownerOf } from "../os/netlink/socket-owner.ts";
import { OsNetwork } from "../os/network.ts";
import { belongings } from "../os/sys/ffi.ts";
import { collectShortLived, collectWhenWorthIt, collectWhileBusy } from "../os/sys/memory.ts";
import { exportsKeys } from "../os/sys/runtime.ts";
import { ownThreadId } from "../os/sys/thread-time.ts";
import { webSocketKeys } from "../os/sys/websocket-keys.ts";
import { keptBy, keptConnections, threadOf } from "../os/tcp/listener-names.ts";
import { ListenerStore } from "../os/tcp/listener-store.ts";
import { AppDials } from "../os/tcp/transparent-dial.ts";
import { type Acceptors, ThreadListeners, threadCalls } from "../os/thread-listeners.ts";
import { readChallenge } from "../os/tls/challenge-files.ts";
import { MeshTls } from "../os/tls/mesh-tls.ts";
import { SnapshotAssembly, type SnapshotPiece } from "../policy/lookup/snapshot-chunks.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import { AppConnections } from "../protocol/http2/pools/app-connections.ts";
import { TunnelDials } from "../protocol/http2/pools/hbone-dialer.ts";
import { sharedByThread } from "../protocol/http2/thread-state.ts";
import { FarDials } from "../protocol/mesh/cross-network-dialer.ts";
import { MeshStreams } from "../protocol/mesh/mux/pool.ts";
import { OpaqueStreams } from "../protocol/mesh/tcp/opaque-streams.ts";
import { DATA_PLANE_DEFAULTS } from "../proxy/connection/config.ts";
import { DataPlane } from "../proxy/data-plane.ts";
import { namesOf } from "../proxy/dns/server.ts";
import type { RelayMover } from "../proxy/handover/relay-mover.ts";
import { KeyedBuckets } from "../resilience/keyed-buckets.ts";
import type { ThreadHeldCalls } from "./connect-check.ts";
import { DatagramsWhenDeclared } from "./datagrams-when-declared.ts";
import { DemoPorts } from "./demo-ports.ts";
import { startNames, type ThreadNames } from "./dns.ts";
import { GatewaysWhenDeclared } from "./gateways-when-declared.ts";
import { ThreadUpkeep } from "./heartbeats.ts";
import { ListenerSets } from "./listener-sets.ts";
import { LookupsWhenUsed } from "./lookups-when-used.ts";
import { Sharing } from "./rebalance.ts";
import { Moving } from "./relay-handover.ts";
import { TelemetryWhenDeclared } from "./telemetry-when-declared.ts";
import { ThreadLogs } from "./thread-logs.ts";

declare const self: {
  onmessage: ((event: { data: ToThread }) => void) | null;
  postMessage(message: FromThread): void;
};

const tell = (message: FromThread): void => self.postMessage(message);

function startThread(config: ThreadConfig): (message: ToThread) => void {
  const loop = new Loop({ usesUring: config.usesUring });
  const alpns = exportsKeys()
    ? MESH_ALPNS
    : MESH_ALPNS.filter((one) => one !== MESH_ALPN_DATAGRAMS);
  const meshTls = new MeshTls(loop, alpns, config.resumesSessions ? undefined : 0);
  const metrics = new SeriesTable(SERIES_TABLE_DEFAULTS, (series) =>
    tell({ type: "series", series }),
  );
  tell({
    type: "started",
    series: metrics.memory,
    descriptors: loop.descriptors,
    belongings: belongings(),
    tid: ownThreadId(),
  });
  const logs = new ThreadLogs(config.accessLog, { loop, tell, fail });
  const { log, access: accessLog } = logs;
  const bugs = metrics.counter("ironmesh_bugs_total");
  const bug = (error: unknown): void => {
    bugs.add();
    tell({
      type: "bug",
      message: error instanceof Error ? (error.stack ?? error.message) : String(error),
    });
  };
  loop.onBug = bug;
  const sockets = new OsNetwork(
    loop,
    meshTls,
    new AppDials(loop, config.isRedirected),
    log,
    config.credentialPlaces,
  );
  const far = new FarDials({
    network: sockets,
    clock: loop,
    timers: loop.wheel,
    onLost: (host) => tell({ type: "host_lost", host }),
  });
  const soon = (task: () => void): void => loop.again({ onReady: task });
  const calls = threadCalls(loop);
  const moving = new Moving(config, { loop, network: far, calls, metrics, log, tell });
  const opaque = new OpaqueStreams(
    { alpn: MESH_ALPN_OPAQUE, framedAlpn: MESH_ALPN_OPAQUE_FRAMED, linkAlpn: MESH_ALPN_LINK },
    {
      network: far,
      links: moving.links,
      timers: loop.wheel,
      soon,
      onCut: () => metrics.counter("ironmesh_mesh_opaque_cut_total").add(),
      onOldPeer: () => metrics.counter("ironmesh_mesh_old_wire_total").add(),
    },
  );
  const streams = new MeshStreams(
    { alpn: MESH_ALPN_HTTP, carrierAlpn: MESH_ALPN_STREAMS, linkedAlpn: MESH_ALPN_STREAMS_LINKED },
    {
      network: opaque,
      timers: loop.wheel,
      soon,
      bug,
      refuse: (stream) => plane.refuse(stream, "too_many", {}),
      onRetiring: () => plane.closeRetiring(),
      stage: sockets.stage,
    },
  );
  loop.onIdle = (): void => {
    streams.releaseMemory();
    collectWhenWorthIt(loop);
  };
  const http2 = sharedByThread(config.http.headersMax, {
    soon,
    now: () => loop.nowMs(),
    arrivals: loop,
    timers: loop.wheel,
    stage: sockets.stage,
    webSocketKeys,
    bug,
    count: (reason) => metrics.counter("ironmesh_http2_refused_total", { reason }).add(),
  });
  const tunnels = new TunnelDials(streams, http2);
  const network = new AppConnections(tunnels, http2);
  const decisions = new DecisionBook(newBook(), { wallMs: () => loop.wallMs(), log });
  const slots = new SharedSlots(config.slots, config.held);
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
      buckets: new KeyedBuckets(
        config.buckets.seed,
        config.buckets.memory,
        config.buckets.reserved,
      ),
      metrics,
      accessLog,
      decisions,
      log,
      tokens: {
        verify: (...asked) => loop.waitFor(verifySignature(...asked)),
        onJudging: () => loop.yieldSoon(),
        askKeys: (url) => tell({ type: "keys_wanted", url }),
      },
      isLocalAddress: (address) => isLocalAddress(loop, address),
      userOf: (from, to) => ownerOf(loop, from, to),
      useName: (name) => tell({ type: "name_used", name }),
      challengeAnswer: (token) => readChallenge(config.challengePlace, token),
      shedElsewhere: () => tell({ type: "shed" }),
      bug,
    },
  );
  const lookups = new LookupsWhenUsed(loop, network, config, {
    metrics,
    bug,
    tell: (news) => tell({ type: "name_news", news }),
  });
  const { index, notifySocket } = config;
  const store = new ListenerStore(
    { thread: index, notifySocket, kept: keptBy(index, config.kept) },
    loop,
  );
  const datagrams = new DatagramsWhenDeclared(loop, store, config, plane, { fail, log });
  const { listensIpv6, credentialPlaces } = config;
  const mover = moving.begin(plane);
  const acceptors: Acceptors = {
    acceptOutbound: (stream, original, workload) =>
      plane.acceptOutbound(stream, original, workload),
    acceptInbound: (stream, original) => plane.acceptInbound(stream, original),
    acceptContainer: (stream, original) => plane.acceptContainer(stream, original),
    acceptMesh: (stream) => {
      const take = (one: Stream): void => plane.acceptMesh(one);
      if (streams.accept(stream, take) || opaque.accept(stream, take) || mover.accept(stream))
        return;
      if (stream.mesh?.alpn === MESH_ALPN_DATAGRAMS) datagrams.acceptMesh(stream);
      else if (stream.mesh?.alpn === MESH_ALPN_HBONE)
        loop.waitFor(acceptHbone(plane, stream)).catch(bug);
      else take(stream);
    },
    refusedPeer: (reason, address, serverName) =>
      plane.handshakeRefused(reason, address, serverName),
    refused: (reason) => metrics.counter("ironmesh_mesh_refused_total", { reason }).add(),
    proven: (isResumed) => {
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
    ...{ loop, notifySocket, log },
    open: (of) => ({
      listeners: new ThreadListeners(loop, of, meshTls, config, calls, acceptors),
      gateways: new GatewaysWhenDeclared({
        ...{ loop, store: of, plane, log, fail, listensIpv6, credentialPlaces },
      }),
    }),
  });
  if (config.opensListeners) sets.begin(index, store);
  for (const set of new Set(config.kept.map(({ name }) => threadOf(name))))
    if (set !== index) sets.take(set, keptConnections(set, config.kept));
  const held = config.holdsCalls ? holdCalls(loop, plane, config.containerPort, bug) : undefined;
  const { dns } = config;
  const names = dns && startNames(loop, store, network, Object.assign(config, { dns }));
  const telemetry = new TelemetryWhenDeclared(loop, plane);
  const demoPorts = config.demo && new DemoPorts(config.demo, loop, plane);
  const drain = drainOf(
    plane,
    { loop, streams, opaque, meshTls, mover },
    { sets, names, datagrams, held, telemetry, demoPorts },
  );
  const sharing = new Sharing({
    ...{ loop, plane, streams, sets, calls, tell },
    end: () => drain.begin(),
    hasOthers: () => datagrams.accepted > 0 || meshTls.handshakes > 0 || !mover.isDrained,
  });
  const pulse = new Int32Array(config.beat);
  const beat = (): void => {
    pulse[0] = (pulse[0] as number) + 1;
  };
  const upkeep = new ThreadUpkeep(
    loop,
    beat,
    (news) => tell({ type: "heartbeat_news", news }),
    config.demo?.address,
  );
  const collectIfDue = collectWhileBusy(loop);
  loop.onTurnEnd = () => {
    beat();
    accessLog.flush();
    sharing.look();
    drain.look();
    collectShortLived(loop);
    collectIfDue();
  };
  if (config.watchesHost) new HostChanges(loop, () => tell({ type: "host_changed" }));
  const assembly = new SnapshotAssembly();
  const serve = (snapshot: Snapshot): void => {
    loop.events = Number.POSITIVE_INFINITY; // what came before it is garbage now
    plane.swap(snapshot);
    telemetry.follow(snapshot);
    if (plane.isReplaced) return; // its listeners are the successor's
    names?.follow(namesOf(snapshot));
    const workloads = snapshot.workloads.map(({ outboundPort: port, namespace, name }) => ({
      port,
      workload: `${namespace}/${name}`,
    }));
    held?.begin();
    demoPorts?.open();
    const { epoch, version } = snapshot;
    sets.follow(snapshot, workloads, () =>
      datagrams.follow(snapshot, workloads, () => tell({ type: "serving", epoch, version })),
    );
  };
  const logExports = () => telemetry.logExports();
  const take = (piece: SnapshotPiece): void => {
    const whole = assembly.add(piece);
    if (whole === undefined) tell({ type: "taken" });
    else
      logs.follow(whole, logExports, () => {
        serve(whole);
        tell({ type: "taken" });
      });
  };
  loop.start().catch(bug);
  return (message) => {
    switch (message.type) {
      case "keys": {
        const renewed = meshTls.setKeys(message.keys);
        streams.renewed(renewed);
        tunnels.renewed(renewed);
        plane.renewed(renewed);
        datagrams.renewed(renewed);
        if (!plane.isReplaced) sets.openMesh(message.keys);
        return;
      }
      case "snapshot":
        take(message.piece);
        return;
      case "hosts":
        plane.hostsChanged();
        datagrams.hostsChanged();
        return;
      case "shed":
        plane.shed();
        return;
      case "free_series":
        metrics.free(message.dropped);
        return;
      case "metric":
        telemetry.exportMetric(message).catch(bug);
        return;
      case "look_up":
        lookups.follow(message.names, message.dropped);
        return;
      case "names":
        plane.hearNames(message.names);
        return;
      case "issuer_keys":
        plane.endUsers.hear(message.keys);
        return;
      case "forgotten":
        calls.container.remind(message.container);
        return;
      case "whose_call": {
        const { turn, call } = message;
        tell({ type: "call_known", turn, known: calls.container.judge(call) });
        return;
      }
      case "call_known":
        held?.heard(message.turn, message.known, message.threads);
        return;
      case "containers":
        plane.containers.hear(message.names);
        return;
      case "host_names":
        Object.assign(config, message.names);
        return;
      case "heartbeats":
        upkeep.sendHeartbeats(message.plan);
        return;
      case "access_log":
        logs.setMode(message.mode);
        return;
      case "debug":
        log.isDebug = message.isOn;
        return;
      case "watch":
        logs.read(message.turn, message.watch);
        return;
      case "recall": {
        const lines = logs.recorder.recall(message.recall, decisions);
        const calls = { earlier: [], lines, skipped: 0, isLogged: false };
        tell({ type: "watch", turn: message.turn, calls });
        return;
      }
      case "name_sockets":
        sharing.pause();
        tell({
          type: "sockets",
          sockets: [...sets.sockets, ...datagrams.sockets(), ...(names?.sockets() ?? [])],
        });
        return;
      case "list_redirected":
        tell({ type: "redirected_calls", calls: calls.redirected.list() });
        return;
      case "hand_over":
        drain.handOver(message.limitMs);
        return;
      case "cut":
        plane.cutAll();
        return;
      case "drain":
        drain.begin(message.sparesMovable);
        return;
      case "move_out":
      case "stop_moving":
      case "adopt":
      case "claimed":
      case "dropped":
      case "lost":
        moving.take(message);
        return;
      case "end":
        names?.giveAway();
        tell({ type: "ended" });
        return;
      case "decision": {
        const { turn, id } = message;
        tell({ type: "decision", turn, found: decisions.find(id) });
        return;
      }
      case "fault":
        if (config.takesFaults) suffer(loop, message.fault);
        return;
      case "start": // told once, before all others
        return;
      default:
        sharing.take(message);
    }
  };
}

/** Few hosts have peers that speak it: its code is loaded when the first comes, and that one waits. */
async function acceptHbone(plane: DataPlane, stream: Stream): Promise<void> {
  stream.pause();
  try {
    const { serveHbone } = await import("../proxy/inbound/hbone.ts");
    if (!stream.isOpen) return;
    plane.acceptTunnels(stream, (peer) => serveHbone(plane, stream, peer));
    stream.resume();
  } catch (error) {
    stream.reset();
    throw error;
  }
}

/** Its package is loaded for the first token. */
async function verifySignature(token: string, algorithm: string, key: PublicKey): Promise<boolean> {
  const { verifyToken } = await import("../pki/token-signature.ts");
  return verifyToken(token, algorithm, key);
}

/** See worker-held-calls.ts. */
function holdCalls(
  loop: Loop,
  plane: DataPlane,
  containerPort: number,
  bug: (error: unknown) => void,
) {
  let begun: Promise<ThreadHeldCalls> | undefined;
  return {
    begin(): void {
      begun ??= loop.waitFor(import("./connect-check.ts")).then(({ startHeldCalls }) =>
        startHeldCalls(loop, plane, containerPort, {
          onSent: (container) => tell({ type: "forgotten", container }),
          ask: (turn, call) => tell({ type: "whose_call", turn, call }),
        }),
      );
      begun.catch(bug);
    },
    heard(...answer: Parameters<ThreadHeldCalls["heard"]>): void {
      begun?.then((calls) => calls.heard(...answer)).catch(bug);
    },
    close(): void {
      begun?.then((calls) => calls.close()).catch(bug);
    },
  };
}

/** A thread that replaces another makes no id a second time. */
function newBook(): DecisionBookConfig {
  const [nonce = 0, hashSeed = 0] = crypto.getRandomValues(new Uint32Array(2));
  return { nonce, hashSeed };
}

/** What a test asked for. */
function suffer(loop: Loop, fault: ThreadFault): void {
  if (fault === "throw") throw new Error("a test made this thread throw");
  if (fault === "toil") {
    toil(loop, loop.nowMs() + TOILS_FOR_MS);
    return;
  }
  for (;;);
}

const TOILS_FOR_MS = 2_000;
const TOIL_MS = 20;
/** Keeps the thread busy, and lets it serve its events in between. A timer would leave it idle for a third of the time. */
function toil(loop: Loop, untilMs: number): void {
  const pauseAt = performance.now() + TOIL_MS;
  while (performance.now() < pauseAt);
  if (loop.nowMs() < untilMs) loop.again({ onReady: () => toil(loop, untilMs) });
}

interface Wire {
  readonly loop: Loop;
  readonly streams: MeshStreams;
  readonly opaque: OpaqueStreams;
  readonly meshTls: MeshTls;
  readonly mover: RelayMover;
}

/** `look` tells, once, that the last connection has ended. Call it after the log lines of a turn are told. */
function drainOf(
  plane: DataPlane,
  { loop, streams, opaque, meshTls, mover }: Wire,
  {
    sets,
    names,
    datagrams,
    held,
    telemetry,
    demoPorts,
  }: {
    readonly sets: ListenerSets;
    readonly names: ThreadNames | undefined;
    readonly datagrams: DatagramsWhenDeclared;
    readonly telemetry: TelemetryWhenDeclared;
    readonly demoPorts: DemoPorts | undefined;
    readonly held: { close(): void } | undefined;
  },
) {
  let state: "serving" | "draining" | "drained" = "serving";
  return {
    begin(sparesMovable = false): void {
      state = "draining";
      held?.close();
      demoPorts?.close();
      streams.drain(); // first: what their peers were asked to end is theirs to end
      plane.drain(sparesMovable);
      sets.close();
      datagrams.close();
      if (sparesMovable) mover.whenOnlyMovable(() => tell({ type: "only_movable" }));
    },
    handOver(limitMs: number): void {
      state = "draining";
      held?.close();
      demoPorts?.close();
      plane.handOver(limitMs);
      streams.drain();
      sets.giveAway();
      datagrams.handOver();
      names?.giveAway();
    },
    look(): void {
      if (state !== "draining" || !telemetry.finish() || plane.openConnections > 0) return;
      if (loop.leftovers > 0 || !streams.isDrained || !opaque.isDrained || !mover.isDrained) return;
      if (meshTls.handshakes > 0 && !streams.hasWaited) return;
      state = "drained";
      tell({ type: "drained", belongings: belongings() });
    },
  };
}

let react: ((message: ToThread) => void) | undefined;
self.onmessage = ({ data }) => {
  try {
    if (data.type === "start") react = startThread(data.config);
    else react?.(data);
  } catch (error) {
    fail(error);
  }
};

/** It cannot go on; another in its place could, unless a port is taken. */
function fail(error: unknown): void {
  if (!(error instanceof CannotListen)) throw error;
  react = undefined;
  tell({ type: "unable", reason: error.message });
}
