// A data thread's part in moving relays between processes (ADR 73). Relays leave as records sent to
// the main thread (agent/control/upgrade/parked-relays.ts). The main thread sends them back, either
// on its own or when the peer's agent requests to resume one.
import type { Timer } from "../../base/clock.ts";
import type { Stream } from "../../base/net/net.ts";
import type { MovedRelay, MovedSide, MovedSocket } from "../../base/net/relay-state.ts";
import type { ResumableStream } from "../../protocol/mesh/tcp/resumable-stream.ts";
import type { ResumableStreams, ResumeRequest } from "../../protocol/mesh/tcp/resumable-streams.ts";
import type { Transport } from "../../protocol/mesh/tcp/transport.ts";
import type { MovableConnection } from "../connection/open-connections.ts";
import type { RelayMoves } from "../connection/thread-context.ts";
import type { ProxyContext } from "../context/proxy-context.ts";
import { RelayCheckpointer, type StoreRelays } from "./relay-checkpoint.ts";
import { recordLostRelay, restoreRelay } from "./restore-relay.ts";

export interface RelayMoverDeps {
  readonly links: ResumableStreams;
  /** Wraps a descriptor that this thread received in a stream. */
  openSocket(socket: MovedSocket): Stream;
  park(relay: MovedRelay): void;
  /**
   * Claims the parked relay with this key. `done` is called within seconds, never synchronously.
   */
  claim(key: string, done: (relay: MovedRelay | undefined) => void): void;
  /** Absent if no service manager stores sockets. */
  readonly storeRelays?: StoreRelays | undefined;
  /** `reason` is a label of ironmesh_connections_lost_total. */
  onLost(reason: string): void;
}

const POLL_MS = 50;
/**
 * Poll interval once the movable relays have left. The remaining ones were too young, or their
 * peers declined.
 */
const SLOW_POLL_MS = 250;
/**
 * Relays moved per poll during an upgrade. Each resumable stream costs the successor a handshake,
 * and its relay is paused meanwhile.
 */
const MOVES_PER_POLL = 32;

export class RelayMover implements RelayMoves {
  readonly links: ResumableStreams;
  isStranded = false;
  readonly #proxy: ProxyContext;
  readonly #deps: RelayMoverDeps;
  readonly #checkpointer: RelayCheckpointer | undefined;
  readonly #moveRequested = new WeakSet<MovableConnection>();
  #poll: Timer | undefined;
  #claims = 0;

  constructor(proxy: ProxyContext, deps: RelayMoverDeps) {
    this.#proxy = proxy;
    this.#deps = deps;
    this.links = deps.links;
    this.#checkpointer = deps.storeRelays && new RelayCheckpointer(proxy.context, deps.storeRelays);
    proxy.context.moves = this;
  }

  /** True if no relay is on its way to this thread and peers have read everything it sent. */
  get isDrained(): boolean {
    return this.#claims === 0 && this.links.isDrained;
  }

  opened(): void {
    this.#checkpointer?.opened(false);
  }
  ended(relay: MovableConnection): void {
    this.#checkpointer?.ended(relay);
  }
  park(relay: MovedRelay): void {
    this.#deps.park(relay);
  }

  // ---- moving out

  /** Calls `run` once all open connections are movable relays. */
  whenOnlyMovable(run: () => void): void {
    const { context, deps } = this.#proxy;
    if (context.open.all().every(({ movable }) => movable?.canMove === true)) run();
    else this.#poll = deps.wheel.after(POLL_MS, () => this.whenOnlyMovable(run));
  }

  /**
   * Parks every relay that can move, now and later. With `limitMs`, all move at once, and
   * connections that remain after that time are reset.
   */
  moveOut(limitMs?: number): void {
    this.#checkpointer?.stop();
    this.#poll?.cancel();
    this.#moveSome(limitMs === undefined ? MOVES_PER_POLL : Number.POSITIVE_INFINITY);
    if (limitMs === undefined) return;
    const { context, deps } = this.#proxy;
    deps.wheel.after(limitMs, () => {
      for (const connection of context.open.all()) connection.cut();
    });
  }

  /** Keeps relays here until they close. Peers' requests to pause one are declined. */
  strand(): void {
    this.isStranded = true;
    this.#checkpointer?.stop();
    this.#poll?.cancel();
  }

  #moveSome(most: number): void {
    const { context, deps } = this.#proxy;
    let left = most;
    const isPaced = most < Number.POSITIVE_INFINITY;
    const next = (): void => this.#moveSome(most);
    for (const { movable: relay } of context.open.all()) {
      if (relay?.canMove !== true) continue;
      if (!this.#moveRequested.has(relay) && left-- <= 0) break;
      this.#moveRequested.add(relay);
      relay.move();
    }
    this.#poll = deps.wheel.after(isPaced && left === most ? SLOW_POLL_MS : POLL_MS, next);
  }

  // ---- moving in

  /** Returns false if the connection is not a request to resume a stream. */
  accept(stream: Stream): boolean {
    return this.links.accept(stream, (request) => {
      this.#claims++;
      this.#deps.claim(request.key, (relay) => {
        this.#claims--;
        if (relay === undefined) request.settle("unknown");
        else this.#resume(relay, request);
      });
    });
  }

  #resume(relay: MovedRelay, { transport: wire, offsets, settle }: ResumeRequest): void {
    const { end } = relay.down;
    if (!wire.isOpen) {
      this.park(relay); // the peer may retry
      return;
    }
    if (end.is === "link" && end.received === offsets.sent && end.sent === offsets.received) {
      settle("restored");
      this.adopt(relay, wire);
      return;
    }
    settle("refused");
    if (relay.up.end.is === "socket") this.#deps.openSocket(relay.up.end).reset();
    this.#deps.onLost("bytes_lost");
    this.recordLost(relay);
  }

  /** Writes the access record of a parked relay that was reset, and counts it as closed. */
  recordLost(moved: MovedRelay): void {
    try {
      recordLostRelay(this.#proxy, moved);
    } catch (error) {
      this.#proxy.deps.bug(error);
    }
  }

  /** Continues a parked relay. `wire` is the new connection from a peer whose offsets match. */
  adopt(moved: MovedRelay, wire?: Transport): void {
    let link: ResumableStream | undefined;
    const open = ({ end, unread }: MovedSide): Stream => {
      if (end.is === "socket") return this.#deps.openSocket(end);
      link = this.links.restore(end, unread, wire);
      return link;
    };
    const [down, up] = [open(moved.down), open(moved.up)];
    let failure: string | undefined = "bug";
    try {
      failure = restoreRelay(this.#proxy, { moved, down, up });
    } catch (error) {
      this.#proxy.deps.bug(error);
    }
    if (failure === undefined) {
      link?.activate();
      this.#checkpointer?.opened(true);
      return;
    }
    down.reset();
    up.reset();
    this.#deps.onLost(failure);
    if (failure === "overflow") this.recordLost(moved); // a denial has its own record
  }
}
