// Adapts the runtime's TLS socket to the Stream interface of agent/base/net/net.ts: backpressure,
// half-close and chunk sizes. Received bytes are copied into the arena, where the data path edits
// them.
//
// The runtime's loop calls the streams, thousands of them in one iteration. Each call therefore
// reports progress to our loop, or the thread would count as stalled (ADR 102). The runtime knows
// nothing of time slices, so chunks wait here for the slice of their scheduling group.

import type { X509Certificate } from "node:crypto";
import type { Liveness } from "#agent/base/net/liveness.ts";
import type {
  CloseReason,
  MeshPeer,
  MeshTarget,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import { EDIT_HEADROOM, IGNORE, READ_BYTES_MIN } from "#agent/base/net/net.ts";
import type { PeerExpiry } from "#agent/base/net/peer-expiry.ts";
import type { TlsControl } from "#agent/base/net/stream-capabilities.ts";
import type { TlsDetails, TlsFacts, TlsParameters } from "#agent/base/net/tls-settings.ts";
import { BUFFER_BYTES_MIN } from "#agent/base/net/window-budget.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { userTimeoutMsOf } from "#agent/contracts/mesh/user-timeout.ts";
import { type Loop, RECEIVE_AT, RECEIVE_BYTES } from "#agent/os/loop/loop.ts";
import { unackedBytes } from "#agent/os/loop/shared-socket.ts";
import { localEnd, localEndText, setLiveness, setOption } from "#agent/os/loop/socket.ts";
import { SOL_TCP, TCP_NOTSENT_LOWAT } from "#agent/os/sys/libc.ts";
import { releaseChunk } from "#agent/os/sys/memory.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { TcpLiveness } from "#agent/os/tcp/tcp-liveness.ts";
import {
  type ChainCertificate,
  certificateFacts,
  chainOf,
  describeCertificates,
} from "./client-certificate.ts";
import { SilenceWatch } from "./silence-watch.ts";

export interface PeerCertificate {
  readonly subjectAltName?: string;
  /** DER. */
  readonly raw: Uint8Array;
  /** Text that Date.parse understands. */
  readonly validTo: string;
  readonly fingerprint256: string;
  /** Hex. */
  readonly serialNumber: string;
  /** Returns the certificate's name that matches `name`, if any. */
  checkHost?(name: string, options: { readonly subject: "never" }): string | undefined;
  checkIP?(address: string): string | undefined;
}

/** There are few combinations, so all connections share their objects. */
const PARAMETERS = new Map<string, TlsParameters>();

/** The socket must have completed its handshake, and be open. */
export function tlsParametersOf(socket: RawSocket): TlsParameters {
  const [version, cipher] = [socket.getTLSVersion(), socket.getCipher().name];
  const key = `${version} ${cipher}`;
  if (!PARAMETERS.has(key)) PARAMETERS.set(key, { version, cipher });
  return PARAMETERS.get(key) as TlsParameters;
}

/** The part of the runtime's socket API that we use. */
export interface RawSocket {
  data: TlsStream;
  readonly fd: number;
  readonly remoteAddress: string;
  readonly remotePort: number;
  readonly alpnProtocol: string | false | null;
  write(bytes: Uint8Array, start: number, length: number): number;
  pause(): void;
  resume(): void;
  end(): void;
  shutdown(): void;
  terminate(): void;
  getServername?(): string | undefined;
  getPeerX509Certificate(): PeerCertificate | undefined;
  /** Returns the whole chain. The argument is the opposite of node:tls's `detailed`. */
  getPeerCertificate(isAbbreviated: false): ChainCertificate | undefined;
  /** The local certificate. */
  getX509Certificate?(): Pick<PeerCertificate, "raw"> | undefined;
  getCipher(): { readonly name: string };
  getTLSVersion(): string;
  isSessionReused(): boolean;
  setSession(session: Uint8Array): void;
}
/** State of a dial until the peer's first byte arrives. */
export interface Dialling {
  readonly target: MeshTarget;
  readonly key: string;
  /** The cached session to resume. */
  readonly session: Uint8Array | undefined;
  /** The new session issued by the peer. */
  issued: Uint8Array | undefined;
  /** Dials again. Absent if the socket already uses small segments. */
  redial?: (() => void) | undefined;
}

/** The socket is paused while more than this waits for a slice. Each pause costs two system calls. */
const WAITING_BYTES_MAX = 16_384;
const PART_BYTES_MAX = 262_144;
const NOTHING = (): void => {};
const isPoisoned = process.env["IRONMESH_POISON"] === "1";

export class TlsStream implements Stream, TlsControl {
  handler: StreamHandler;
  mesh: MeshPeer | undefined;
  tlsParameters: TlsParameters | undefined;
  peerExpiry: PeerExpiry | undefined;
  /** The serial number of a mesh peer's certificate, in hex. */
  peerSerial = "";
  /** The peer's SPIFFE ID, if another CA under the mesh's root issued it. */
  foreignIdentity: string | undefined;
  peerAddress = "";
  peerPort = 0;
  /** Undefined for an accepted stream, and after the peer's first byte. */
  dialling: Dialling | undefined;
  /** The key of a dialled stream in the session cache. */
  sessionKey = "";
  /** Rejected before its handshake was done, and already reported. */
  isRefused = false;
  readonly #loop: Loop;
  readonly #view: Buffer;
  connectMs: number | undefined;
  #socket: RawSocket | undefined;
  /** Cached, because an access log reads it for each request. */
  #localEnd: string | undefined;
  #tlsDetails: TlsDetails | undefined;
  /** The socket until the runtime gets it. */
  #connecting: TcpStream | undefined;
  readonly #isWatched: boolean;
  /** Only towards an agent. */
  #watch: SilenceWatch | undefined;
  /** Only towards an external peer. */
  #liveness: TcpLiveness | undefined;
  #isOpen = false;
  #isClosed = false;
  #isPaused = false;
  #hasEnded = false;
  #hasPeerEnded = false;
  #hasDeliveredEnd = false;
  /**
   * Chunks that wait for a slice, or for the handler. The runtime's pause() takes effect only after
   * the current chunk. They count as backlog.
   */
  #buffered: Uint8Array[] = [];
  #bufferedBytes = 0;
  /** The runtime's chunk, if the first of `#buffered` is its rest. */
  #wholeChunk: Uint8Array | undefined;
  #isDelivering = false;
  /** True while the handler has a part that is not the last of its chunk. */
  #hasFurtherPart = false;
  #isSocketPaused = false;
  #isCatchUpDue = false;
  #group: SchedulingGroup;
  #isAssigned = false;
  /** The bytes that the handler can process in one time slice. */
  #partBytesMax = BUFFER_BYTES_MIN;
  #handshakeLimit: { cancel(): void } | undefined;
  #whenHandshakeOver = NOTHING;
  #openStreams: Set<TlsStream> | undefined;

  /**
   * Frequent probes apply only to agents, which respond within a second from anywhere. An
   * external server may be slower, so TCP's own timeouts apply.
   */
  constructor(
    loop: Loop,
    view: Buffer,
    handler: StreamHandler,
    peer: "agent" | "external" = "agent",
  ) {
    this.#isWatched = peer === "agent";
    this.#loop = loop;
    this.#view = view;
    this.handler = handler;
    this.#group = loop.scheduler.current;
  }

  setGroup(group: SchedulingGroup): void {
    this.#group = group;
    this.#isAssigned = true;
  }

  get tls(): TlsFacts | undefined {
    const socket = this.#socket;
    if (socket === undefined || !this.isOpen || this.mesh !== undefined) return undefined;
    const certificate = socket.getPeerX509Certificate() as unknown as X509Certificate | undefined;
    return {
      ...tlsParametersOf(socket),
      certificate: certificate && certificateFacts(certificate),
    };
  }
  get tlsDetails(): TlsDetails | undefined {
    const socket = this.#socket;
    if (socket === undefined || !this.isOpen) return this.#tlsDetails;
    this.#tlsDetails ??= {
      ...tlsParametersOf(socket),
      ...describeCertificates(
        socket.getX509Certificate?.()?.raw,
        this.peerChain,
        this.peerExpiry !== undefined,
      ),
    };
    return this.#tlsDetails;
  }
  get peerChain(): readonly Uint8Array[] {
    return chainOf(this.#socket?.getPeerCertificate(false)).map(({ raw }) => raw);
  }
  /** The local address of the socket. */
  get localAddress(): string {
    return this.#socket === undefined ? "" : localEnd(this.#loop, this.#socket.fd).address;
  }

  get localEnd(): string | undefined {
    if (!this.isOpen || this.#socket === undefined) return undefined;
    this.#localEnd ??= localEndText(this.#loop, this.#socket.fd);
    return this.#localEnd;
  }
  get isOpen(): boolean {
    return this.#isOpen && !this.#isClosed;
  }

  get isGone(): boolean {
    return this.#isClosed;
  }

  /**
   * Waits for the connect() of `fd`, which `onConnected` then owns. Bun would report every failure as
   * ECONNREFUSED, so an outage would look like a peer without an agent.
   */
  whenConnected(fd: number, onConnected: () => void): void {
    const handler: StreamHandler = {
      ...IGNORE,
      onOpen: () => {
        this.#connecting?.handOff();
        this.#connecting = undefined;
        onConnected();
      },
      onClose: (_, reason) => this.failDial("code" in reason ? reason.code : "ECONNRESET"),
    };
    const peer = { address: this.peerAddress, port: this.peerPort };
    this.#connecting = new TcpStream(this.#loop, fd, handler, peer, true);
  }

  opened(socket: RawSocket): void {
    if (this.#isClosed) {
      socket.terminate();
      return;
    }
    this.#socket = socket;
    this.#localEnd = undefined;
    // Already set for a dialled stream, and when a load balancer has supplied the client's address.
    if (this.peerAddress === "") {
      this.peerAddress = unmapped(socket.remoteAddress);
      this.peerPort = socket.remotePort;
    }
    if (this.#isWatched) this.setUserTimeout(userTimeoutMsOf(this.dialling?.target ?? {}));
    (socket as unknown as { setNoDelay(on: boolean): void }).setNoDelay(true);
  }
  /**
   * Moves the socket of an unfinished handshake to a new stream that never opens, so that this one
   * can dial again. `onOpen` gets the new socket if that dial succeeds.
   */
  detachSocket(onOpen: (fd: number) => void): TlsStream {
    const owner = new TlsStream(this.#loop, this.#view, IGNORE);
    owner.#socket = this.#socket;
    if (this.#socket !== undefined) this.#socket.data = owner;
    this.#socket = undefined;
    const whenOver = this.#whenHandshakeOver;
    this.#whenHandshakeOver = () => {
      if (this.isOpen && this.#socket !== undefined) onOpen(this.#socket.fd);
      whenOver();
    };
    return owner;
  }
  setOpen(): void {
    this.#isOpen = true;
    if (this.dialling !== undefined) this.watchSilence();
  }
  get tlsControl(): TlsControl {
    return this;
  }
  get hasUnread(): boolean {
    const hasEnd = this.#hasPeerEnded && !this.#hasDeliveredEnd;
    return this.#buffered.length > 0 || this.#hasFurtherPart || hasEnd;
  }
  get isSilent(): boolean {
    return this.#watch?.isSilent === true;
  }
  get liveness(): Liveness | undefined {
    if (!this.isOpen || this.#socket === undefined) return undefined;
    if (this.#isWatched) return this.#watch;
    this.#liveness ??= new TcpLiveness(this.#loop, this.#socket.fd);
    return this.#liveness;
  }
  watchSilence(): void {
    if (this.#socket === undefined || this.#isClosed) return;
    this.#watch ??= new SilenceWatch(
      this.#loop,
      this.#socket.fd,
      () => this.handler.onSilence?.(this),
      () => this.handler.onBlackHole?.(),
    );
  }
  /** Adds the stream to `streams` until it closes. */
  trackIn(streams: Set<TlsStream>): void {
    if (!this.#isClosed) this.#openStreams = streams.add(this);
  }
  #setClosed(): void {
    this.#isClosed = true;
    this.#openStreams?.delete(this);
    this.#connecting?.reset();
    this.#wholeChunk = undefined;
    while (this.#buffered.length > 0) releaseChunk(this.#takeBuffered());
  }
  /** `run` is called once: the handshake is done, or the connection is gone. */
  whenHandshakeOver(run: () => void): void {
    this.#whenHandshakeOver = run;
  }
  /** Like whenHandshakeOver(), and resets the stream after `timeoutMs`. */
  limitHandshake(timeoutMs: number, whenOver: () => void): void {
    this.whenHandshakeOver(whenOver);
    this.#handshakeLimit = this.#loop.wheel.after(timeoutMs, () => this.reset());
  }
  /**
   * Resumes an accepted socket that was paused in the handshake queue. Returns false if it is
   * closed.
   */
  beginHandshake(): boolean {
    if (!this.#isClosed) this.#socket?.resume();
    return !this.#isClosed;
  }
  handshakeDone(): void {
    this.#loop.onProgress();
    this.#handshakeLimit?.cancel();
    this.#handshakeLimit = undefined;
    const callback = this.#whenHandshakeOver;
    this.#whenHandshakeOver = NOTHING;
    callback();
  }
  failDial(code: string): void {
    if (this.#isClosed) return;
    this.reset();
    this.handler.onClose(this, { is: "connect_failed", code });
  }

  received(chunk: Uint8Array): void {
    const { scheduler } = this.#loop;
    this.#loop.onProgress();
    this.#liveness?.onRead();
    scheduler.claim(this.#group); // the runtime has read and decrypted it
    if (this.#isClosed || !this.#isOpen) releaseChunk(chunk);
    else if (this.#isPaused || this.#buffered.length > 0 || !scheduler.mayRun) {
      this.#buffered.push(this.#counted(chunk));
      this.#awaitSlice();
    } else {
      const previous = scheduler.enter(this.#group);
      this.#deliver(chunk, true);
      scheduler.enter(previous);
      if (this.#buffered.length > 0) this.#awaitSlice();
    }
  }
  #counted(chunk: Uint8Array): Uint8Array {
    this.#bufferedBytes += chunk.length;
    this.#loop.budget.addBacklog(chunk.length);
    return chunk;
  }
  #takeBuffered(): Uint8Array {
    const chunk = this.#buffered.shift() as Uint8Array;
    this.#bufferedBytes -= chunk.length;
    this.#loop.budget.addBacklog(-chunk.length);
    return chunk;
  }
  /**
   * A bulk transfer waits before its next read, and not after it. Otherwise each one would hold a
   * large chunk, and chunks that survive a minor garbage collection soon cause a full one.
   */
  #awaitSlice(): void {
    if (this.#isPaused || this.#isClosed) return;
    const isBulk = this.#bufferedBytes > WAITING_BYTES_MAX;
    if (isBulk) this.#pauseSocket();
    if (this.#isCatchUpDue) return;
    this.#isCatchUpDue = true;
    const watcher = { onReady: () => this.#catchUp() };
    if (isBulk) this.#loop.enqueue(watcher, this.#group, true);
    else this.#loop.again(watcher, this.#group);
  }
  /**
   * Delivers a chunk from the runtime and then releases it, so there must be no other reference to
   * it. Buffers the rest if the handler pauses, or if `mayYield` and the slice is used.
   */
  #deliver(chunk: Uint8Array, mayYield: boolean): void {
    const whole = this.#wholeChunk ?? chunk;
    this.#wholeChunk = undefined;
    this.#isDelivering = true;
    const count = this.#deliverParts(chunk, mayYield);
    this.#isDelivering = false;
    this.#hasFurtherPart = false;
    if (count < chunk.length && !this.#isClosed) {
      const rest = chunk.subarray(count);
      // A copy at every pause would cost quadratic time.
      const copies = this.#isPaused && rest.length <= 0.75 * chunk.buffer.byteLength;
      this.#buffered.unshift(this.#counted(copies ? new Uint8Array(rest) : rest));
      if (!copies) this.#wholeChunk = whole;
    }
    if (this.#wholeChunk === undefined) releaseChunk(whole);
  }
  /** Returns the number of delivered bytes. */
  #deliverParts(chunk: Uint8Array, mayYield: boolean): number {
    const loop = this.#loop;
    const { scheduler } = loop;
    let at = 0;
    while (at < chunk.length && !this.#isClosed) {
      if (at > 0 && (this.#isPaused || (mayYield && scheduler.isSliceUsed))) break;
      const isTimed = scheduler.isContended && chunk.length - at >= READ_BYTES_MIN;
      const startMs = isTimed ? loop.preciseMs() : 0;
      const end = isTimed ? Math.min(chunk.length, at + this.#partBytesMax) : chunk.length;
      const count = this.#deliverPart(chunk, at, end);
      at += count;
      if (!isTimed) continue;
      loop.batch?.run(); // sending is most of the time
      const bytesPerSlice = Math.min(scheduler.unitsPerSlice(count, startMs), PART_BYTES_MAX);
      this.#partBytesMax = Math.max(READ_BYTES_MIN, bytesPerSlice);
    }
    return at;
  }
  /** Delivers chunk[start..end) or a prefix, and returns the count. */
  #deliverPart(chunk: Uint8Array, start: number, end: number): number {
    if (this.handler.copiesInput === true) {
      this.#hasFurtherPart = end < chunk.length;
      this.handler.onData(this, chunk, start, end);
      return end - start;
    }
    const { arena, budget } = this.#loop;
    const isSmall = end - start <= BUFFER_BYTES_MIN;
    const count = isSmall
      ? end - start
      : Math.min(end - start, RECEIVE_BYTES, budget.bufferBytesMax);
    arena.bytes.set(
      count === chunk.length ? chunk : chunk.subarray(start, start + count),
      RECEIVE_AT,
    );
    this.#hasFurtherPart = start + count < chunk.length;
    this.handler.onData(this, arena.bytes, RECEIVE_AT, RECEIVE_AT + count);
    if (isPoisoned) arena.bytes.fill(0xdb, RECEIVE_AT, RECEIVE_AT + count + EDIT_HEADROOM);
    return count;
  }
  writable(): void {
    this.#loop.onProgress();
    this.#loop.scheduler.dispatch(this.#group, () => {
      if (this.isOpen) this.handler.onWritable(this);
    });
  }
  ended(): void {
    this.#loop.onProgress();
    this.#hasPeerEnded = true;
    this.#deliverEnd();
  }
  #deliverEnd(): void {
    if (
      this.#isClosed ||
      this.#isPaused ||
      this.#buffered.length > 0 ||
      !this.#hasPeerEnded ||
      this.#hasDeliveredEnd
    )
      return;
    this.#hasDeliveredEnd = true;
    if (this.#isOpen) this.handler.onEnd(this);
    else this.closed(undefined);
  }
  closed(error: { code?: string } | undefined): void {
    this.#loop.onProgress();
    if (this.#mayDeliver && !this.#isDelivering) this.#deliverBeforeClose();
    this.#reportClose(error);
  }
  /** A wait for a slice must not lose a response that precedes a reset. */
  #deliverBeforeClose(): void {
    const previous = this.#loop.scheduler.enter(this.#group);
    while (this.#mayDeliver) this.#deliver(this.#takeBuffered(), false);
    this.#deliverEnd();
    this.#loop.scheduler.enter(previous);
  }
  get #mayDeliver(): boolean {
    return this.#buffered.length > 0 && !this.#isPaused && !this.#isClosed;
  }
  #reportClose(error: { code?: string } | undefined): void {
    if (this.#isClosed) return;
    this.handshakeDone();
    this.#watch?.stop();
    this.#liveness?.onClosed();
    this.#liveness = undefined;
    // The runtime closes once both directions have ended, even if a paused handler has more to read.
    if (error === undefined && this.#hasEnded && this.#hasPeerEnded && !this.#hasDeliveredEnd) {
      this.#socket = undefined; // #catchUp() reports the close
      return;
    }
    const wasOpen = this.#isOpen;
    this.#setClosed();
    const code = error?.code ?? "ECONNRESET";
    let reason: CloseReason = { is: "failed", code };
    if (!wasOpen) reason = { is: "connect_failed", code };
    else if (error === undefined && this.#hasPeerEnded) reason = { is: "ended" };
    this.handler.onClose(this, reason);
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    const socket = this.#socket;
    if (!this.#isOpen || this.#isClosed || socket === undefined) return 0;
    const from = bytes === this.#loop.arena.bytes ? this.#view : bytes;
    const { current, root } = this.#loop.scheduler;
    if (!this.#isAssigned && current !== root) this.#group = current.shared;
    this.#watch?.onWrite();
    this.#liveness?.onWrite();
    return Math.max(0, socket.write(from, start, end - start));
  }
  setUserTimeout(ms: number): void {
    if (!this.#isClosed && this.#socket !== undefined) setLiveness(this.#loop, this.#socket.fd, ms);
  }
  limitUnsent(bytes: number): void {
    if (this.isOpen && this.#socket !== undefined)
      setOption(this.#loop, this.#socket.fd, SOL_TCP, TCP_NOTSENT_LOWAT, bytes);
  }
  /** Resets the connection, and reports `code` to the handler. */
  fail(code: string): void {
    const socket = this.#socket;
    this.#reportClose({ code });
    socket?.terminate();
  }
  pause(): void {
    this.#isPaused = true;
    this.#pauseSocket();
  }
  #pauseSocket(): void {
    if (this.#isSocketPaused) return;
    this.#isSocketPaused = true;
    this.#socket?.pause();
  }
  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#awaitSlice();
  }
  #catchUp(): void {
    const { scheduler } = this.#loop;
    const hadChunks = this.#buffered.length > 0;
    this.#isCatchUpDue = false;
    while (this.#mayDeliver) {
      this.#deliver(this.#takeBuffered(), true);
      if (scheduler.isSliceUsed) break;
    }
    const defersRead = hadChunks && this.#isSocketPaused && scheduler.waiting > 0;
    if (this.#buffered.length > 0 || defersRead) this.#awaitSlice();
    if (this.#isCatchUpDue || this.#isPaused || this.#isClosed) return;
    if (this.#isSocketPaused) {
      this.#isSocketPaused = false;
      this.#socket?.resume();
      this.#loop.yieldSoon();
      scheduler.endSlice(); // the runtime reads this socket before another one resumes
    }
    this.#deliverEnd();
    if (this.#hasDeliveredEnd && this.#socket === undefined) this.closed(undefined);
  }
  endWrite(): void {
    if (!this.isOpen) return;
    this.#hasEnded = true;
    this.#liveness?.onWrite();
    this.#socket?.shutdown();
  }
  close(): void {
    if (this.#isClosed) return;
    this.#setClosed();
    this.handshakeDone();
    this.#watch?.stop();
    this.#liveness?.stop();
    this.#socket?.end();
  }
  /**
   * The kernel counts encrypted bytes, so no bytes can be excepted. Always false towards an agent,
   * which does not pipeline and so has received every earlier response.
   */
  hasUndelivered(): boolean {
    if (this.#isWatched || !this.isOpen || this.#socket === undefined) return false;
    this.#loop.batch?.run(); // on Deno the records go through a TcpStream
    return unackedBytes(this.#loop.scratch, this.#socket.fd) > 0;
  }
  reset(): void {
    if (this.#isClosed) return;
    this.#setClosed();
    this.handshakeDone();
    this.#watch?.stop();
    this.#liveness?.stop();
    this.#socket?.terminate();
  }
}

export const HANDLERS = {
  binaryType: "uint8array",
  data(socket: RawSocket, chunk: Uint8Array) {
    socket.data.received(chunk);
  },
  drain(socket: RawSocket) {
    socket.data?.writable();
  },
  end(socket: RawSocket) {
    socket.data?.ended();
  },
  close(socket: RawSocket, error?: { code?: string }) {
    socket.data?.closed(error);
  },
  error(socket: RawSocket, error: { code?: string }) {
    socket.data?.closed(error);
  },
  connectError(socket: RawSocket, error: { code?: string }) {
    socket.data?.closed(error);
  },
};

const unmapped = (address: string): string =>
  address.startsWith("::ffff:") && address.includes(".") ? address.slice(7) : address;
