// Plain TCP streams on our epoll loop. Each is edge-triggered and registered once. Data is read
// into the arena and delivered to the handler from there.
//
//   connecting --EPOLLOUT--> open --recv 0--> read side ended --endWrite()--> both ended --> closed
//        \--SO_ERROR--> closed (connect_failed)        any error --> closed (failed)
//   open --close()--> closing, while written bytes are still unsent --> closed
//
// If the loop has a batch (agent/os/loop/io-batch.ts), small messages are sent and received
// together with those of other streams. write() then accepts a whole message. Bytes that the kernel
// does not accept are buffered here, even after close(), like the kernel's own buffer.
// A peer that responds early and resets leaves its response in our receive queue. Errors are
// therefore reported only after all received data has been read.

import { NO_BYTES } from "#agent/base/bytes.ts";
import type { CloseReason, StreamHandler } from "#agent/base/net/net.ts";
import { EDIT_HEADROOM, READ_BYTES_MIN } from "#agent/base/net/net.ts";
import type { BytesAtReset, SocketControl } from "#agent/base/net/stream-capabilities.ts";
import { BUFFER_BYTES_MIN } from "#agent/base/net/window-budget.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { MovableStream, MovedEnd, MovedSocket } from "#agent/contracts/mesh/relay-state.ts";
import {
  BATCHED_BYTES_MAX,
  type Receiver,
  type Sender,
  SLOT_BYTES,
} from "#agent/os/loop/io-batch.ts";
import {
  type Loop,
  RECEIVE_AT,
  SCRATCH_AT,
  SCRATCH_BYTES,
  type Watcher,
} from "#agent/os/loop/loop.ts";
import {
  bytesAtClose,
  endShared,
  readCounters,
  resetShared,
  setResetByDefault,
  unackedBytes,
  unreadBytes,
} from "#agent/os/loop/shared-socket.ts";
import {
  endsOf,
  liftSendLimit,
  localEndText,
  setOption,
  setResetOnClose,
  takeError,
} from "#agent/os/loop/socket.ts";
import { NOT_RUN } from "#agent/os/loop/uring.ts";
import { unreadBytesAt } from "#agent/os/netlink/socket-owner.ts";
import {
  EAGAIN,
  EPOLLERR,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLPRI,
  EPOLLRDHUP,
  errnoName,
  MSG_MORE,
  MSG_NOSIGNAL,
  MSG_OOB,
  SHUT_WR,
  SOL_TCP,
  TCP_NOTSENT_LOWAT,
} from "#agent/os/sys/libc.ts";
import { TcpLiveness } from "./tcp-liveness.ts";
import { nextInput } from "./urgent-data.ts";

/**
 * Read size. It bounds the bytes buffered per connection when the other side is slow. With the
 * headers of frames and TLS records, it fits into one 64 KiB segment of the kernel.
 */
const READ_BYTES = 64_000;
/**
 * A transfer may queue this many reads in the kernel. Linux would allow each stalled reader 4 MiB, and
 * a few hundred of them would exhaust the TCP memory of the whole host.
 */
const UNSENT_READS_MAX = 8;
/** Maximum consecutive reads of one socket before other sockets and the runtime are served. */
const READS_MAX = 4;
/** How long unsent bytes may linger after close(). */
const LINGER_MAX_MS = 30_000;
/**
 * Bytes outside the arena are copied here before they are sent. It is the end of the scratch
 * region, which the data path does not use.
 */
const COPY_BYTES = 65_536;
const COPY_AT = SCRATCH_AT + SCRATCH_BYTES - COPY_BYTES;
/** End of the scratch region available to the data path. */
export const SCRATCH_END = COPY_AT;
const INPUT_EVENTS = EPOLLIN | EPOLLRDHUP | EPOLLHUP | EPOLLERR;
const POISON = 0xdb;
/**
 * Test builds overwrite delivered bytes as soon as the handler returns, to expose retained
 * references.
 */
const isPoisoned = process.env["IRONMESH_POISON"] === "1";

/** State that only a few streams need, allocated on demand. */
interface RareState {
  /** Accepted by write(), but not yet by the kernel. */
  unsent: Uint8Array | undefined;
  /** Received in a batch, after another stream's event had paused this one. */
  undelivered: Uint8Array | undefined;
  /** The errno of the write that failed. That write consumed the socket's error. */
  sendError: number;
  /** endWrite() was called. FIN follows once everything is sent. */
  isEnding: boolean;
  /** TCP_NOTSENT_LOWAT, or 0. */
  unsentBytesMax: number;
  /** The bytes that the handler can process in one time slice. */
  readBytesMax: number;
  /** The peer has sent urgent data, so a short read no longer shows an empty queue. */
  hasReceivedUrgent: boolean;
  /** The number of bytes to write before an urgent one. */
  bytesBeforeUrgent: number | undefined;
  /**
   * `guarded`: the kernel resets the socket unless we close it normally. `shared`: another process
   * may also hold a copy.
   */
  closeMode: "plain" | "guarded" | "shared";
  /** Cached, because an access log reads it for each request. */
  localEnd: string | undefined;
  liveness: TcpLiveness | undefined;
}

/**
 * Every idle connection has one of these, so add no fields: the 12 exactly fill the runtime's
 * 112-byte size class.
 */
export class TcpStream implements MovableStream, SocketControl, Watcher, Receiver, Sender {
  handler: StreamHandler;
  readonly fd: number;
  readonly #loop: Loop;
  /**
   * No events are delivered in `closing` and `closed`. Once `closed`, the fd number may soon be
   * reused.
   */
  #state: "connecting" | "open" | "closing" | "closed";
  /**
   * `alone`: the last read filled a batch slot, so the next read is made separately, with a larger
   * buffer.
   */
  #reading: "shared" | "alone" | "paused" = "shared";
  /** `queued`: a message waits in the loop's batch. `blocked`: waiting for EPOLLOUT. */
  #writing: "free" | "queued" | "blocked" | "failed" = "free";
  /** The kernel has, or may have, unread data. */
  #isReadable = false;
  /** The peer's half-close: first announced by an epoll event, then delivered to the handler. */
  #peerEnd: "none" | "announced" | "delivered" = "none";
  /** EPOLLERR was received. */
  #hasError = false;
  #isQueued = false;
  #rare: RareState | undefined;
  peerAddress: string;
  peerPort: number;

  constructor(
    loop: Loop,
    fd: number,
    handler: StreamHandler,
    peer: { address: string; port: number },
    isConnecting: boolean,
  ) {
    this.#loop = loop;
    this.fd = fd;
    this.handler = handler;
    this.peerAddress = peer.address;
    this.peerPort = peer.port;
    this.#state = isConnecting ? "connecting" : "open";
    loop.watch(fd, this);
    loop.groups.follow(fd);
  }

  setGroup(group: SchedulingGroup): void {
    if (!this.#isOver) this.#loop.groups.assign(this.fd, group);
  }

  get localEnd(): string | undefined {
    if (!this.isOpen) return undefined;
    this.#rareState.localEnd ??= localEndText(this.#loop, this.fd);
    return this.#rareState.localEnd;
  }
  get isOpen(): boolean {
    return this.#state === "open";
  }

  get socket(): SocketControl {
    return this;
  }

  get liveness(): TcpLiveness | undefined {
    if (!this.isOpen) return undefined;
    this.#rareState.liveness ??= new TcpLiveness(this.#loop, this.fd);
    return this.#rareState.liveness;
  }

  get hasUnread(): boolean {
    return this.#isReadable || (this.#loop.groups.waitingEvents(this.fd) & INPUT_EVENTS) !== 0;
  }

  get mesh(): undefined {
    return undefined;
  }

  get #isOver(): boolean {
    return this.#state === "closed" || this.#state === "closing";
  }

  // ---- events

  onReady(events: number): void {
    if (this.#isOver) {
      if (this.#state === "closing") this.#sendUnsent();
      return;
    }
    this.#isQueued = false;
    // A waiting event will read. A read before it would make its bits describe other bytes.
    if (events === 0 && this.#loop.groups.waitingEvents(this.fd) !== 0) return;
    if (this.#state === "connecting" && !this.#finishConnect(events)) return;
    if ((events & EPOLLOUT) !== 0 && this.#writing === "blocked") {
      this.#becomeWritable();
      if (this.#isOver) return;
    }
    this.#onInput(events);
  }

  #onInput(events: number): void {
    if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) !== 0 && this.#peerEnd === "none") {
      this.#peerEnd = "announced";
    }
    if ((events & EPOLLERR) !== 0) this.#hasError = true;
    if ((events & INPUT_EVENTS) !== 0) this.#isReadable = true;
    if ((events & EPOLLPRI) !== 0) this.#rareState.hasReceivedUrgent = true;
    if (this.#isReadable && this.#reading !== "paused") this.#read((events & EPOLLIN) !== 0);
  }

  receiverFor(events: number): Receiver | undefined {
    if (this.#state !== "open" || this.#reading !== "shared" || this.#isReadable) return undefined;
    if (this.#readBytesMax < SLOT_BYTES) return undefined;
    const isPlain =
      events === EPOLLIN || (events === (EPOLLIN | EPOLLOUT) && this.#writing !== "blocked");
    return isPlain ? this : undefined;
  }

  onReceived(at: number, result: number): void {
    if (this.#isOver) return;
    this.#loop.scheduler.enter(this.#loop.groups.of(this.fd));
    if (result === NOT_RUN || (result === 0 && this.#reading === "paused")) {
      this.#isReadable = true;
      this.#queue();
    } else if (result <= 0) this.#onEmptyRead(-result);
    else if (this.#reading === "paused") this.#bufferUndelivered(at, result);
    else {
      this.#isReadable = result === SLOT_BYTES;
      if (this.#isReadable) this.#reading = "alone";
      this.#deliver(at, result);
      if (this.#isReadable) this.#read();
    }
  }

  /** Returns whether the stream is now open. */
  #finishConnect(events: number): boolean {
    if ((events & (EPOLLOUT | EPOLLERR | EPOLLHUP)) === 0) return false;
    // The server may have responded and reset already.
    const isSound =
      (events & (EPOLLERR | EPOLLHUP)) === 0 || unreadBytes(this.#loop.scratch, this.fd) > 0;
    const failure = isSound ? undefined : takeError(this.#loop, this.fd);
    if (failure !== undefined) {
      this.#end({ is: "connect_failed", code: failure });
      return false;
    }
    this.#state = "open";
    const hasTried = this.#writing === "blocked";
    this.#writing = "free";
    this.handler.onOpen(this);
    if (hasTried && !this.#isOver) this.handler.onWritable(this);
    return !this.#isOver;
  }

  #becomeWritable(): void {
    if (!this.#sendUnsent()) return;
    this.#writing = "free";
    this.handler.onWritable(this);
  }

  // ---- reading

  /** `isAnnounced`: an event has just reported input. */
  #read(isAnnounced = false): void {
    this.#deliverBuffered();
    for (let reads = 0; reads < READS_MAX; reads++) {
      if (this.#reading === "paused" || this.#isOver) return;
      const isOrdinary = this.#isNextOrdinary(isAnnounced && reads === 0);
      if (!(isOrdinary ? this.#readOnce() : this.#pollAndRead())) return;
      if (this.#loop.scheduler.isSliceUsed) break;
    }
    this.#queue();
  }

  /** An event reports all urgent data before it, and none can follow the peer's FIN. */
  #isNextOrdinary(isAnnounced: boolean): boolean {
    if (this.#rare?.hasReceivedUrgent === true) return false;
    return isAnnounced || this.#peerEnd !== "none";
  }

  /** Like #readOnce(), if the next byte may be urgent. */
  #pollAndRead(): boolean {
    const { libc, arena, scratch } = this.#loop;
    const next = nextInput(scratch, this.fd);
    if (next === "nothing") {
      this.#onEmptyRead(EAGAIN);
      return false;
    }
    if (next === "urgent") {
      if (this.handler.onUrgent === undefined) {
        libc.recv(this.fd, arena.base + RECEIVE_AT, 1, 0);
        return true;
      }
      this.handler.onUrgent(this, 0);
      if (this.#reading === "paused" || this.#isOver) return false;
    }
    return this.#readOnce();
  }

  /** Returns whether there may be more to read. */
  #readOnce(): boolean {
    const { libc, arena, budget } = this.#loop;
    const bytesMax = Math.min(this.#readBytesMax, budget.bufferBytesMax);
    const count = libc.recv(this.fd, arena.base + RECEIVE_AT, bytesMax, 0);
    if (count <= 0) {
      this.#onEmptyRead(count === 0 ? 0 : this.#loop.errno());
      return false;
    }
    this.#reading = count < SLOT_BYTES ? "shared" : "alone";
    // A short read empties the queue, and later data causes a new edge. The exceptions are a FIN
    // that came with the data, and a failed write to report after all reads. The flag is set before
    // delivery, because the handler may read it.
    const isMore = count === bytesMax || this.#peerEnd !== "none" || this.#writing === "failed";
    this.#isReadable &&= isMore || this.#rare?.hasReceivedUrgent === true;
    this.#deliver(RECEIVE_AT, count);
    return this.#isReadable;
  }

  #deliver(at: number, count: number): void {
    const { arena, scheduler } = this.#loop;
    const isTimed = scheduler.isContended && count >= READ_BYTES_MIN;
    const startMs = isTimed ? this.#loop.preciseMs() : 0;
    this.#rare?.liveness?.onRead();
    this.handler.onData(this, arena.bytes, at, at + count);
    if (isPoisoned) arena.bytes.fill(POISON, at, at + count + EDIT_HEADROOM);
    if (isTimed) this.#fitReads(count, scheduler.unitsPerSlice(count, startMs));
  }

  get #readBytesMax(): number {
    return this.#loop.scheduler.isContended ? (this.#rare?.readBytesMax ?? READ_BYTES) : READ_BYTES;
  }

  #fitReads(count: number, bytesPerSlice: number): void {
    if (this.#isOver || (this.#rare === undefined && bytesPerSlice >= count)) return;
    this.#rareState.readBytesMax = Math.max(READ_BYTES_MIN, Math.min(READ_BYTES, bytesPerSlice));
  }

  #bufferUndelivered(at: number, count: number): void {
    this.#rareState.undelivered = this.#loop.arena.bytes.slice(at, at + count);
    this.#isReadable = true; // so that resume() reads
  }

  #deliverBuffered(): void {
    const undelivered = this.#rare?.undelivered;
    if (undelivered === undefined) return;
    this.#rareState.undelivered = undefined;
    this.#loop.arena.bytes.set(undelivered, RECEIVE_AT);
    this.#deliver(RECEIVE_AT, undelivered.length);
  }

  /** `code`: 0 for the end of the stream, else an errno. */
  #onEmptyRead(code: number): void {
    this.#isReadable = false;
    if (code === 0 && this.#writing !== "failed") {
      const wasDelivered = this.#peerEnd === "delivered";
      this.#peerEnd = "delivered";
      if (!wasDelivered) this.handler.onEnd(this);
      if (wasDelivered || this.#hasError) this.#checkForReset();
    } else if (code !== 0 && code !== EAGAIN) this.#end({ is: "failed", code: errnoName(code) });
    else if (this.#writing === "failed")
      this.#end({ is: "failed", code: errnoName(this.#rareState.sendError) });
  }

  /** After a FIN, only an epoll event signals a reset. recv() keeps returning end of stream. */
  #checkForReset(): void {
    if (this.#isOver) return;
    const failure = takeError(this.#loop, this.fd);
    if (failure !== undefined) this.#end({ is: "failed", code: failure });
  }

  #queue(): void {
    if (this.#isQueued || this.#isOver) return;
    this.#isQueued = true;
    this.#loop.again(this, this.#loop.groups.of(this.fd));
  }

  pause(): void {
    this.#reading = "paused";
  }
  resume(): void {
    if (this.#reading !== "paused") return;
    this.#reading = "alone";
    if (this.#isReadable) this.#queue();
  }

  // ---- writing

  markUrgent(afterBytes: number): void {
    // Not every kernel has urgent data for unix sockets.
    if (!this.peerAddress.startsWith("unix:")) this.#rareState.bytesBeforeUrgent = afterBytes;
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    const rare = this.#rare;
    rare?.liveness?.onWrite();
    const before = rare?.bytesBeforeUrgent;
    if (rare === undefined || before === undefined) return this.#write(bytes, start, end);
    const count = before === 0 ? 0 : this.#write(bytes, start, Math.min(end, start + before));
    rare.bytesBeforeUrgent = before - count;
    const at = start + count;
    if (count < before || at === end || !this.#sendUrgent(bytes[at] as number)) return count;
    rare.bytesBeforeUrgent = undefined;
    return count + 1 + (at + 1 < end ? this.#write(bytes, at + 1, end) : 0);
  }

  /** Sends the byte alone, because a partial send would make another byte urgent. */
  #sendUrgent(byte: number): boolean {
    if (this.#writing === "queued") this.#loop.batch?.run();
    if (!this.isOpen || this.#writing !== "free") return false;
    this.#loop.arena.bytes[COPY_AT] = byte;
    return this.#send(COPY_AT, 1, MSG_NOSIGNAL | MSG_OOB) === 1;
  }

  #write(bytes: Uint8Array, start: number, end: number): number {
    if (this.#isOver || this.#writing === "failed" || this.#writing === "blocked") return 0;
    if (this.#state === "connecting") {
      this.#writing = "blocked";
      return 0;
    }
    const { batch, groups } = this.#loop;
    groups.follow(this.fd);
    const isQueued = this.#writing === "queued";
    // The rest of a batched write would wait outside the budget.
    const isTransfer = end - start >= BUFFER_BYTES_MIN / 2 && this.#limitUnsent(end - start);
    if (batch !== undefined && end - start <= BATCHED_BYTES_MAX && !isTransfer) {
      if (batch.queue(this, isQueued, bytes, start, end)) {
        this.#writing = "queued";
        return end - start;
      }
    } else if (!isQueued) return this.#writeAlone(bytes, start, end);
    batch?.run();
    return this.#write(bytes, start, end); // the batch is empty now, so this succeeds unless the stream became blocked
  }

  /** Returns false, and does nothing, for a write that is small for the current budget. */
  #limitUnsent(writeBytes: number): boolean {
    const { bufferBytesMax } = this.#loop.budget;
    if (writeBytes < bufferBytesMax / 4) return false;
    const bytes = UNSENT_READS_MAX * bufferBytesMax;
    if (bytes !== this.#rareState.unsentBytesMax)
      setOption(this.#loop, this.fd, SOL_TCP, TCP_NOTSENT_LOWAT, bytes);
    this.#rareState.unsentBytesMax = bytes;
    return true;
  }

  /** With MSG_MORE, the shutdown() in onSent() sends the last bytes and the FIN in one packet. */
  get sendFlags(): number {
    return this.isOpen && this.#rare?.isEnding === true ? MSG_NOSIGNAL | MSG_MORE : MSG_NOSIGNAL;
  }

  onSent(at: number, length: number, result: number): void {
    if (this.#state === "closed") return; // reset meanwhile
    this.#writing = "free";
    if (result === length) this.#allSent();
    else if (result >= 0 || result === -EAGAIN) {
      const from = at + Math.max(0, result);
      this.#rareState.unsent = this.#loop.arena.bytes.slice(from, at + length);
      this.#writing = "blocked";
      this.#limitLinger();
    } else this.#cannotSend(-result);
  }

  #writeAlone(bytes: Uint8Array, start: number, end: number): number {
    if (bytes === this.#loop.arena.bytes) return this.#send(start, end - start);
    let at = start;
    while (at < end) {
      const length = Math.min(COPY_BYTES, end - at);
      this.#loop.arena.bytes.set(
        at === 0 && length === bytes.length ? bytes : bytes.subarray(at, at + length),
        COPY_AT,
      );
      const sent = this.#send(COPY_AT, length);
      at += sent;
      if (sent < length) break;
    }
    return at - start;
  }

  /** Sends bytes from the arena and returns how many the kernel accepted. */
  #send(at: number, length: number, flags = MSG_NOSIGNAL): number {
    const { libc, arena } = this.#loop;
    const count = libc.send(this.fd, arena.base + at, length, flags);
    if (count === length) return count;
    const code = count >= 0 ? EAGAIN : this.#loop.errno();
    if (code === EAGAIN) this.#writing = "blocked";
    else this.#cannotSend(code);
    return Math.max(0, count);
  }

  /** Returns true if nothing is left to send. */
  #sendUnsent(): boolean {
    const unsent = this.#rare?.unsent;
    if (unsent === undefined) return true;
    this.#loop.arena.bytes.set(unsent, COPY_AT);
    const count = this.#send(COPY_AT, unsent.length);
    if (this.#state === "closed" || this.#writing === "failed") return false;
    this.#rareState.unsent = count === unsent.length ? undefined : unsent.slice(count);
    if (count < unsent.length) return false;
    this.#allSent();
    return true;
  }

  #allSent(): void {
    if (this.#state === "closing") this.#release();
    else if (this.#rare?.isEnding === true) this.#loop.libc.shutdown(this.fd, SHUT_WR);
  }

  /**
   * The peer is gone, but may have responded first. Keeps reading, and reports the failure when
   * nothing is left.
   */
  #cannotSend(code: number): void {
    if (this.#state === "closing") {
      this.#release();
      return;
    }
    this.#writing = "failed";
    this.#rareState.unsent = undefined;
    this.#rareState.sendError = code;
    this.#isReadable = true;
    this.#queue();
  }

  get #rareState(): RareState {
    this.#rare ??= {
      unsent: undefined,
      undelivered: undefined,
      sendError: 0,
      isEnding: false,
      unsentBytesMax: 0,
      readBytesMax: READ_BYTES,
      hasReceivedUrgent: false,
      bytesBeforeUrgent: undefined,
      closeMode: "plain",
      localEnd: undefined,
      liveness: undefined,
    };
    return this.#rare;
  }

  get #hasUnsent(): boolean {
    return this.#writing === "queued" || this.#rare?.unsent !== undefined;
  }

  /**
   * After close(), lets the kernel take the unsent bytes, which are at most one batch. It waits for
   * a slow reader as it would for the app. If it does not take them in time, the peer gets a reset.
   */
  #limitLinger(): void {
    if (this.#state !== "closing") return;
    liftSendLimit(this.#loop, this.fd);
    this.#loop.wheel.after(LINGER_MAX_MS, () => this.#abort());
  }

  // ---- closing

  endWrite(): void {
    if (this.#state !== "open") return;
    this.#rare?.liveness?.onWrite();
    if (this.#hasUnsent) this.#rareState.isEnding = true;
    else this.#loop.libc.shutdown(this.fd, SHUT_WR);
  }

  close(): void {
    if (this.#isOver) return;
    if (!this.#hasUnsent) {
      this.#release();
      return;
    }
    this.#state = "closing";
    this.#loop.lingeringStreams++;
    if (this.#writing !== "queued") this.#limitLinger();
  }

  /**
   * Transfers the descriptor to the caller; no event follows. Call it only in an event that
   * delivered all received data.
   */
  handOff(): number {
    this.#rare?.liveness?.handOff();
    this.#state = "closed";
    this.#rare = undefined;
    this.#loop.unwatch(this.fd);
    return this.fd;
  }

  /** All received data was delivered, and all written data was sent. */
  get #isQuiescent(): boolean {
    const isRead = !this.#isReadable && !this.#isQueued && this.#reading !== "paused";
    const isWritten = this.#writing === "free" && !this.#hasUnsent;
    return this.#state === "open" && this.#peerEnd === "none" && isRead && isWritten;
  }

  release(mayRelease: (fd: number) => boolean): boolean {
    const hasPending =
      this.#hasError || this.#rare?.undelivered !== undefined || this.#rare?.isEnding === true;
    if (!this.#isQuiescent || hasPending || !mayRelease(this.fd)) return false;
    this.handOff();
    return true;
  }

  reset(): void {
    if (!this.#isOver) this.#abort();
  }

  hasUndelivered(exceptBytes: number): boolean {
    if (this.#writing === "queued") this.#loop.batch?.run();
    if (!this.isOpen || this.#writing === "failed") return false;
    const unsentBytes = this.#rare?.unsent?.length ?? 0;
    return unackedBytes(this.#loop.scratch, this.fd) + unsentBytes > exceptBytes;
  }

  unreadByPeer(): number | undefined {
    if (this.#writing === "queued") this.#loop.batch?.run();
    const ends = this.isOpen ? endsOf(this.#loop, this.fd) : undefined;
    return ends && unreadBytesAt(this.#loop, ends.peer, ends.own);
  }

  /** In onClose the descriptor is still open, because the loop closes it after the event. */
  get bytesAtReset(): BytesAtReset | undefined {
    if (this.#writing === "queued") this.#loop.batch?.run();
    return bytesAtClose(this.#loop.scratch, this.fd);
  }

  #abort(): void {
    if (this.#state === "closed") return;
    setResetOnClose(this.#loop, this.fd);
    this.#loop.onReset(this.fd);
    if (this.#rare?.closeMode === "shared") this.#loop.batch?.run(); // as before any close
    this.#release(true);
  }

  resetIfAbandoned(): void {
    if (this.#isOver || this.#rareState.closeMode !== "plain") return;
    this.#rareState.closeMode = "guarded";
    setResetByDefault(this.#loop.scratch, this.fd, true);
  }

  // ---- moving

  /**
   * Flushes a queued write first. If it hits a reset it consumes the socket's error, and the next
   * owner would see a normal close.
   */
  get canMove(): boolean {
    if (this.#writing === "queued") this.#loop.batch?.run();
    return this.#state === "open" && !this.#hasError && this.#writing !== "failed";
  }

  prepareMove(): boolean {
    return true;
  }

  moveOut(): MovedEnd {
    if (this.#writing === "queued") this.#loop.batch?.run();
    const { unsent = NO_BYTES, undelivered = NO_BYTES } = this.#rare ?? {};
    setResetByDefault(this.#loop.scratch, this.fd, true);
    this.handOff();
    return { end: this.#record, unsent, unread: undelivered };
  }

  checkpoint(): MovedSocket | "later" | "never" {
    if (!this.canMove) return "never";
    if (this.#hasUnsent || this.#rare?.undelivered !== undefined) return "later";
    const counters = readCounters(this.#loop.scratch, this.fd);
    return counters === undefined ? "never" : { ...this.#record, counters };
  }

  markCheckpointed(): void {
    this.resetIfAbandoned();
    this.#rareState.closeMode = "shared";
  }

  get #record(): MovedSocket {
    return { is: "socket", fd: this.fd, peerAddress: this.peerAddress, peerPort: this.peerPort };
  }

  #release(isReset = false): void {
    if (this.#state === "closed") return;
    this.#rare?.liveness?.stop();
    const closeMode = this.#rare?.closeMode;
    if (closeMode === "shared") {
      this.#loop.unwatch(this.fd); // epoll removes a socket only when its last copy is closed
      (isReset ? resetShared : endShared)(this.#loop.scratch, this.fd);
    } else if (closeMode === "guarded" && !isReset)
      setResetByDefault(this.#loop.scratch, this.fd, false);
    if (this.#state === "closing") this.#loop.lingeringStreams--;
    this.#state = "closed";
    this.#rare = undefined;
    this.#loop.closeLater(this.fd);
  }

  #end(reason: CloseReason): void {
    if (this.#isOver) return;
    this.close();
    this.handler.onClose(this, reason);
  }
}
