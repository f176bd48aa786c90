// Streams between agents over few TLS connections: a Network whose mesh dials share carriers, and the accepting side of it. A carrier
// belongs to one pair of identities and one target, as its TLS connection does; nothing about who may do what changes.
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

/** Streams on a carrier before another is dialled beside it: one connection is one thread's work at the other end. */
const SPREAD_AT = 8;
const SESSIONS_PER_TARGET_MAX = 4;
/** Past this, more carriers are dialled all the same. */
const STREAMS_PER_SESSION = 256;
/** While a carrier is being dialled beside it, an open one takes this many: a stream on it waits for no handshake. */
const TAKES_MEANWHILE = 16;
/** A dialled carrier without streams is kept for the next. */
const IDLE_MS = 60_000;
/** A carrier dialled ahead, for which no stream waits yet, is given up after. */
const AHEAD_MS = 5_000;
/** One more ends an unused one of the host that has most. */
const ACCEPTED_MAX = 8_192;
/** How long a peer may take to end what it dialled: by then it has read all. */
const RETIRE_WAIT_MS = 1_000;

export interface MuxPoolConfig {
  /** What a stream carries, and what its carrier's connection is dialled with. */
  readonly alpn: string;
  readonly sessionAlpn: string;
  /** Preferred to `carrierAlpn`: tunnels in such a carrier can be resumed. */
  readonly linkedAlpn?: string;
  /** Default ACCEPTED_MAX. */
  readonly acceptedMax?: number;
}

export interface MuxPoolDeps {
  readonly network: Network;
  readonly timers: Timers;
  soon(task: () => void): void;
  bug(error: unknown): void;
  /** Resets an accepted connection and counts it: its host has too many. */
  refuse(stream: Stream): void;
  /** Some streams are retiring; see Stream.isRetiring. Never inside a call of their owner. */
  onRetiring(): void;
  /** STAGE_BYTES of the thread's arena. */
  readonly stage: Scratch;
}

interface Accepted {
  readonly session: MuxSession;
  readonly stream: Stream;
  /** Its peer opened a stream. */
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
  /** By the host they come from. */
  readonly #accepted: FairSet<Accepted>;
  readonly #idleTimers = new Map<MuxSession, Timer>();
  #isDraining = false;
  readonly #blockPool = new BlockPool();
  /** After drain(): peers had their time to end what they dialled. */
  hasWaited = false;

  constructor(config: MuxPoolConfig, deps: MuxPoolDeps) {
    this.#config = config;
    this.#accepted = new FairSet(config.acceptedMax ?? ACCEPTED_MAX);
    this.#deps = deps;
    this.scratch = deps.network.scratch;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    if (target.is !== "mesh" || target.alpn !== this.#config.alpn)
      return this.#deps.network.dial(target, handler);
    const session = this.#sessionFor(target);
    this.#cancelIdleTimer(session);
    return session.open(handler);
  }

  #sessionFor(target: MeshTarget): MuxSession {
    const key = `${target.as} ${target.address} ${target.port} ${target.serverName} ${target.peers.join(" ")}`;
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
      if (at < 0) return; // it left before, and others may have come under this key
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
    const { sessionAlpn, linkedAlpn } = this.#config;
    const olderAlpns = linkedAlpn === undefined ? [] : [sessionAlpn];
    const to = { ...target, alpn: linkedAlpn ?? sessionAlpn, olderAlpns };
    session.connecting(this.#deps.network.dial(to, session), target);
    return session;
  }

  #cancelIdleTimer(session: MuxSession): void {
    this.#idleTimers.get(session)?.cancel();
    this.#idleTimers.delete(session);
  }

  /** For a stream that may come. */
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
    const { alpn, linkedAlpn } = this.#config;
    return { soon, bug, stage, blockPool: this.#blockPool, alpn, linkedAlpn };
  }

  /** Whether it is a carrier: then its streams come to `onStream`, each with its peer, and this stream is nobody else's. */
  accept(stream: Stream, onStream: (stream: Stream) => void): boolean {
    const peer: MeshPeer | undefined = stream.mesh;
    const { sessionAlpn, linkedAlpn } = this.#config;
    if (peer === undefined || (peer.alpn !== sessionAlpn && peer.alpn !== linkedAlpn)) return false;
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
        onEmpty: () => {}, // the end that dialled closes: it knows when it has read all
        onOver: () => this.#accepted.delete(peerAddress, accepted),
      },
      { stream, peer },
    );
    const accepted: Accepted = { session, stream, isUsed: false };
    this.#accepted.add(peerAddress, accepted);
    if (this.#isDraining) session.retire();
    return true;
  }

  /** Carriers of these identities open no more streams: their certificate was replaced. One that is busy goes on until another is open in
   *  its place, or cannot be. */
  renewed(identities: ReadonlySet<string>): void {
    for (const [key, dialled] of [...this.#dialled]) {
      if (!identities.has(dialled.target.as)) continue;
      for (const old of [...dialled.sessions]) {
        if (old.streamCount === 0 || old.isConnecting) old.retire();
        else this.#dialSession(key, dialled, () => old.retire());
      }
    }
  }

  /** For a thread on which nothing happens. */
  releaseMemory(): void {
    this.#blockPool.release();
  }

  /** Peers are asked to open no more streams here. */
  drain(): void {
    this.#isDraining = true;
    this.spread(1);
    this.#deps.timers.after(RETIRE_WAIT_MS, () => {
      this.hasWaited = this.#isDraining;
    });
  }

  /** Peers may come again. */
  resume(): void {
    this.#isDraining = false;
    this.hasWaited = false;
  }

  /** For that part of the connections, peers are asked to dial another, which may be another thread's. */
  spread(part: number): void {
    let left = Math.floor(this.#accepted.size * part);
    for (const { session } of this.#accepted.all()) if (left-- > 0) session.retire();
  }

  /** After drain(): no peer will open another stream, and all have read what was said. A connection that we end before its peer does
   *  may take the last answer with it, since what the peer still says (a credit, the end of a stream) resets it. */
  get isDrained(): boolean {
    return this.#accepted.size === 0 || (this.hasWaited && !this.#hasUnsent);
  }

  get #hasUnsent(): boolean {
    for (const { session } of this.#accepted.all()) if (session.hasUnsent) return true;
    return false;
  }
}

function leastBusy(sessions: readonly MuxSession[]): MuxSession | undefined {
  let least = sessions[0];
  for (const one of sessions) if (one.streamCount < (least?.streamCount ?? 0)) least = one;
  return least;
}
