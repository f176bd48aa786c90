// Connects a data thread's RelayMover to its sockets, the main thread and systemd, so that TCP
// relays survive upgrades and restarts.
import type { Log } from "#agent/base/log.ts";
import { IGNORE } from "#agent/base/net/net.ts";
import {
  type LinkHolder,
  type MovedRelay,
  type MovedSocket,
  mapSockets,
} from "#agent/contracts/mesh/relay-state.ts";
import type {
  HandoverFromThread,
  HandoverToThread,
} from "#agent/control/supervisor/handover-messages.ts";
import type { SeriesTable } from "#agent/observe/metrics/series.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { localEnd, originalDestination } from "#agent/os/loop/socket.ts";
import { FdPassing } from "#agent/os/tcp/fd-passing.ts";
import { notifierOf } from "#agent/os/tcp/listener-store.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import type { ThreadCalls } from "#agent/os/thread-listeners.ts";
import type { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import type { StoreRelays } from "#agent/proxy/handover/relay-checkpoint.ts";
import { RelayMover } from "#agent/proxy/handover/relay-mover.ts";

export interface RelayHandoverDeps {
  readonly loop: Loop;
  readonly calls: ThreadCalls;
  readonly metrics: SeriesTable;
  readonly log: Log;
  send(message: HandoverFromThread): void;
}

interface RelayHandoverConfig {
  readonly notifySocket: string | undefined;
  readonly inboundPort: number;
  readonly containerPort: number;
}

const WARN_EVERY_MS = 1_000;

export class RelayHandover {
  readonly #config: RelayHandoverConfig;
  readonly #deps: RelayHandoverDeps;
  readonly #claims = new Map<number, (found: MovedRelay | LinkHolder) => void>();
  #mover: RelayMover | undefined;
  #streams: MuxPool | undefined;
  #requestId = 0;
  #warnedMs = Number.NEGATIVE_INFINITY;

  constructor(config: RelayHandoverConfig, deps: RelayHandoverDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** Call once. Separate from the constructor, because the streams depend on countLost(). */
  begin(plane: DataPlane, streams: MuxPool): RelayMover {
    const { notifySocket } = this.#config;
    const { send } = this.#deps;
    this.#streams = streams;
    this.#mover = new RelayMover(plane, {
      streams,
      openSocket: (socket) => this.#open(socket),
      park: (relay) => send({ type: "parked", relay: this.#withOriginalDestination(plane, relay) }),
      claim: (claim, reply) => {
        this.#claims.set(++this.#requestId, reply);
        send({ type: "claim", requestId: this.#requestId, claim });
      },
      storeRelays: notifySocket === undefined ? undefined : this.#storeFor(plane, notifySocket),
      onLost: (reason) => this.countLost(reason, 1),
    });
    return this.#mover;
  }

  handle(message: HandoverToThread): void {
    switch (message.type) {
      case "move_out":
        this.#mover?.moveOut(message.limitMs);
        return;
      case "stop_moving":
        this.#mover?.strand();
        return;
      case "adopt":
        this.#mover?.adopt(message.relay);
        return;
      case "dropped":
        this.#mover?.recordLost(message.relay);
        return;
      case "claimed": {
        const reply = this.#claims.get(message.requestId);
        this.#claims.delete(message.requestId);
        reply?.(message.found);
        return;
      }
      case "release_link": {
        const holder = this.#streams?.release(message.claim) ?? "none";
        this.#deps.send({ type: "link_released", requestId: message.requestId, holder });
        return;
      }
      case "probe_peer":
        this.#streams?.probe(message.address, (result) =>
          this.#deps.send({ type: "peer_probed", address: message.address, result }),
        );
        return;
      case "lost":
        this.countLost(message.reason, message.count);
        return;
    }
  }

  countLost(reason: string, count: number): void {
    const { loop, metrics, log } = this.#deps;
    metrics.counter("ironmesh_connections_lost_total", { reason }).add(count);
    if (loop.nowMs() - this.#warnedMs < WARN_EVERY_MS) return;
    this.#warnedMs = loop.nowMs();
    const hint =
      "see ironmesh_connections_lost_total and /usr/share/doc/ironmesh/docs/operations/upgrading.md";
    log.warn("failed to resume a TCP connection: it was reset", { reason, hint });
  }

  #storeFor(plane: DataPlane, notifySocket: string): StoreRelays {
    const { loop, send } = this.#deps;
    const fdPassing = new FdPassing(loop.scratch);
    return (relays) => {
      const records = relays.map((relay) => this.#withOriginalDestination(plane, relay));
      const fd = fdPassing.store(records, notifierOf(loop, notifySocket));
      if (fd === undefined) return undefined;
      loop.hold(fd); // so that it is discarded if this thread dies
      send({ type: "batch_stored", fd });
      return (hasMoved) => {
        loop.unwatch(fd);
        send({ type: "batch_released", fd, hasMoved });
      };
    };
  }

  /**
   * Attaches the original destination of a redirected connection for the next thread, because
   * conntrack may lose it.
   */
  #withOriginalDestination(plane: DataPlane, relay: MovedRelay): MovedRelay {
    const { loop, calls } = this.#deps;
    return mapSockets(relay, (socket) => {
      if (socket !== relay.down.end) return socket;
      const { fd, peerAddress } = socket;
      const { port } = localEnd(loop, fd);
      if (!plane.isListener(port) || port === this.#config.inboundPort) return socket;
      const to =
        port === this.#config.containerPort
          ? originalDestination(loop, fd, peerAddress.includes(":"))
          : calls.redirected.destinationOf(fd);
      return { ...socket, call: to && { to, workload: calls.redirected.workloadOf(fd) } };
    });
  }

  #open({ fd, peerAddress: address, peerPort: port, call }: MovedSocket): TcpStream {
    const { loop, calls } = this.#deps;
    loop.unwatch(fd); // the main thread registered it for this thread
    const stream = new TcpStream(loop, fd, IGNORE, { address, port }, false);
    stream.markCheckpointed(); // the previous process may still have it open
    stream.liveness?.recover();
    const isOfContainer = call && localEnd(loop, fd).port === this.#config.containerPort;
    if (isOfContainer) calls.container.record(stream, call.to);
    calls.redirected.record(stream, isOfContainer ? undefined : call?.to, call?.workload);
    return stream;
  }
}
