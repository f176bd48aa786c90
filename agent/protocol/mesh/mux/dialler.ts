// Chooses the session for each dialled stream, and opens, replaces and closes those sessions. A
// session belongs to one pair of identities and one target, so streams share only with their equals.
import type { Timer } from "#agent/base/clock.ts";
import { handshakeGraceMs, type MeshTarget, type Network } from "#agent/base/net/net.ts";
import { userTimeoutMsOf } from "#agent/contracts/mesh/user-timeout.ts";
import { MuxSession, type MuxSessionDeps, type MuxSessionEvents } from "./session.ts";
import type { MuxStream } from "./stream.ts";

/** Streams per session before another is dialled. They share packets only within a session. */
const SPREAD_AT = 100;
/**
 * The same for SPREAD_EARLY_MS after a host has retired a session. It does so when it adds a thread,
 * and one thread serves a whole session.
 */
const SPREAD_EARLY_AT = 8;
const SPREAD_EARLY_MS = 600_000;
const SESSIONS_PER_TARGET_MAX = 4;
/** Above this, more sessions are dialled even beyond SESSIONS_PER_TARGET_MAX. */
const STREAMS_PER_SESSION = 256;
/** Idle timeout of a dialled session without streams. */
const IDLE_MS = 60_000;
/**
 * A session that has not connected in this time takes no new streams, and ends with its last one.
 * Steady arrivals would otherwise keep it waiting in TCP's backoff after its peer has recovered.
 */
const CONNECT_MS = 5_000;
/** Time for the peer of a closing session to read the rest. */
const CLOSE_MS = 30_000;

export interface MuxDiallerDeps {
  readonly network: Network;
  /** Identifies the source address and the kind of port that a new connection would have now. */
  boundSource(target: MeshTarget): string | undefined;
  /**
   * Called when some streams are retiring; see Multiplexed.isRetiring. Never called during a call from
   * their owner.
   */
  onRetiring(): void;
  /** A session has ended before it opened, is slow to open, or has fallen silent. */
  onUnresponsive?(target: MeshTarget): void;
}

/** The sessions that accept new streams for one key. */
interface Group {
  readonly key: string;
  /** The result of boundSource() that is part of the key. */
  readonly source: string | undefined;
  target: MeshTarget;
  readonly sessions: MuxSession[];
}

export class MuxDialler {
  /** All sessions, including retired ones. Connecting and empty ones have a timeout. */
  readonly sessions = new Map<MuxSession, Timer | undefined>();
  readonly #sessionAlpn: string;
  readonly #deps: MuxDiallerDeps & MuxSessionDeps;
  readonly #groups = new Map<string, Group>();
  /** The addresses to which SPREAD_EARLY_AT applies. */
  readonly #spreading = new Map<string, Timer>();
  /** See resumeBeside(). */
  #replacement: MuxSession | undefined;

  constructor(sessionAlpn: string, deps: MuxDiallerDeps & MuxSessionDeps) {
    this.#sessionAlpn = sessionAlpn;
    this.#deps = deps;
  }

  /** Adds the stream to a session, and returns that session. */
  add(stream: MuxStream, target: MeshTarget): MuxSession {
    const { type } = stream.resumeRequest ?? stream;
    const replacement = stream.resumeRequest && this.#replacement;
    const session = replacement ?? this.#sessionIn(this.#groupFor(target, type === "tcp"));
    this.#addTo(session, stream);
    return session;
  }

  /**
   * Adds a connect check to the session that the client's connection will probably use, so that their
   * frames share packets. Returns false if no such session is open.
   */
  addToOpen(stream: MuxStream, target: MeshTarget): boolean {
    const source = this.#deps.boundSource(target);
    const find = (isTcp: boolean): MuxSession | undefined =>
      this.#groups
        .get(keyOf(target, isTcp, source))
        ?.sessions.find(
          (one) =>
            one.hasTraffic && !one.isConnecting && !one.isExpiring && this.#hasRoom(one, target),
        );
    const session = find(true) ?? find(false);
    if (session !== undefined) this.#addTo(session, stream);
    return session !== undefined;
  }

  #addTo(session: MuxSession, stream: MuxStream): void {
    if (session.streamCount === 0 && !session.isConnecting) this.#expireAfter(session, undefined);
    session.add(stream);
  }

  /** See ReplacementDeps. */
  resumeBeside(request: MuxStream, run: () => void): void {
    this.#replacement = [...this.sessions.keys()].find((session) => session.has(request));
    try {
      run();
    } finally {
      this.#replacement = undefined;
    }
  }

  /** Opens a session for TCP streams. `onOpen` is not called if that fails. */
  preconnect(target: MeshTarget, onOpen: () => void): void {
    const session = this.#dialSession(this.#groupFor(target, true), () => {
      // In TLS 1.3 a client finishes first. Only a reply shows that the peer has accepted it.
      session.ping.whenReplied(onOpen);
    });
  }

  /**
   * Retires the sessions of identities whose certificates were renewed. A busy session stays in use
   * until its replacement is open or has failed.
   */
  renewed(identities: ReadonlySet<string>): void {
    for (const group of [...this.#groups.values()]) {
      if (!identities.has(group.target.as)) continue;
      const isDedicated = group.target.dedicatedTo !== undefined;
      for (const old of [...group.sessions]) {
        if (old.streamCount === 0 || old.isConnecting || isDedicated) old.retire();
        else this.#dialSession(group, () => old.retire());
      }
    }
  }

  #groupFor(target: MeshTarget, isTcp: boolean): Group {
    const source = this.#deps.boundSource(target);
    const key = keyOf(target, isTcp, source);
    for (const old of this.#groups.get(key)?.sessions.filter((one) => one.isExpiring) ?? [])
      old.retire();
    let group = this.#groups.get(key);
    if (group === undefined) {
      group = { key, source, target, sessions: [] };
      this.#groups.set(key, group);
    }
    group.target = target; // its gateways may have changed
    return group;
  }

  #sessionIn(group: Group): MuxSession {
    const { sessions, target } = group;
    const hasRoom = (one: MuxSession): boolean => this.#hasRoom(one, target);
    const least = leastBusy(sessions);
    const isAtLimit =
      least !== undefined &&
      sessions.length >= SESSIONS_PER_TARGET_MAX &&
      least.streamCount < STREAMS_PER_SESSION;
    const next = sessions.find(hasRoom) ?? (isAtLimit ? least : this.#dialSession(group));
    if (!next.isConnecting) return next;
    // An open session takes more streams meanwhile, which saves them the wait for the handshake.
    const open = leastBusy(sessions.filter((one) => !one.isConnecting));
    return open !== undefined && open.streamCount < 2 * this.#spreadAt(target) ? open : next;
  }

  #hasRoom(session: MuxSession, target: MeshTarget): boolean {
    return session.streamCount < this.#spreadAt(target) && !session.writer.isBlocked;
  }

  #spreadAt({ address }: MeshTarget): number {
    return this.#spreading.has(address) ? SPREAD_EARLY_AT : SPREAD_AT;
  }

  /** A call may use several sessions in turn, and would wait for the silence of each. */
  #retireAllTo(address: string): void {
    for (const { target, sessions } of [...this.#groups.values()]) {
      if (target.address !== address || target.dedicatedTo !== undefined) continue;
      for (const session of sessions.filter((one) => !one.isConnecting)) session.retire();
    }
  }

  #spreadEarly(address: string): void {
    const timer = this.#deps.timers.after(SPREAD_EARLY_MS, () => this.#spreading.delete(address));
    this.#spreading.get(address)?.cancel();
    this.#spreading.set(address, timer);
  }

  #dialSession(group: Group, settled: () => void = () => {}): MuxSession {
    const { key, target, sessions } = group;
    const leave = (session: MuxSession): void => {
      const at = sessions.indexOf(session);
      if (at < 0) return; // already removed, and the key may have new sessions by now
      sessions.splice(at, 1);
      if (sessions.length === 0) this.#groups.delete(key);
    };
    let hasOpened = false;
    const events: MuxSessionEvents = {
      onOpen: (session) => {
        hasOpened = true;
        settled();
        if (session.streamCount === 0) this.#onEmpty(session);
        else this.#expireAfter(session, undefined);
        // The host's addresses have changed, so the session may not have the address of its key.
        if (this.#deps.boundSource(target) !== group.source) session.retire();
      },
      onRetired: (session) => {
        leave(session);
        if (session.hasPeerRetired) this.#spreadEarly(target.address);
        this.#deps.soon(() => this.#deps.onRetiring());
      },
      onSilence: () => {
        this.#deps.onUnresponsive?.(target);
        if (session.retirement === "none") this.#retireAllTo(target.address);
      },
      onRedial: (stream) => {
        // The other sessions to that host are likely to be stale too.
        for (const other of sessions.filter((one) => !one.isConnecting)) other.retire();
        this.add(stream, group.target);
      },
      onEmpty: (session) => this.#onEmpty(session),
      onOver: (session) => {
        if (!hasOpened) this.#deps.onUnresponsive?.(target);
        leave(session);
        this.#expireAfter(session, undefined);
        this.sessions.delete(session);
        settled();
      },
    };
    const session: MuxSession = new MuxSession(this.#deps, events, target);
    sessions.push(session);
    const extend = (): void => {
      this.#deps.onUnresponsive?.(target);
      this.#expireAfter(session, handshakeGraceMs(session.connection));
      session.failResumeRequests();
    };
    this.sessions.set(session, this.#deps.timers.after(CONNECT_MS, extend));
    session.connection = this.#deps.network.dial({ ...target, alpn: this.#sessionAlpn }, session);
    return session;
  }

  #onEmpty(session: MuxSession): void {
    if (session.isConnecting) {
      // A caller that has timed out tries again, and would time out in a new handshake too.
      const isProgressing =
        session.retirement === "none" && handshakeGraceMs(session.connection) > 0;
      if (!isProgressing) session.reset();
    } else if (session.retirement === "none")
      this.#expireAfter(session, session.target?.dedicatedTo === undefined ? IDLE_MS : CONNECT_MS);
    else {
      this.#expireAfter(session, CLOSE_MS);
      session.close();
    }
  }

  /** At the timeout a session is retired, or reset if it is closing. */
  #expireAfter(session: MuxSession, ms: number | undefined): void {
    const expire = (): void => {
      if (session.isConnecting) {
        session.retire();
        session.failResumeRequests();
      } else if (session.retirement === "none") session.retire();
      else if (session.isDelivering) this.#expireAfter(session, ms);
      else session.reset();
    };
    this.sessions.get(session)?.cancel();
    this.sessions.set(session, ms === undefined ? undefined : this.#deps.timers.after(ms, expire));
  }
}

/** TCP has sessions of its own, so that its transfers delay no requests. */
function keyOf(target: MeshTarget, isTcp: boolean, source: string | undefined): string {
  const { as, address, port, serverName, peers } = target;
  return `${target.dedicatedTo ?? isTcp} ${source} ${as} ${address} ${port} ${serverName} ${userTimeoutMsOf(target)} ${peers.join(" ")}`;
}

function leastBusy(sessions: readonly MuxSession[]): MuxSession | undefined {
  let least = sessions[0];
  for (const one of sessions) if (one.streamCount < (least?.streamCount ?? 0)) least = one;
  return least;
}
