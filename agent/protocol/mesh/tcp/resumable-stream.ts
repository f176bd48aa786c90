// A byte stream between two agents that outlives its TLS connection (docs/decisions/0073-resumed-connections.md). No byte is sent twice:
// both ends pause and read to the other's pause, and a new connection continues only if all offsets agree.
//
//   attached --both paused, or a kept peer's connection was reset--> detached --resumed--> attached
//       |                                                               \--moveOut()--> a record; another link continues it
//       \--both directions ended--> complete: it needs no connection, and shows its backlog
//
// The end that dialled resumes in place. The end that accepted parks its relay, because the new connection may reach any thread.
import { assert } from "../../../base/assert.ts";
import {
  IGNORE,
  type MeshPeer,
  type MeshTarget,
  type StreamHandler,
} from "../../../base/net/net.ts";
import {
  type LinkOwner,
  type MovableStream,
  type MovedEnd,
  type MovedLink,
  NO_BYTES,
} from "../../../base/net/relay-state.ts";
import { CONTROL, type Control, readId, writeId } from "./control-frame.ts";
import { Inflow, type InflowDeps } from "./receiver.ts";
import { Redial, type RedialDeps, type RedialFailure } from "./redial.ts";
import type { Wire, WireEvents } from "./transport.ts";

export interface LinkDeps extends InflowDeps, RedialDeps {
  /** Unguessable. */
  newId(): string;
  /** A connection ended without an end frame. */
  onCut(): void;
  onResumed(): void;
  onNotResumed(reason: RedialFailure): void;
}

export type LinkOrigin = Pick<MovedLink, "peer" | "peerAddress" | "peerPort" | "target">;

/** A peer that does not tell the id within so many requests does not want the link kept. */
const ASKS_MAX = 5;
/** After a `decline`, up to so many calls of prepareMove() pass before the next `pause`. */
const SKIPS_MAX = 64;

export class Link implements MovableStream, WireEvents {
  handler: StreamHandler = IGNORE;
  owner: LinkOwner | undefined;
  wire: Wire | undefined;
  readonly mesh: MeshPeer;
  readonly peerAddress: string;
  readonly peerPort: number;
  readonly #target: MeshTarget | undefined;
  readonly #deps: LinkDeps;
  readonly #inflow: Inflow;
  #id: string | undefined;
  #sent = 0;
  #ownEnd: MovedLink["ownEnd"] = "none";
  #isClosed = false;
  /** Reported after the end that came before it. */
  #death: string | undefined;
  #redial: Redial | undefined;
  #isAnnounced = false;
  #isKept = false;
  /** This process wants to move it. */
  #isLeaving = false;
  /** A tunnel from whose client no frame has come. That client may have ended its direction before the frames began. */
  #mayEndBare = false;
  /** One end can send no frames. */
  #isPinned = false;
  #asks = 0;
  #declines = 0;
  #skips = 0;

  constructor({ peer, peerAddress, peerPort, target }: LinkOrigin, deps: LinkDeps) {
    this.mesh = peer;
    this.peerAddress = peerAddress;
    this.peerPort = peerPort;
    this.#target = target;
    this.#deps = deps;
    this.#inflow = new Inflow(deps, this);
  }

  /** For a link that begins behind the head of a 101. `hasEnded`: our direction ended before. */
  beginTunnel(wire: Wire, hasEnded: boolean): void {
    this.wire = wire;
    this.#mayEndBare = this.#target === undefined;
    this.#isPinned = hasEnded;
    wire.isMute = hasEnded;
    if (hasEnded) this.#ownEnd = "sent";
  }

  /** Continues a record. `wire`: the connection by which the peer asks to resume. goOn() follows, or reset(). */
  restore(moved: MovedLink, unread: Uint8Array, wire: Wire | undefined): void {
    this.#id = moved.id;
    this.#sent = moved.sent;
    this.#ownEnd = moved.ownEnd;
    this.#isAnnounced = moved.isAnnounced;
    this.#inflow.received = moved.received;
    this.#inflow.end = moved.hasPeerEnded ? "held" : "none";
    this.#inflow.hold(unread);
    if (wire !== undefined) this.#attach(wire, false);
  }

  /** The restored link has its owner. */
  goOn(): void {
    if (this.#isClosed) return;
    this.#inflow.catchUpSoon();
    const { wire } = this;
    if (wire === undefined) this.#detached();
    else {
      this.owner?.freeze();
      wire.send(CONTROL.accept);
      this.#greet(wire);
    }
  }

  get localEnd(): string | undefined {
    return this.wire?.inner.localEnd;
  }
  get isOpen(): boolean {
    return !this.#isClosed;
  }
  get #isComplete(): boolean {
    return this.#ownEnd === "sent" && this.#inflow.end !== "none";
  }

  // ---- calls of the owner

  write(bytes: Uint8Array, start: number, end: number): number {
    const { wire } = this;
    if (wire === undefined || this.#ownEnd !== "none") return 0;
    const taken = wire.write(bytes, start, end);
    this.#sent += taken;
    if (wire.isPausing) this.#deps.soon(() => this.#endPause());
    return taken;
  }
  pause(): void {
    this.#inflow.pause();
  }
  resume(): void {
    this.#inflow.resume();
  }

  endWrite(): void {
    if (this.#isClosed || this.#ownEnd !== "none") return;
    this.#ownEnd = "due";
    this.#sync();
  }

  close(): void {
    if (this.wire?.isWritingFrame !== true) this.endWrite();
    if (this.#ownEnd === "sent") this.#takeWire()?.finish();
    this.reset();
  }

  reset(): void {
    this.#shut();
    const wire = this.#takeWire();
    if (wire === undefined) return;
    const mayPeerWait = wire.hasToldKept || wire.isPausing || !wire.isSettled;
    if (mayPeerWait) wire.abort();
    else wire.reset();
  }

  #shut(): void {
    this.#isClosed = true;
    this.#inflow.clear();
    this.#redial?.cancel();
    this.#redial = undefined;
  }

  #takeWire(): Wire | undefined {
    const { wire } = this;
    this.wire = undefined;
    return wire;
  }

  // ---- moving

  get canMove(): boolean {
    return !this.#isClosed && !this.#isPinned && this.#death === undefined;
  }

  prepareMove(): boolean {
    this.#isLeaving = true;
    const { wire } = this;
    if (wire !== undefined && !wire.isPausing && this.#skips-- <= 0) this.#pauseWire(wire);
    return wire === undefined;
  }

  moveOut(): MovedEnd {
    assert(this.wire === undefined, "a link moves while it has a connection");
    const unread = this.#inflow.takeBacklog();
    this.#shut();
    return { end: this.#record(this.#isAnnounced), unsent: NO_BYTES, unread };
  }

  describeKept(): MovedLink | "later" | "never" {
    // A gateway between networks resets connections when the host behind it dies, so a reset proves nothing there.
    if (!this.canMove || this.#isComplete || this.#target?.far !== undefined) return "never";
    const { wire } = this;
    if (wire?.isPausing === true || this.#inflow.hasBacklog) return "later";
    if (wire !== undefined) this.#tellId(wire);
    if (this.#id !== undefined) return this.#record(false);
    wire?.send(CONTROL.askId);
    return ++this.#asks > ASKS_MAX ? "never" : "later";
  }

  markKept(): void {
    this.#isKept = true;
    this.#sync();
  }

  #record(isAnnounced: boolean): MovedLink {
    const { mesh: peer, peerAddress, peerPort } = this;
    const ownEnd = this.#ownEnd === "sent" && !this.#isComplete ? "due" : this.#ownEnd;
    return {
      is: "link",
      ...{ id: this.#id ?? "", peer, peerAddress, peerPort, target: this.#target },
      ...{ sent: this.#sent, received: this.#inflow.received, ownEnd, isAnnounced },
      hasPeerEnded: this.#inflow.end !== "none",
    };
  }

  #tellId(wire: Wire): void {
    if (this.#target === undefined || wire.hasToldId) return;
    this.#id ??= this.#deps.newId();
    wire.hasToldId = true;
    wire.send(CONTROL.id, writeId(this.#id));
  }

  #pauseWire(wire: Wire): void {
    this.owner?.freeze();
    this.#tellId(wire);
    wire.send(CONTROL.pause);
    wire.isPausing = true;
    this.#inflow.readAhead(wire);
  }

  #heardPause(wire: Wire): void {
    if (wire.isMute) return;
    const canResume = this.#target !== undefined || this.owner?.canPark === true;
    if (!wire.isPausing && !canResume) {
      wire.send(CONTROL.decline);
      return;
    }
    wire.hasPeerPaused = true;
    if (this.#target === undefined && this.#id === undefined) this.#fail("EPROTO");
    else if (!wire.isPausing) this.#pauseWire(wire);
    this.#endPause();
  }

  #endPause(): void {
    const { wire } = this;
    if (wire === undefined || !wire.hasPeerPaused || !wire.isFlushed) return;
    this.#takeWire()?.finish();
    this.#isAnnounced = true;
    this.#detached();
  }

  #declined(wire: Wire): void {
    wire.isPausing = false;
    wire.readsAhead = wire.hasToldStop;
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
    const offsets = { sent: this.#sent, received: this.#inflow.received };
    const link = { id, ...offsets, target, isAnnounced: this.#isAnnounced };
    this.#redial = new Redial(link, this.#deps, {
      onResumed: (wire) => {
        this.#redial = undefined;
        this.#attach(wire, true);
        this.#greet(wire);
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

  #attach(wire: Wire, isSettled: boolean): void {
    this.wire = wire;
    wire.events = this;
    wire.isSettled = isSettled;
    wire.isStopped = true;
    wire.hasToldId = true;
  }

  /** The first frame on a resumed connection tells whether the peer may send. */
  #greet(wire: Wire): void {
    wire.hasToldStop = this.#inflow.isHolding;
    wire.readsAhead = wire.hasToldStop;
    wire.resume();
    wire.send(wire.hasToldStop ? CONTROL.stop : CONTROL.go);
    this.#deps.onResumed();
  }

  #flowOn(): void {
    this.#sync();
    this.owner?.thaw();
    this.onRoom();
  }

  /** Sends the frames that the link's state calls for. */
  #sync(): void {
    const { wire } = this;
    if (wire === undefined || wire.isPausing || !wire.isSettled) return;
    if (this.#isKept && !wire.hasToldKept) {
      wire.hasToldKept = true;
      wire.send(CONTROL.kept);
    }
    if (wire.hasToldStop && !this.#inflow.isHolding) {
      wire.hasToldStop = false;
      wire.readsAhead = false;
      wire.send(CONTROL.go);
    }
    if (this.#ownEnd !== "due") return;
    this.#ownEnd = "sent";
    wire.sendEnd();
    if (!this.#isComplete) return;
    this.#takeWire()?.finish();
    this.#deps.soon(() => this.#tellEnd());
  }

  // ---- events of the wire and the inflow

  onBytes(): void {
    this.#mayEndBare = false;
    const { wire } = this;
    if (wire === undefined || wire.isSettled) return;
    wire.isSettled = true;
    if (!wire.isPausing) this.#flowOn();
  }
  onPayload(bytes: Uint8Array, start: number, end: number): void {
    if (this.#inflow.end !== "none" || this.wire?.hasPeerPaused === true) this.#fail("EPROTO");
    else if (this.wire !== undefined) this.#inflow.take(this.wire, bytes, start, end);
  }
  show(bytes: Uint8Array, start: number, end: number): void {
    this.handler.onData(this, bytes, start, end);
  }
  onCaughtUp(): void {
    this.#sync();
    this.#tellEnd();
  }
  onRoom(): void {
    if (!this.#isClosed) this.handler.onWritable(this);
    this.#endPause();
  }

  onEndFrame(): void {
    if (this.#inflow.end === "none") this.#inflow.end = "held";
    if (this.#isComplete) {
      this.#takeWire()?.finish();
      this.owner?.thaw();
    }
    this.#tellEnd();
  }

  onControl(control: Control): void {
    const { wire } = this;
    const { kind } = control;
    if (wire === undefined) return;
    if (kind === CONTROL.stop) wire.isStopped = true;
    else if (kind === CONTROL.go) {
      wire.isStopped = false;
      this.onRoom();
    } else if (kind === CONTROL.kept) wire.isPeerKept = this.#target?.far === undefined;
    else if (kind === CONTROL.pause) this.#heardPause(wire);
    else if (kind === CONTROL.abort) this.#fail("ECONNRESET");
    else if (!this.#takeOneWay(wire, control)) this.#fail("EPROTO");
  }

  /** Frames that only one of the two ends sends. False: this one is out of place. */
  #takeOneWay(wire: Wire, { kind, body }: Control): boolean {
    if (this.#target === undefined) {
      if (kind !== CONTROL.id || this.#id !== undefined) return false;
      this.#id = readId(body);
    } else if (kind === CONTROL.askId) {
      if (this.#target.far === undefined) this.#tellId(wire);
    } else if (kind === CONTROL.decline && wire.isPausing && !wire.hasPeerPaused)
      this.#declined(wire);
    else return false;
    return true;
  }

  onBreak(code: string | undefined): void {
    const { wire } = this;
    if (wire === undefined) return;
    if (code === undefined && this.#mayEndBare) {
      this.#isPinned = true;
      if (wire.isPausing) this.#declined(wire);
      this.onEndFrame();
    } else if (this.#mayWait(wire, code)) {
      this.#takeWire()?.reset();
      if (wire.isSettled) this.#isAnnounced = wire.hasPeerPaused;
      this.#detached();
    } else if (code !== undefined) this.#fail(code);
    else if (this.#inflow.end === "none") {
      this.#deps.onCut();
      this.#fail("ECONNRESET");
    }
  }

  /** A timeout means that the peer's host is gone, and is reported at once. A reset or an end comes from a kernel that is alive. */
  #mayWait(wire: Wire, code: string | undefined): boolean {
    const isHostAlive = code === undefined || code === "ECONNRESET" || code === "EPIPE";
    const isExpected = wire.isPeerKept || wire.hasPeerPaused || !wire.isSettled;
    const canResume = this.#id !== undefined && !this.#isPinned;
    return isHostAlive && isExpected && canResume && !(wire.isSettled && wire.isMissingBytes);
  }

  #fail(code: string): void {
    this.#takeWire()?.reset();
    if (this.#isClosed) return;
    this.#death = code;
    if (this.#inflow.end !== "held") this.#die(code);
    else this.#tellEnd();
  }

  #tellEnd(): void {
    const inflow = this.#inflow;
    if (this.#isClosed || inflow.end === "none") return;
    if (inflow.end === "held") {
      if (inflow.isHolding) return;
      inflow.end = "told";
      if (this.#ownEnd !== "sent") this.handler.onEnd(this);
    }
    if (this.#isClosed) return;
    if (this.#ownEnd === "sent") {
      this.#shut();
      this.handler.onClose(this, { is: "ended" });
    } else if (this.#death !== undefined) this.#die(this.#death);
  }

  #die(code: string): void {
    this.#shut();
    this.handler.onClose(this, { is: "failed", code });
  }
}
