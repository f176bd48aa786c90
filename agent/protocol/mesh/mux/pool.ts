// The pool of mux sessions: a Network whose mesh dials are streams multiplexed over a few TLS
// connections between agents, and the accepting side of those. A session belongs to one pair of
// identities and one target, like its TLS connection, so authorization is unchanged.
import type { Timer, Timers } from "../../../base/clock.ts";
import { FairSet } from "../../../base/fair-set.ts";
import type {
  DialTarget,
  MeshPeer,
  MeshTarget,
  Network,
  Scratch,
  Stream,
  StreamHandler,
} from "../../../base/net/net.ts";
import { BlockPool } from "./block-pool.ts";
import { MuxSession, type MuxSessionEvents } from "./session.ts";

/**
 * Streams per session before another is dialled, because one thread of the peer serves a whole
 * session.
 */
const SPREAD_AT = 8;
const SESSIONS_PER_TARGET_MAX = 4;
/** Above this, more sessions are dialled even beyond SESSIONS_PER_TARGET_MAX. */
const STREAMS_PER_SESSION = 256;
/**
 * While another session is being dialled, an open one accepts up to this many streams, which saves
 * them the handshake.
 */
const TAKES_MEANWHILE = 16;
/** Idle timeout of a dialled session without streams. */
const IDLE_MS = 60_000;
/** Connect timeout of a session that was dialled ahead, with no stream waiting for it. */
const AHEAD_MS = 5_000;
/** Maximum accepted sessions. One more closes an unused session of the host that has the most. */
const ACCEPTED_MAX = 8_192;
/** Time for a peer to close the sessions that it dialled. By then it has read everything. */
const RETIRE_WAIT_MS = 1_000;

export interface MuxPoolConfig {
  /**
   * The ALPN of a stream's content, and (`sessionAlpn`) the ALPN that a session's connection is
   * dialled with.
   */
  readonly alpn: string;
  readonly sessionAlpn: string;
  /** The ALPN of a stream whose requests must reach the app as HTTP/2. It shares the sessions. */
  readonly http2Alpn?: string;
  /** Default ACCEPTED_MAX. */
  readonly acceptedMax?: number;
}

export interface MuxPoolDeps {
  readonly network: Network;
  readonly timers: Timers;
  soon(task: () => void): void;
  bug(error: unknown): void;
  /** Resets and counts an accepted connection whose host has too many. */
  refuse(stream: Stream): void;
  /**
   * Called when some streams are retiring; see Stream.isRetiring. Never called during a call from
   * their owner.
   */
  onRetiring(): void;
  /** STAGE_BYTES of the thread's arena. */
  readonly stage: Scratch;
}

interface Accepted {
  readonly session: MuxSession;
  readonly stream: Stream;
  /** True once its peer has opened a stream. */
  isUsed: boolean;
}

interface Dialled {
  readonly target: MeshTarget;
  readonly sessions: MuxSession[];
}

export class MuxPool implements Network {
  readonly scratch: Scratch;
  readonly #config: MuxPoolConfig;
  readonly #deps: MuxPoolDeps;
  readonly #dialled = new Map<string, Dialled>();
  /** Accepted sessions, grouped by the peer's host. */
  readonly #accepted: FairSet<Accepted>;
  readonly #idleTimers = new Map<MuxSession, Timer>();
  #isDraining = false;
  readonly #blockPool = new BlockPool();
  /** True once peers have had RETIRE_WAIT_MS after drain() to close their sessions. */
  hasWaited = false;

  constructor(config: MuxPoolConfig, deps: MuxPoolDeps) {
    this.#config = config;
    this.#accepted = new FairSet(config.acceptedMax ?? ACCEPTED_MAX);
    this.#deps = deps;
    this.scratch = deps.network.scratch;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    const { alpn, http2Alpn } = this.#config;
    if (target.is !== "mesh" || (target.alpn !== alpn && target.alpn !== http2Alpn))
      return this.#deps.network.dial(target, handler);
    const session = this.#sessionFor(target);
    this.#cancelIdleTimer(session);
    return session.open(handler, target.alpn === http2Alpn);
  }

  #sessionFor(target: MeshTarget): MuxSession {
    const key = `${target.as} ${target.address} ${target.port} ${target.serverName} ${target.peers.join(" ")}`;
    for (const old of this.#dialled.get(key)?.sessions.filter(isExpiring) ?? []) old.retire();
    let dialled = this.#dialled.get(key);
    if (dialled === undefined) {
      dialled = { target, sessions: [] };
      this.#dialled.set(key, dialled);
    }
    const { sessions } = dialled;
    const least = leastBusy(sessions);
    const count = least?.streamCount ?? 0;
    const isBusy =
      count >= STREAMS_PER_SESSION ||
      (count >= SPREAD_AT && sessions.length < SESSIONS_PER_TARGET_MAX);
    const next = least === undefined || isBusy ? this.#dialSession(key, dialled) : least;
    if (!next.isConnecting) return next;
    const open = leastBusy(sessions.filter((one) => !one.isConnecting));
    return open !== undefined && open.streamCount < TAKES_MEANWHILE ? open : next;
  }

  #dialSession(key: string, dialled: Dialled, settled: () => void = () => {}): MuxSession {
    const { target, sessions } = dialled;
    const leave = (session: MuxSession): void => {
      const at = sessions.indexOf(session);
      if (at < 0) return; // already removed, and the key may have new sessions by now
      sessions.splice(at, 1);
      if (sessions.length === 0) this.#dialled.delete(key);
    };
    const events: MuxSessionEvents = {
      onStream: () => {},
      onOpen: (session) => {
        settled();
        if (session.streamCount === 0) this.#setIdleTimer(session, IDLE_MS);
      },
      onRetired: (session) => {
        leave(session);
        this.#deps.soon(() => this.#deps.onRetiring());
      },
      onEmpty: (session) => this.#dialledEmpty(session),
      onOver: (session) => {
        leave(session);
        this.#cancelIdleTimer(session);
        settled();
      },
    };
    const session = new MuxSession(this.#sessionDeps, events);
    sessions.push(session);
    this.#setIdleTimer(session, AHEAD_MS);
    const to = { ...target, alpn: this.#config.sessionAlpn };
    session.connecting(this.#deps.network.dial(to, session), target);
    return session;
  }

  #cancelIdleTimer(session: MuxSession): void {
    this.#idleTimers.get(session)?.cancel();
    this.#idleTimers.delete(session);
  }

  /** Keeps a session without streams open for this long. */
  #setIdleTimer(session: MuxSession, ms: number): void {
    this.#cancelIdleTimer(session);
    const timer = this.#deps.timers.after(ms, () => session.close());
    this.#idleTimers.set(session, timer);
  }

  #dialledEmpty(session: MuxSession): void {
    if (session.isConnecting) session.reset();
    else if (session.retirement === "retired") session.close();
    else this.#setIdleTimer(session, IDLE_MS);
  }

  get #sessionDeps() {
    const { soon, bug, stage } = this.#deps;
    const { alpn, http2Alpn } = this.#config;
    return { soon, bug, stage, blockPool: this.#blockPool, alpn, http2Alpn };
  }

  /**
   * Takes over the connection if it is a mux session, and returns true. Its streams then go to
   * `onStream`, each with its peer set.
   */
  accept(stream: Stream, onStream: (stream: Stream) => void): boolean {
    const peer: MeshPeer | undefined = stream.mesh;
    if (peer === undefined || peer.alpn !== this.#config.sessionAlpn) return false;
    const { peerAddress } = stream;
    const capacity = this.#accepted.admit(peerAddress, ({ isUsed }) => !isUsed);
    if (capacity === "none") {
      this.#deps.refuse(stream);
      return true;
    }
    if (typeof capacity === "object") {
      this.#deps.refuse(capacity.evict.stream);
      capacity.evict.session.reset();
    }
    const session = new MuxSession(
      this.#sessionDeps,
      {
        onStream: (one) => {
          accepted.isUsed = true;
          onStream(one);
        },
        onOpen: () => {},
        onRetired: () => {},
        onEmpty: () => {}, // the dialling end closes, because only it can tell when it has read everything
        onOver: () => this.#accepted.delete(peerAddress, accepted),
      },
      { stream, peer },
    );
    const accepted: Accepted = { session, stream, isUsed: false };
    this.#accepted.add(peerAddress, accepted);
    if (this.#isDraining) session.retire();
    return true;
  }

  /**
   * Retires the sessions of identities whose certificates were renewed. A busy session stays in use
   * until its replacement is open or has failed.
   */
  renewed(identities: ReadonlySet<string>): void {
    for (const [key, dialled] of [...this.#dialled]) {
      if (!identities.has(dialled.target.as)) continue;
      for (const old of [...dialled.sessions]) {
        if (old.streamCount === 0 || old.isConnecting) old.retire();
        else this.#dialSession(key, dialled, () => old.retire());
      }
    }
  }

  /** Frees pooled memory, for an idle thread. */
  releaseMemory(): void {
    this.#blockPool.release();
  }

  /** Tells peers to open no more streams here. */
  drain(): void {
    this.#isDraining = true;
    this.spread(1);
    this.#deps.timers.after(RETIRE_WAIT_MS, () => {
      this.hasWaited = this.#isDraining;
    });
  }

  /** Undoes drain(). */
  resume(): void {
    this.#isDraining = false;
    this.hasWaited = false;
  }

  /**
   * Retires this fraction of the accepted sessions. Their peers dial again and may reach another
   * thread.
   */
  spread(part: number): void {
    let left = Math.floor(this.#accepted.size * part);
    for (const { session } of this.#accepted.all()) if (left-- > 0) session.retire();
  }

  /**
   * True after drain() once no peer will open another stream and all have read our output. Closing
   * before the peer does could lose the last response, because a late frame from the peer (a credit
   * or an end) would cause a reset.
   */
  get isDrained(): boolean {
    return this.#accepted.size === 0 || (this.hasWaited && !this.#hasUnsent);
  }

  get #hasUnsent(): boolean {
    for (const { session } of this.#accepted.all()) if (session.hasUnsent) return true;
    return false;
  }
}

const isExpiring = ({ peerExpiry }: MuxSession): boolean => peerExpiry?.isExpiring === true;

function leastBusy(sessions: readonly MuxSession[]): MuxSession | undefined {
  let least = sessions[0];
  for (const one of sessions) if (one.streamCount < (least?.streamCount ?? 0)) least = one;
  return least;
}
