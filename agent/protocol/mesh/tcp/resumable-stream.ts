// A resumable stream (`link` on the wire and in records) is a byte stream between two agents that
// outlives its TLS connection (ADR 73). No byte is sent twice: both ends pause and read up to the
// other's pause, and a new connection continues only if all offsets match.
//
//   attached --both paused, or the connection of a `resumable` peer was reset--> detached --resumed--> attached
//       |                                                                      \--moveOut()--> a record, restored elsewhere
//       \--both directions ended--> complete: it needs no connection, and delivers its backlog
//
// The dialling end resumes in place. The accepting end parks its relay, because the new connection
// may reach any thread.
import { assert } from "../../../base/assert.ts";
import {
  IGNORE,
  type MeshPeer,
  type MeshTarget,
  type Stream,
  type StreamHandler,
  UNPROCESSED,
} from "../../../base/net/net.ts";
import {
  type LinkOwner,
  type MovableStream,
  type MovedEnd,
  type MovedLink,
  NO_BYTES,
} from "../../../base/net/relay-state.ts";
import { CONTROL, type Control, readId, writeId } from "./control-frame.ts";
import { Receiver, type ReceiverDeps } from "./receiver.ts";
import { Redial, type RedialDeps, type RedialFailure } from "./redial.ts";
import type { Transport, TransportEvents } from "./transport.ts";

export interface ResumableStreamDeps extends ReceiverDeps, RedialDeps {
  /** Returns an unguessable id. */
  newId(): string;
  /** Called if a connection ended without an end frame. */
  onCut(): void;
  onResumed(): void;
  onNotResumed(reason: RedialFailure): void;
}

export type StreamOrigin = Pick<MovedLink, "peer" | "peerAddress" | "peerPort" | "target">;

/** If the peer has not sent the id after this many requests, the stream is not checkpointed. */
const ID_REQUESTS_MAX = 5;
/**
 * After a `decline`, up to this many calls of prepareMove() are skipped before the next `pause`.
 */
const SKIPS_MAX = 64;

export class ResumableStream implements MovableStream, TransportEvents {
  handler: StreamHandler = IGNORE;
  owner: LinkOwner | undefined;
  transport: Transport | undefined;
  readonly mesh: MeshPeer;
  readonly peerAddress: string;
  readonly peerPort: number;
  readonly #target: MeshTarget | undefined;
  readonly #deps: ResumableStreamDeps;
  readonly #receiver: Receiver;
  #id: string | undefined;
  #sent = 0;
  #ownEnd: MovedLink["ownEnd"] = "none";
  #isClosed = false;
  /** The error code, reported after the end that preceded it. */
  #pendingError: string | undefined;
  #redial: Redial | undefined;
  #isAnnounced = false;
  #isKept = false;
  /** True if this process wants to move the stream. */
  #isLeaving = false;
  /**
   * True for a tunnel whose client has sent no frame yet. That client may have half-closed before
   * the framing started.
   */
  #mayEndBare = false;
  /** True if one end cannot send frames, so the stream cannot move. */
  #isPinned = false;
  /** `due`: our ping or our pong is not sent yet. `sent`: our ping awaits its pong. */
  #ping: "none" | "due" | "sent" = "none";
  #idRequests = 0;
  #declines = 0;
  #skips = 0;

  constructor({ peer, peerAddress, peerPort, target }: StreamOrigin, deps: ResumableStreamDeps) {
    this.mesh = peer;
    this.peerAddress = peerAddress;
    this.peerPort = peerPort;
    this.#target = target;
    this.#deps = deps;
    this.#receiver = new Receiver(deps, this);
  }

  /** Starts a stream that follows the head of a 101. `hasEnded`: we had already half-closed. */
  beginTunnel(transport: Transport, hasEnded: boolean): void {
    this.transport = transport;
    this.#mayEndBare = this.#target === undefined;
    this.#isPinned = hasEnded;
    transport.isMute = hasEnded;
    if (hasEnded) this.#ownEnd = "sent";
  }

  /**
   * Restores the stream from a record. `transport` is the connection on which the peer requests to
   * resume. Call activate() or reset() next.
   */
  restore(moved: MovedLink, unread: Uint8Array, transport: Transport | undefined): void {
    this.#id = moved.id;
    this.#sent = moved.sent;
    this.#ownEnd = moved.ownEnd;
    this.#isAnnounced = moved.isAnnounced;
    this.#receiver.received = moved.received;
    this.#receiver.end = moved.hasPeerEnded ? "pending" : "none";
    this.#receiver.addToBacklog(unread);
    if (transport !== undefined) this.#attach(transport, false);
  }

  /** Called once the restored stream has its owner. */
  activate(): void {
    if (this.#isClosed) return;
    this.#receiver.catchUpSoon();
    const { transport } = this;
    if (transport === undefined) this.#detached();
    else {
      this.owner?.freeze();
      transport.send(CONTROL.accept);
      this.#greet(transport);
    }
  }

  get peerExpiry(): Stream["peerExpiry"] {
    return this.transport?.inner.peerExpiry;
  }
  get localEnd(): string | undefined {
    return this.transport?.inner.localEnd;
  }
  get isOpen(): boolean {
    return !this.#isClosed;
  }
  get #isComplete(): boolean {
    return this.#ownEnd === "sent" && this.#receiver.end !== "none";
  }

  // ---- Stream interface, for the owner

  write(bytes: Uint8Array, start: number, end: number): number {
    const { transport } = this;
    if (transport === undefined || this.#ownEnd !== "none") return 0;
    const written = transport.write(bytes, start, end);
    this.#sent += written;
    if (transport.isPausing) this.#deps.soon(() => this.#endPause());
    return written;
  }
  pause(): void {
    this.#receiver.pause();
  }
  resume(): void {
    this.#receiver.resume();
    if (this.#ping === "due") this.#sync();
  }

  ping(): void {
    if (this.#ping !== "none") return;
    this.#ping = "due";
    this.#sync();
  }
  get awaitsPong(): boolean {
    return this.#ping !== "none";
  }

  resetUnprocessed(): void {
    this.#shut();
    this.#takeTransport()?.endWith(CONTROL.unprocessed);
  }

  endWrite(): void {
    if (this.#isClosed || this.#ownEnd !== "none") return;
    this.#ownEnd = "due";
    this.#sync();
  }

  close(): void {
    if (this.transport?.isWritingFrame !== true) this.endWrite();
    if (this.#ownEnd === "sent") this.#takeTransport()?.finish();
    this.reset();
  }

  reset(): void {
    this.#shut();
    const transport = this.#takeTransport();
    if (transport === undefined) return;
    const mayPeerWait = transport.hasSentKept || transport.isPausing || !transport.isSettled;
    if (mayPeerWait) transport.abort();
    else transport.reset();
  }

  #shut(): void {
    this.#isClosed = true;
    this.#receiver.clear();
    this.#redial?.cancel();
    this.#redial = undefined;
  }

  #takeTransport(): Transport | undefined {
    const { transport } = this;
    this.transport = undefined;
    return transport;
  }

  // ---- moving to another process

  get canMove(): boolean {
    return !this.#isClosed && !this.#isPinned && this.#pendingError === undefined;
  }

  prepareMove(): boolean {
    this.#isLeaving = true;
    const { transport } = this;
    if (transport !== undefined && !transport.isPausing && this.#skips-- <= 0)
      this.#pauseTransport(transport);
    return transport === undefined;
  }

  moveOut(): MovedEnd {
    assert(this.transport === undefined, "a link moves while it has a connection");
    const unread = this.#receiver.takeBacklog();
    this.#shut();
    return { end: this.#record(this.#isAnnounced), unsent: NO_BYTES, unread };
  }

  checkpoint(): MovedLink | "later" | "never" {
    // A cross-network gateway resets connections when the host behind it dies, so there a reset
    // does not show that the host is alive.
    if (!this.canMove || this.#isComplete || this.#target?.crossNetwork !== undefined)
      return "never";
    const { transport } = this;
    if (transport?.isPausing === true || this.#receiver.hasBacklog) return "later";
    if (transport !== undefined) this.#sendId(transport);
    if (this.#id !== undefined) return this.#record(false);
    transport?.send(CONTROL.requestId);
    return ++this.#idRequests > ID_REQUESTS_MAX ? "never" : "later";
  }

  markCheckpointed(): void {
    this.#isKept = true;
    this.#sync();
  }

  #record(isAnnounced: boolean): MovedLink {
    const { mesh: peer, peerAddress, peerPort } = this;
    const ownEnd = this.#ownEnd === "sent" && !this.#isComplete ? "due" : this.#ownEnd;
    return {
      is: "link",
      id: this.#id ?? "",
      peer,
      peerAddress,
      peerPort,
      target: this.#target,
      sent: this.#sent,
      received: this.#receiver.received,
      ownEnd,
      isAnnounced,
      hasPeerEnded: this.#receiver.end !== "none",
    };
  }

  #sendId(transport: Transport): void {
    if (this.#target === undefined || transport.hasSentId) return;
    this.#id ??= this.#deps.newId();
    transport.hasSentId = true;
    transport.send(CONTROL.id, writeId(this.#id));
  }

  #pauseTransport(transport: Transport): void {
    this.owner?.freeze();
    this.#sendId(transport);
    transport.send(CONTROL.pause);
    transport.isPausing = true;
    this.#receiver.readAhead(transport);
  }

  #onPeerPause(transport: Transport): void {
    if (transport.isMute) return;
    const canResume = this.#target !== undefined || this.owner?.canPark === true;
    if (!transport.isPausing && !canResume) {
      transport.send(CONTROL.decline);
      return;
    }
    transport.hasPeerPaused = true;
    if (this.#target === undefined && this.#id === undefined) this.#fail("EPROTO");
    else if (!transport.isPausing) this.#pauseTransport(transport);
    this.#endPause();
  }

  #endPause(): void {
    const { transport } = this;
    if (transport === undefined || !transport.hasPeerPaused || !transport.isFlushed) return;
    this.#takeTransport()?.finish();
    this.#isAnnounced = true;
    this.#detached();
  }

  #declined(transport: Transport): void {
    transport.isPausing = false;
    transport.readsAhead = transport.hasSentStop;
    this.#skips = Math.min(SKIPS_MAX, 2 ** this.#declines++);
    this.#flowOn();
  }

  #detached(): void {
    if (this.#isComplete) return;
    if (this.#ownEnd === "sent") this.#ownEnd = "due"; // the frame may be lost, and a second one is harmless
    this.owner?.freeze();
    const [target, id = ""] = [this.#target, this.#id];
    if (target === undefined || (this.#isLeaving && this.owner?.canPark === true)) {
      this.#deps.soon(() => this.#park());
      return;
    }
    const offsets = { sent: this.#sent, received: this.#receiver.received };
    const link = { id, ...offsets, target, isAnnounced: this.#isAnnounced };
    this.#redial = new Redial(link, this.#deps, {
      onResumed: (transport) => {
        this.#redial = undefined;
        this.#attach(transport, true);
        this.#greet(transport);
        this.#flowOn();
      },
      onNotResumed: (reason) => {
        this.#deps.onNotResumed(reason);
        this.#fail("ECONNRESET");
      },
    });
  }

  #park(): void {
    if (this.#isClosed) return;
    if (this.owner?.canPark === true) this.owner.park();
    else this.#fail("ECONNRESET");
  }

  #attach(transport: Transport, isSettled: boolean): void {
    this.transport = transport;
    this.#ping = "none"; // the pong may be lost, and a peer that resumes has reached its app
    transport.events = this;
    transport.isSettled = isSettled;
    transport.isStopped = true;
    transport.hasSentId = true;
  }

  /** Sends the first frame of a resumed connection, which tells the peer whether it may send. */
  #greet(transport: Transport): void {
    transport.hasSentStop = this.#receiver.isBuffering;
    transport.readsAhead = transport.hasSentStop;
    transport.resume();
    transport.send(transport.hasSentStop ? CONTROL.stop : CONTROL.go);
    this.#deps.onResumed();
  }

  #flowOn(): void {
    this.#sync();
    this.owner?.thaw();
    this.onRoom();
  }

  /** Sends the control frames that the stream's state requires. */
  #sync(): void {
    const { transport } = this;
    if (transport === undefined || transport.isPausing || !transport.isSettled) return;
    if (this.#isKept && !transport.hasSentKept) {
      transport.hasSentKept = true;
      transport.send(CONTROL.resumable);
    }
    if (transport.hasSentStop && !this.#receiver.isBuffering) {
      transport.hasSentStop = false;
      transport.readsAhead = false;
      transport.send(CONTROL.go);
    }
    if (this.#ping === "due") this.#sendPing(transport);
    if (this.#ownEnd !== "due") return;
    this.#ownEnd = "sent";
    transport.sendEnd();
    if (!this.#isComplete) return;
    this.#takeTransport()?.finish();
    this.#deps.soon(() => this.#reportEnd());
  }

  #sendPing(transport: Transport): void {
    if (this.#target !== undefined) {
      this.#ping = "sent";
      transport.send(CONTROL.ping);
    } else if (!this.#receiver.isBuffering) {
      this.#ping = "none";
      transport.send(CONTROL.pong);
    }
  }

  // ---- events of the transport and the receiver

  onBytes(): void {
    this.#mayEndBare = false;
    const { transport } = this;
    if (transport === undefined || transport.isSettled) return;
    transport.isSettled = true;
    if (!transport.isPausing) this.#flowOn();
  }
  onPayload(bytes: Uint8Array, start: number, end: number): void {
    if (this.#receiver.end !== "none" || this.transport?.hasPeerPaused === true)
      this.#fail("EPROTO");
    else if (this.transport !== undefined) this.#receiver.take(this.transport, bytes, start, end);
  }
  deliver(bytes: Uint8Array, start: number, end: number): void {
    this.handler.onData(this, bytes, start, end);
  }
  onCaughtUp(): void {
    this.#sync();
    this.#reportEnd();
  }
  onRoom(): void {
    if (!this.#isClosed) this.handler.onWritable(this);
    this.#endPause();
  }

  onEndFrame(): void {
    if (this.#receiver.end === "none") this.#receiver.end = "pending";
    if (this.#isComplete) {
      this.#takeTransport()?.finish();
      this.owner?.thaw();
    }
    this.#reportEnd();
  }

  onControl(control: Control): void {
    const { transport } = this;
    const { kind } = control;
    if (transport === undefined) return;
    if (kind === CONTROL.stop) transport.isStopped = true;
    else if (kind === CONTROL.go) {
      transport.isStopped = false;
      this.onRoom();
    } else if (kind === CONTROL.resumable)
      transport.isPeerKept = this.#target?.crossNetwork === undefined;
    else if (kind === CONTROL.pause) this.#onPeerPause(transport);
    else if (kind === CONTROL.abort) this.#fail("ECONNRESET");
    else {
      const isAllowed =
        this.#target === undefined
          ? this.#takeFromDialler(control)
          : this.#takeFromAcceptor(transport, control);
      if (!isAllowed) this.#fail("EPROTO");
    }
  }

  /** Handles frames that only the dialling end may send. Returns false on a protocol error. */
  #takeFromDialler({ kind, body }: Control): boolean {
    if (kind === CONTROL.id && this.#id === undefined) this.#id = readId(body);
    else if (kind === CONTROL.ping) {
      this.#ping = "due";
      this.#sync();
    } else return false;
    return true;
  }

  /** Handles frames that only the accepting end may send. Returns false on a protocol error. */
  #takeFromAcceptor(transport: Transport, { kind }: Control): boolean {
    if (kind === CONTROL.requestId) {
      if (this.#target?.crossNetwork === undefined) this.#sendId(transport);
    } else if (kind === CONTROL.decline && transport.isPausing && !transport.hasPeerPaused)
      this.#declined(transport);
    else if (kind === CONTROL.pong && this.#ping === "sent") {
      this.#ping = "none";
      this.onRoom();
    } else if (kind === CONTROL.unprocessed && this.#receiver.received === 0)
      this.#fail(UNPROCESSED);
    else return false;
    return true;
  }

  onBreak(code: string | undefined): void {
    const { transport } = this;
    if (transport === undefined) return;
    if (code === undefined && this.#mayEndBare) {
      this.#isPinned = true;
      if (transport.isPausing) this.#declined(transport);
      this.onEndFrame();
    } else if (this.#mayWait(transport, code)) {
      this.#takeTransport()?.reset();
      if (transport.isSettled) this.#isAnnounced = transport.hasPeerPaused;
      this.#detached();
    } else if (code !== undefined) this.#fail(code);
    else if (this.#receiver.end === "none") {
      this.#deps.onCut();
      this.#fail("ECONNRESET");
    }
  }

  /**
   * True if it is worth waiting for a resumption. A timeout means that the peer's host is gone, and
   * is reported at once. A reset or FIN comes from a live kernel.
   */
  #mayWait(transport: Transport, code: string | undefined): boolean {
    const isHostAlive = code === undefined || code === "ECONNRESET" || code === "EPIPE";
    const isExpected = transport.isPeerKept || transport.hasPeerPaused || !transport.isSettled;
    const canResume = this.#id !== undefined && !this.#isPinned;
    return (
      isHostAlive && isExpected && canResume && !(transport.isSettled && transport.isMissingBytes)
    );
  }

  #fail(code: string): void {
    this.#takeTransport()?.reset();
    if (this.#isClosed) return;
    this.#pendingError = code;
    if (this.#receiver.end !== "pending") this.#die(code);
    else this.#reportEnd();
  }

  #reportEnd(): void {
    const receiver = this.#receiver;
    if (this.#isClosed || receiver.end === "none") return;
    if (receiver.end === "pending") {
      if (receiver.isBuffering) return;
      receiver.end = "delivered";
      if (this.#ownEnd !== "sent") this.handler.onEnd(this);
    }
    if (this.#isClosed) return;
    if (this.#ownEnd === "sent") {
      this.#shut();
      this.handler.onClose(this, { is: "ended" });
    } else if (this.#pendingError !== undefined) this.#die(this.#pendingError);
  }

  #die(code: string): void {
    this.#shut();
    this.handler.onClose(this, { is: "failed", code });
  }
}
