// The mux sessions of one thread: a Network whose mesh dials are streams multiplexed over a few TLS
// connections between agents, and the accepting side of those.
import type { Timer } from "#agent/base/clock.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import {
  type DialTarget,
  IGNORE,
  type MeshTarget,
  type Network,
  type Scratch,
  type Stream,
  type StreamHandler,
} from "#agent/base/net/net.ts";
import { isRevoked } from "#agent/contracts/certificates/revoked-serials.ts";
import { PeerWaits, type ProbeResult, probePeer } from "#agent/contracts/mesh/peer-waits.ts";
import type {
  LinkClaim,
  LinkHolder,
  MovedEnd,
  MovedLink,
} from "#agent/contracts/mesh/relay-state.ts";
import { MuxDialler, type MuxDiallerDeps } from "./dialler.ts";
import { FRAME, type Resume, STREAM_TYPES, type StreamType } from "./frame.ts";
import { LostSessions } from "./lost-sessions.ts";
import { MuxSession, type MuxSessionDeps } from "./session.ts";
import { MuxStream } from "./stream.ts";

/** Maximum accepted sessions. One more closes an unused session of the host that has the most. */
const ACCEPTED_MAX = 8_192;
/** Time for a peer to close the sessions that it dialled, when this agent stops. */
const STOP_WAIT_MS = 1_000;
/**
 * The same while the host keeps serving. It equals the default user timeout, because a peer in an
 * outage has not seen `retire`, and still sends requests here.
 */
export const OUTAGE_WAIT_MS = 900_000;
/** Time for a peer to confirm that it has read the last frames. A restart waits for it. */
const CONFIRM_WAIT_MS = 3_000;
/** Bounds the cost of a backlog that stays near a threshold. */
const WINDOW_UPDATE_MS = 10;

export interface MuxPoolConfig extends Pick<MuxSessionDeps, "alpns"> {
  /** The ALPN of a session's connection. Only dials with one of `alpns` are multiplexed. */
  readonly sessionAlpn: string;
  /** The port on which all agents accept sessions. */
  readonly meshPort: number;
  /** Default ACCEPTED_MAX. */
  readonly acceptedMax?: number;
}

type OwnDeps =
  | "alpns"
  | "freeBlocks"
  | "freeChunks"
  | "lingering"
  | "detached"
  | "isRestarting"
  | "isOwnRevoked"
  | "onWindowLowered"
  | "waits"
  | "dialResume"
  | "resumeBeside"
  | "preconnect";

export interface MuxPoolDeps extends MuxDiallerDeps, Omit<MuxSessionDeps, OwnDeps> {
  /** Resets and counts an accepted connection whose host has too many. */
  refuse(stream: Stream): void;
  /** A peer has opened a stream. This must set its handler. */
  onStream(stream: Stream): void;
  /** A peer asks for a stream that is not here. Pass `request` to restore(), or close it with the reply. */
  onResumeRequest(request: MuxStream, resume: Resume): void;
}

interface Accepted {
  readonly session: MuxSession;
  readonly connection: Stream;
  /** True once its peer has opened a stream. */
  isUsed: boolean;
  wait?: Timer;
}

export class MuxPool implements Network {
  readonly scratch: Scratch;
  readonly #sessionAlpn: string;
  readonly #meshPort: number;
  readonly #typeByAlpn: ReadonlyMap<string, StreamType>;
  readonly #deps: MuxPoolDeps & MuxSessionDeps;
  readonly #dialler: MuxDialler;
  readonly #lost: LostSessions;
  /** Grouped by the peer's host. */
  readonly #accepted: FairSet<Accepted>;
  /** Set while draining: the end of the wait for peers. */
  #waitUntilMs: number | undefined;
  /** True while draining on a host that keeps serving. */
  #isSuperseded = false;
  #isRestarting = false;
  #ownRevoked: ReadonlySet<string> = new Set();
  /** Makes an idle loop call pollDrained() at that time. */
  #wakeup: Timer | undefined;
  #windowUpdate: Timer | undefined;

  constructor(
    { alpns, sessionAlpn, meshPort, acceptedMax = ACCEPTED_MAX }: MuxPoolConfig,
    deps: MuxPoolDeps,
  ) {
    this.scratch = deps.network.scratch;
    this.#sessionAlpn = sessionAlpn;
    this.#meshPort = meshPort;
    this.#typeByAlpn = new Map(STREAM_TYPES.map((type) => [alpns[type], type]));
    this.#accepted = new FairSet(acceptedMax);
    const waits: PeerWaits = new PeerWaits({
      ...deps,
      probe: (address) => this.probe(address, (result) => waits.onProbed(address, result)),
    });
    this.#deps = {
      ...deps,
      alpns,
      freeBlocks: [],
      freeChunks: [],
      lingering: { count: 0 },
      detached: new Map(),
      isRestarting: () => this.#isRestarting,
      isOwnRevoked: (identity) => this.#ownRevoked.has(identity ?? ""),
      onWindowLowered: () => this.#updateWindows(),
      waits,
      preconnect: (target, onOpen) => this.#dialler.preconnect(target, onOpen),
      resumeBeside: (request, run) => this.#dialler.resumeBeside(request, run),
      dialResume: (target, resume, handler) => this.#open("tcp", target, handler, resume),
    };
    this.#dialler = new MuxDialler(sessionAlpn, this.#deps);
    this.#lost = new LostSessions(this.#deps);
  }

  get #isDraining(): boolean {
    return this.#waitUntilMs !== undefined;
  }
  /** True once the wait of drain() is over. */
  get hasWaited(): boolean {
    return this.#waitUntilMs !== undefined && this.#deps.clock.nowMs() >= this.#waitUntilMs;
  }
  /** True if this thread has given up its listener, and a peer must reach it to resume a stream. */
  get needsListener(): boolean {
    return this.#isSuperseded && this.#deps.waits.expectsRedial;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    const type = target.is === "mesh" ? this.#typeByAlpn.get(target.alpn) : undefined;
    if (target.is !== "mesh" || type === undefined) return this.#deps.network.dial(target, handler);
    return this.#open(type, target, handler);
  }

  #open(type: StreamType, target: MeshTarget, handler: StreamHandler, resume?: Resume): MuxStream {
    const stream = new MuxStream(type, this.#deps, handler, false);
    stream.resumeRequest = resume;
    stream.isOnlyEndpoint = target.isOnlyEndpoint === true;
    stream.requiresReady = target.requiresReady === true;
    if (target.needsOpenSession !== true)
      stream.mayRedial = !this.#dialler.add(stream, target).isConnecting;
    else if (!this.#dialler.addToOpen(stream, target))
      this.#deps.soon(() => stream.fail("ENOTCONN"));
    return stream;
  }

  /** See Resumption.restore(). */
  restore(moved: MovedLink, buffers: Partial<MovedEnd>, request: MuxStream | undefined): MuxStream {
    const stream = new MuxStream("tcp", this.#deps, IGNORE, true);
    stream.resumption.restore(moved, buffers, request);
    return stream;
  }

  /** See LostSessions.release(). */
  release(claim: LinkClaim): LinkHolder {
    return this.#lost.release(claim, this.#isDraining);
  }

  /** See probePeer(). */
  probe(address: string, report: (result: ProbeResult) => void): void {
    probePeer("agent", { address, port: this.#meshPort }, this.#deps, report);
  }

  /** Resets the sessions whose peers have not replied to a `pause`, so that their relays can move. */
  abandonUnresponsive(): void {
    for (const session of [...this.#sessions()]) if (session.hasSuspendedStream) session.abandon();
  }

  /** Fails the streams of revoked peers that have no session. `ids`: see revoked-serials.ts. */
  setRevoked(ids: ReadonlySet<string>): void {
    for (const stream of this.#deps.detached.values())
      stream.failIfRevoked((serial) => isRevoked(serial, ids));
  }

  /** Sets the SPIFFE IDs whose certificates on this host are revoked. Their streams do not resume. */
  setOwnRevoked(identities: ReadonlySet<string>): void {
    this.#ownRevoked = identities;
    this.setRevoked(new Set());
  }

  /** Takes over the connection if it is a mux session, and returns true. */
  accept(connection: Stream): boolean {
    const { mesh, peerAddress } = connection;
    if (mesh?.alpn !== this.#sessionAlpn) return false;
    const capacity = this.#accepted.admit(peerAddress, ({ isUsed }) => !isUsed);
    if (capacity === "none") {
      this.#deps.refuse(connection);
      return true;
    }
    if (typeof capacity === "object") {
      this.#deps.refuse(capacity.evict.connection);
      capacity.evict.session.reset();
    }
    // The dialling end closes, because only it can tell when it has read everything.
    const session = new MuxSession(this.#deps, {
      onStream: (stream) => {
        accepted.isUsed = true;
        this.#onStream(stream);
      },
      onSecret: () => this.#lost.add(session),
      onSilence: () => this.#awaitIfSilent(accepted),
      onOver: () => {
        this.#accepted.delete(peerAddress, accepted);
        this.#lost.onOver(session);
        accepted.wait?.cancel();
      },
    });
    const accepted: Accepted = { session, connection, isUsed: false };
    this.#accepted.add(peerAddress, accepted);
    session.onOpen(connection);
    if (this.#isDraining) session.retire();
    return true;
  }

  /** The peer may replace the session, and its reset may be lost. The wait sets `needsListener`. */
  #awaitIfSilent(accepted: Accepted): void {
    const { isSilent, peerAddress: address } = accepted.connection;
    accepted.wait?.cancel();
    if (!this.#isSuperseded || !isSilent) return;
    const wait = { address, isAnnounced: false, outlastsOutage: () => true };
    accepted.wait = this.#deps.waits.start(wait, () => this.#awaitIfSilent(accepted));
  }

  #onStream(stream: MuxStream): void {
    if (stream.resumeRequest === undefined) this.#deps.onStream(stream);
    else this.#onResumeRequest(stream, stream.resumeRequest);
  }

  #onResumeRequest(request: MuxStream, resume: Resume): void {
    const isExpired = request.peerExpiry?.isExpired === true;
    if (!isExpired && this.#lost.resume(request, resume)) return;
    if (isExpired) request.closeWith(FRAME.decline);
    else if (this.#isDraining) request.closeWith(FRAME.misdirected);
    else this.#deps.onResumeRequest(request, resume);
  }

  /** See MuxDialler.renewed(). */
  renewed(identities: ReadonlySet<string>): void {
    this.#dialler.renewed(identities);
  }

  /** Frees pooled memory, for an idle thread. */
  releaseMemory(): void {
    this.#deps.freeBlocks.length = 0;
    this.#deps.freeChunks.length = 0;
    for (const session of this.#sessions()) session.releaseMemory();
  }

  /**
   * Tells peers to open no more streams here, and gives them `waitMs` to close their sessions. A
   * further call can only shorten that.
   */
  drain(waitMs = STOP_WAIT_MS): void {
    this.#isSuperseded = waitMs > STOP_WAIT_MS;
    const untilMs = this.#deps.clock.nowMs() + waitMs;
    if (untilMs >= (this.#waitUntilMs ?? Number.POSITIVE_INFINITY)) return;
    this.#waitUntilMs = untilMs;
    this.#wakeup?.cancel();
    this.#wakeup = this.#deps.timers.after(waitMs, () => {});
    this.spread(1);
    for (const accepted of this.#accepted.all()) this.#awaitIfSilent(accepted);
  }

  /** Call it when the listener has closed for a restart. */
  onRestart(): void {
    this.#isRestarting = true;
    for (const stream of this.#deps.detached.values()) stream.onRestart();
  }

  /** Undoes drain(). */
  resume(): void {
    this.#waitUntilMs = undefined;
    this.#isSuperseded = false;
    this.#wakeup?.cancel();
  }

  /**
   * Retires this fraction of the accepted sessions. Their peers dial again and may reach another
   * thread.
   */
  spread(part: number): void {
    let left = Math.ceil(this.#accepted.size * part);
    for (const { session } of this.#accepted.all()) if (left-- > 0) session.retire();
  }

  /**
   * Returns true after drain() once no peer will open another stream and all have read our output.
   * Asks the peers to confirm that where necessary. Closing earlier could lose the last bytes,
   * because a late frame from a peer would cause a reset.
   */
  pollDrained(): boolean {
    let isDrained = (this.#accepted.size === 0 && this.#deps.waits.isEmpty) || this.hasWaited;
    for (const { ping, writer } of this.#sessions()) {
      if (writer.isBlocked && ping.isConfirmed) ping.requireConfirmation();
      ping.startConfirming();
      const hasTimedOut = this.hasWaited && ping.waitedMs > CONFIRM_WAIT_MS;
      isDrained &&= (ping.isConfirmed && !writer.hasUnsent) || hasTimedOut;
    }
    return isDrained;
  }

  #updateWindows(): void {
    this.#windowUpdate ??= this.#deps.timers.after(WINDOW_UPDATE_MS, () => {
      this.#windowUpdate = undefined;
      for (const { window } of this.#sessions()) window.update();
    });
  }

  *#sessions(): Iterable<MuxSession> {
    yield* this.#dialler.sessions.keys();
    for (const { session } of this.#accepted.all()) yield session;
  }
}
