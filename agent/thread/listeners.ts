// Opens a data thread's listeners, and connects them to its data path.
import { MESH_ALPN_DATAGRAMS, MESH_ALPN_HBONE } from "#agent/api/session/mesh-wire.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { FIRST_RULES_SLOT } from "#agent/base/slots.ts";
import { BACKLOG } from "#agent/os/loop/socket.ts";
import {
  CONNECT_QUEUE,
  setsIn,
  storedTcpListeners,
  storedToAdopt,
} from "#agent/os/tcp/listener-names.ts";
import { ListenerRepair } from "#agent/os/tcp/listener-repair.ts";
import { fdStoreQueueOf, ListenerStore } from "#agent/os/tcp/listener-store.ts";
import type { Acceptors } from "#agent/os/thread-listeners.ts";
import { ThreadListeners } from "#agent/os/thread-listeners.ts";
import { findDnsSender } from "#agent/proxy/context/dns-senders.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import type { DataPath } from "./data-path.ts";
import { DemoPorts } from "./demo-ports.ts";
import { startDns } from "./dns.ts";
import { ListenerSets } from "./listener-sets.ts";
import { ThreadUdp } from "./udp.ts";

export type ListeningThread = ReturnType<typeof openListeners>;

/** Throws CannotListen. */
export function openListeners(path: DataPath) {
  const { config, loop, plane, network, meshTls, calls, send } = path;
  const { index, notifySocket } = config;
  const queueFd = config.kept.find(({ name }) => name === CONNECT_QUEUE)?.fd;
  if (queueFd !== undefined) {
    if (config.checksConnects) loop.hold(queueFd);
    else loop.closeLater(queueFd);
  }
  // A further thread would refuse the clients that otherwise wait at the first one's stored sockets.
  const store = new ListenerStore(
    { thread: index, notifySocket, stored: storedToAdopt(index, config.kept), waits: index > 0 },
    loop,
  );
  const datagrams = new ThreadUdp(config, {
    ...path,
    store,
    rekeyElsewhere: (rekey) => send({ type: "udp_rekey", rekey }),
    endElsewhere: (name) => send({ type: "udp_resume", name }),
    announceFlow: (flow) => send({ type: "udp_flow_continued", flow }),
    reportPath: (peer, isBlocked) => send({ type: "udp_path", peer, isBlocked }),
    routeReply: (reply) => send({ type: "udp_reply", reply }),
  });
  const acceptors = makeAcceptors(path, datagrams);
  const sets = new ListenerSets({
    ...config,
    ...path,
    open: (store) => new ThreadListeners(loop, store, meshTls, config, calls, acceptors),
  });
  if (config.opensListeners) sets.begin(index, store);
  for (const set of setsIn(config.kept))
    if (set !== index) sets.take(set, storedTcpListeners(set, config.kept));
  const connectCheck = new Lazy(async () => {
    const { startConnectCheck } = await loop.waitFor(import("./connect-check.ts"));
    return startConnectCheck(
      loop,
      plane,
      { containerPort: config.containerPort, queueFd },
      {
        onSent: (container) => send({ type: "unknown_flow", container }),
        queryThreads: (requestId, call) => send({ type: "classify_call", requestId, call }),
      },
    );
  });
  const { dns } = config;
  const names =
    dns &&
    startDns(
      loop,
      store,
      { network, findSender: (ends, transport) => findDnsSender(plane, ends, transport) },
      Object.assign(config, { dns }),
    );
  const demoPorts = config.demo && new DemoPorts(config.demo, loop, plane);
  const repair = new ListenerRepair(
    { backlog: BACKLOG, scratch: loop.scratch },
    {
      log: path.log,
      timers: loop.wheel,
      onReopened(socket) {
        // systemd has dropped its copy.
        if (config.notifySocket !== undefined)
          fdStoreQueueOf(loop, config.notifySocket).add(socket);
      },
      sockets: () => [...sets.sockets, ...(names?.sockets() ?? [])],
    },
  );
  return { ...path, repair, datagrams, sets, connectCheck, names, demoPorts };
}

function makeAcceptors(path: DataPath, datagrams: ThreadUdp): Acceptors {
  const { loop, plane, streams, metrics, slots, bug } = path;
  return {
    acceptOutbound: (stream, original, workload) =>
      plane.accept.outbound(stream, original, workload),
    acceptOfRemoved: (stream, to, removed) => {
      const from = { address: stream.peerAddress, port: stream.peerPort };
      const workload = to
        ? plane.clientChanges.successorOf(removed, { from, to, is: "tcp" })
        : "unknown";
      if (workload === "unknown") stream.reset();
      else plane.accept.outbound(stream, to, workload);
    },
    isRedirected: (name) => plane.clientChanges.hasRule(name),
    acceptInbound: (stream, original) => plane.accept.inbound(stream, original),
    acceptContainer: (stream, original) => plane.accept.container(stream, original),
    acceptMesh: (stream) => {
      if (streams.accept(stream)) return;
      if (stream.mesh?.alpn === MESH_ALPN_DATAGRAMS) datagrams.acceptMesh(stream);
      else loop.waitFor(acceptHbone(plane, stream)).catch(bug);
    },
    refusedPeer: (...refusal) => plane.accept.handshakeRefused(...refusal),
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
    defaultIdentity: () => plane.view?.defaultIdentity,
  };
}

/**
 * Few hosts have HBONE peers, so the code is loaded at the first connection, which waits for it.
 */
async function acceptHbone(plane: DataPlane, stream: Stream): Promise<void> {
  stream.pause();
  try {
    const { serveHbone } = await import("#agent/proxy/inbound/hbone.ts");
    if (!stream.isOpen) return;
    plane.accept.tunnels(stream, (peer) => serveHbone(plane, stream, peer));
    stream.resume();
  } catch (error) {
    stream.reset();
    throw error;
  }
}
