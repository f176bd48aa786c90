// The accepting end's part in resuming the streams of a lost session. Often only the dialling end
// notices the loss, so its request names that session, and the session ends here too.
//
// The new session may belong to any thread. A relay then moves there, as in an upgrade. A request in
// progress cannot move, so its peer dials again until it reaches this thread.
import type { Timer } from "#agent/base/clock.ts";
import { IGNORE, type MeshPeer, type Stream } from "#agent/base/net/net.ts";
import { claimKey, type LinkClaim, type LinkHolder } from "#agent/contracts/mesh/relay-state.ts";
import { FRAME, type Resume, streamIdIn } from "./frame.ts";
import type { MuxSession } from "./session.ts";
import { MuxStream, type MuxStreamDeps } from "./stream.ts";

/** Beyond this many lost sessions, the oldest is forgotten. */
const LOST_MAX = 8_192;

export interface LostSessionsDeps extends MuxStreamDeps {
  onStream(stream: Stream): void;
}

export class LostSessions {
  readonly #deps: LostSessionsDeps;
  /** Both maps use the claimKey() of a session's secret. */
  readonly #open = new Map<string, MuxSession>();
  readonly #lost = new Map<string, { readonly lastId: number; readonly wait: Timer }>();

  constructor(deps: LostSessionsDeps) {
    this.#deps = deps;
  }

  /** Call it when the secret of an accepted session has arrived. */
  add(session: MuxSession): void {
    this.#open.set(keyOf(session), session);
  }

  onOver(session: MuxSession): void {
    const key = keyOf(session);
    if (!this.#open.delete(key) || !session.mayLackStreams) return;
    this.#forget(key);
    const [oldest = ""] = this.#lost.keys();
    if (this.#lost.size >= LOST_MAX) this.#forget(oldest);
    const wait = this.#deps.waits.start(
      { address: session.peerAddress, isAnnounced: false, outlastsOutage: () => true },
      () => this.#forget(key),
    );
    this.#lost.set(key, { lastId: session.lastId, wait });
  }

  #forget(key: string): void {
    this.#lost.get(key)?.wait.cancel();
    this.#lost.delete(key);
  }

  /** Serves a request for a stream of this thread. Returns false if there is no such stream. */
  resume(request: MuxStream, resume: Resume): boolean {
    const claim = { ...resume, peer: request.mesh as MeshPeer };
    if (this.#hasSessionToReplace(claim)) {
      request.closeWith(FRAME.accept);
      return true;
    }
    const found = this.#find(claim);
    if (!request.isAttached) return true; // the request has named its own session
    if (found === "unopened") this.#openLate(request, resume);
    else found?.resumeInPlace(request, resume);
    return found !== undefined;
  }

  /** Parks the relay that another thread has claimed. Returns `none` if nothing stays here. */
  release(claim: LinkClaim, isDraining: boolean): LinkHolder {
    const holder = isDraining ? "unreachable" : "other_thread";
    if (this.#hasSessionToReplace(claim)) return holder;
    const found = this.#find(claim);
    return found === undefined || (found !== "unopened" && found.tryPark()) ? "none" : holder;
  }

  #hasSessionToReplace({ id, lostSession = "", peer }: LinkClaim): boolean {
    return id === undefined && this.#open.has(claimKey(lostSession, peer));
  }

  #find({
    id,
    lostSession = "",
    peer,
  }: LinkClaim): MuxStream["resumption"] | "unopened" | undefined {
    if (id === undefined) return undefined;
    const sessionKey = claimKey(lostSession, peer);
    this.#open.get(sessionKey)?.abandon();
    const lastId = this.#lost.get(sessionKey)?.lastId ?? Number.POSITIVE_INFINITY;
    const isUnopened = id.startsWith(lostSession) && streamIdIn(id) > lastId;
    const key = claimKey(id, peer);
    this.#deps.detached.get(key)?.endAttempt();
    return this.#deps.detached.get(key) ?? (isUnopened ? "unopened" : undefined);
  }

  /** Opens a stream whose `open` frame was lost with its session. */
  #openLate(request: MuxStream, resume: Resume): void {
    const stream = new MuxStream(resume.type, this.#deps, IGNORE, true);
    stream.copyPeerOf(request);
    // A TCP stream with other endpoints awaits `accept`, so it opens again instead of resuming.
    stream.isOnlyEndpoint = resume.type === "tcp";
    stream.resumption.resumeInPlace(request, resume);
    if (stream.isOpen) this.#deps.onStream(stream);
  }
}

const keyOf = ({ secret = "", connection }: MuxSession): string =>
  claimKey(secret, connection?.mesh as MeshPeer);
