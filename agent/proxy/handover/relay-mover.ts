// A data thread's part in moving relays between processes (docs/design/upgrade.md). Relays leave as records sent to
// the main thread (agent/control/upgrade/parked-relays.ts). The main thread sends them back, either
// on its own or when the peer's agent requests to resume one.
import type { Timer } from "#agent/base/clock.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import type { MeshPeer, Stream } from "#agent/base/net/net.ts";
import type {
  LinkClaim,
  LinkHolder,
  MovedRelay,
  MovedSide,
  MovedSocket,
} from "#agent/contracts/mesh/relay-state.ts";
import { canResume, FRAME, type FrameKind, type Resume } from "#agent/protocol/mesh/mux/frame.ts";
import type { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import type { MuxStream } from "#agent/protocol/mesh/mux/stream.ts";
import type { MovableConnection } from "#agent/proxy/connection/open-connections.ts";
import type { RelayMoves } from "#agent/proxy/connection/thread-context.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { RelayCheckpointer, type StoreRelays } from "./relay-checkpoint.ts";
import { recordLostRelay, restoreRelay } from "./restore-relay.ts";

export interface RelayMoverDeps {
  readonly streams: Pick<MuxPool, "restore" | "abandonUnresponsive">;
  /** Wraps a descriptor that this thread received in a stream. */
  openSocket(socket: MovedSocket): Stream;
  park(relay: MovedRelay): void;
  /**
   * Claims a relay from the other threads. `done` is called within seconds, never synchronously.
   */
  claim(claim: LinkClaim, done: (found: MovedRelay | LinkHolder) => void): void;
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
 * Relays moved per poll during an upgrade. Each is paused until the successor has restored it.
 */
const MOVES_PER_POLL = 32;
/** Below the time for which a restarting agent waits for an old process's relays (relay-moves.ts). */
const LAST_PAUSE_MS = 2_000;
/** Further requests are declined, and their peers retry. */
const REQUESTS_MAX = 4_096;

export class RelayMover implements RelayMoves {
  isStranded = false;
  readonly #proxy: ProxyContext;
  readonly #deps: RelayMoverDeps;
  readonly #checkpointer: RelayCheckpointer | undefined;
  readonly #moveRequested = new WeakSet<MovableConnection>();
  /** Requests to resume that wait for the main thread, by the peer's host. */
  readonly #requests = new FairSet<MuxStream>(REQUESTS_MAX);
  #poll: Timer | undefined;
  #isMovingOut = false;

  constructor(proxy: ProxyContext, deps: RelayMoverDeps) {
    this.#proxy = proxy;
    this.#deps = deps;
    this.#checkpointer = deps.storeRelays && new RelayCheckpointer(proxy.context, deps.storeRelays);
    proxy.context.moves = this;
  }

  /** True if no relay is on its way to this thread. */
  get isDrained(): boolean {
    return this.#requests.size === 0;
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
    this.#isMovingOut = true;
    this.#checkpointer?.stop();
    this.#poll?.cancel();
    this.#moveSome(limitMs === undefined ? MOVES_PER_POLL : Number.POSITIVE_INFINITY);
    if (limitMs === undefined) return;
    const { context, deps } = this.#proxy;
    deps.wheel.after(limitMs - POLL_MS, () => this.#deps.streams.abandonUnresponsive());
    deps.wheel.after(limitMs, () => {
      for (const connection of context.open.all()) connection.cut();
    });
  }

  /** An old process that must stop can no longer wait for its peers to pause. */
  onStop(): void {
    if (!this.#isMovingOut) return;
    this.#proxy.deps.wheel.after(LAST_PAUSE_MS, () => this.#deps.streams.abandonUnresponsive());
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

  /** Serves a peer's request to resume a stream. */
  accept(request: MuxStream, resume: Resume): void {
    const { peerAddress, mesh } = request;
    if (this.#requests.admit(peerAddress, () => false) === "none") {
      request.closeWith(FRAME.decline);
      return;
    }
    this.#requests.add(peerAddress, request);
    const { id, lostSession } = resume;
    this.#deps.claim({ id, lostSession, peer: mesh as MeshPeer }, (found) => {
      this.#requests.delete(peerAddress, request);
      if (typeof found === "string") request.closeWith(replyTo(resume, found));
      else if (request.isAttached) this.#resume(found, request, resume);
      else this.park(found); // the peer may retry
    });
  }

  #resume(relay: MovedRelay, request: MuxStream, resume: Resume): void {
    const { end, unacked } = relay.down;
    if (end.is === "link" && canResume({ ...end, unackedBytes: unacked?.length ?? 0 }, resume)) {
      this.adopt(relay, request);
      return;
    }
    request.reset();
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

  /** Continues a parked relay. `request` comes from a peer whose offsets match. */
  adopt(moved: MovedRelay, request?: MuxStream): void {
    let link: MuxStream | undefined;
    const open = (side: MovedSide): Stream => {
      const { end } = side;
      if (end.is === "socket") return this.#deps.openSocket(end);
      link = this.#deps.streams.restore(end, side, request);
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
      link?.resumption.activate(request?.resumeRequest);
      this.#checkpointer?.opened(true);
      return;
    }
    down.reset();
    up.reset();
    this.#deps.onLost(failure);
    if (failure === "overflow") this.recordLost(moved); // a denial has its own record
  }
}

function replyTo({ id, lostSession }: Resume, holder: LinkHolder): FrameKind {
  if (holder === "other_thread") return FRAME.misdirected;
  if (id === undefined) return FRAME.accept;
  return holder === "unreachable" && lostSession !== undefined ? FRAME.misdirected : FRAME.unknown;
}
