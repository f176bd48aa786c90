// A connected UDP socket on our epoll loop, with segmentation offload for sends (UDP_SEGMENT) and
// receives (UDP_GRO).

import {
  DATAGRAM_BYTES_MAX,
  type DatagramEvents,
  type IpFields,
  type RemoteSocket,
} from "#agent/base/net/datagrams.ts";
import { writeSockaddr } from "#agent/os/loop/address.ts";
import {
  ARGUMENTS_AT,
  type Loop,
  RECEIVE_AT,
  RECEIVE_BYTES,
  SCRATCH_AT,
  SCRATCH_BYTES,
  type Watcher,
} from "#agent/os/loop/loop.ts";
import { localEnd, pathMtu, setOption, setTransparent } from "#agent/os/loop/socket.ts";
import {
  AF_INET,
  AF_INET6,
  EAGAIN,
  ECONNREFUSED,
  errnoName,
  SO_MARK,
  SO_REUSEPORT,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";
import { unlessReserved } from "#agent/os/sys/reserved-fds.ts";
import {
  CONTROL_BYTES,
  ControlMessages,
  changeIpFields,
  receiveIpFields,
  SOL_UDP,
  UDP_GRO,
} from "./control-messages.ts";
import type { BatchedSocket, DatagramBatch } from "./datagram-batch.ts";

const SOCKADDR_AT = ARGUMENTS_AT + 512;
/** The last part of the scratch region. Other users fill the region from its start. */
export const COPY_AT = SCRATCH_AT + SCRATCH_BYTES - 65_536;
/** Maximum reads per socket and loop iteration. */
const READS_MAX = 64;
const UDP_SEGMENT = 103;
/** Also reports ICMP's "packet too big" for an earlier datagram, such as a path MTU probe. */
export const EMSGSIZE = 90;
export const PATH_CACHE_MS = 1_000;
/**
 * Longer datagrams are sent individually. Segments must fit the path MTU, or the kernel rejects the
 * batch.
 */
const SEGMENT_BYTES_MAX = 1_400;
/**
 * EIO, EINVAL, EMSGSIZE, EOPNOTSUPP: the segments exceed this path's MTU after all, or the device
 * or kernel cannot segment.
 */
const CANNOT_SEGMENT: readonly number[] = [5, 22, 90, 95];
/** UDP_MAX_SEGMENTS of older kernels. */
const SEGMENTS_MAX = 64;
const VECTOR_BYTES = 16;
/** struct msghdr (sendmsg(2)), its control message, its iovecs. */
const MESSAGE_AT = ARGUMENTS_AT + 1_024;
const CONTROL_AT = MESSAGE_AT + 64;
const VECTORS_AT = CONTROL_AT + CONTROL_BYTES;
/** In struct cmsghdr: length (8 bytes), level, type, then the data. */
const LEVEL_AT = CONTROL_AT + 8;
const TYPE_AT = CONTROL_AT + 12;
const DATA_AT = CONTROL_AT + 16;
/** CMSG_LEN of two bytes, and their CMSG_SPACE. */
const CONTROL_LENGTH = 18;
const CONTROL_SPACE = 24;
const SO_SNDBUFFORCE = 32;
const SO_RCVBUFFORCE = 33;
/**
 * Socket buffer size. The kernel doubles it to allow for its own overhead. Further datagrams are
 * dropped.
 */
export const WAITING_BYTES_MAX = 1_048_576;
const isPoisoned = process.env["IRONMESH_POISON"] === "1";

/**
 * Overrides the host's default receive buffer size. Needs CAP_NET_ADMIN; without it the default
 * stays.
 */
export const setReceiveBuffer = (loop: Loop, fd: number, bytes = WAITING_BYTES_MAX): void => {
  setOption(loop, fd, SOL_SOCKET, SO_RCVBUFFORCE, bytes);
};

/** The same for the send buffer. */
export const setSendBuffer = (loop: Loop, fd: number): void => {
  setOption(loop, fd, SOL_SOCKET, SO_SNDBUFFORCE, WAITING_BYTES_MAX);
};

export interface UdpPath {
  readonly to: { readonly address: string; readonly port: number };
  /** Receives coalesced datagrams (UDP_GRO, udp(7)), because the peer may send many at once. */
  readonly usesGro?: boolean;
  /**
   * The local end. Several of our sockets may share it, because each receives only from its peer.
   * Undefined or port 0 lets the kernel choose.
   */
  readonly from?: { readonly address: string; readonly port: number } | undefined;
  /** Fails with EADDRINUSE instead of sharing `from`. */
  readonly isExclusive?: boolean;
  /** Binds beside a socket that has called sharePort(), and is exclusive only afterwards. */
  readonly takesOver?: boolean | undefined;
  /** `from` is not a local address (IP_TRANSPARENT, needs CAP_NET_ADMIN). */
  readonly isForeign?: boolean;
  /** The fwmark of all sent datagrams (SO_MARK, needs CAP_NET_ADMIN). */
  readonly mark?: number | undefined;
}

export class UdpSocket implements RemoteSocket, Watcher, BatchedSocket {
  readonly localPort: number;
  readonly #loop: Loop;
  readonly #fd: number;
  readonly #events: DatagramEvents;
  readonly #batch: DatagramBatch;
  /**
   * Offsets of the datagrams queued in the batch. All have the same length, except that the last
   * may be shorter.
   */
  readonly #queued: number[] = [];
  #firstBytes = 0;
  #lastBytes = 0;
  #isSegmenting = true;
  readonly #isIpv6: boolean;
  readonly #to: UdpPath["to"];
  readonly #received = new ControlMessages();
  /** The current socket options. They rarely change, so most datagrams cost nothing extra. */
  #ipFields: IpFields = 0;
  #pathBytes = 0;
  #pathExpiresMs = 0;
  /** The rest of a coalesced read, which did not fit into its time slice. */
  #undelivered: Uint8Array | undefined;
  #isClosed = false;

  private constructor(
    loop: Loop,
    batch: DatagramBatch,
    { fd, to }: { readonly fd: number; readonly to: UdpPath["to"] },
    events: DatagramEvents,
  ) {
    this.#isIpv6 = to.address.includes(":");
    this.#to = to;
    this.#loop = loop;
    this.#batch = batch;
    this.#fd = fd;
    this.#events = events;
    this.localPort = localEnd(loop, fd).port;
    loop.watch(fd, this);
    loop.groups.follow(fd);
  }

  /** Returns the errno name on failure. */
  static open(
    loop: Loop,
    batch: DatagramBatch,
    path: UdpPath,
    events: DatagramEvents,
  ): UdpSocket | string {
    const { libc } = loop;
    const isIpv6 = path.to.address.includes(":");
    const fd = unlessReserved(libc.socket(isIpv6 ? AF_INET6 : AF_INET, SOCK_DGRAM | SOCK_FLAGS, 0));
    if (fd < 0) return errnoName(loop.errno());
    setReceiveBuffer(loop, fd);
    setSendBuffer(loop, fd);
    receiveIpFields(loop, fd, isIpv6);
    if (path.usesGro === true) setOption(loop, fd, SOL_UDP, UDP_GRO, 1);
    if (connectPath(loop, fd, path)) return new UdpSocket(loop, batch, { fd, to: path.to }, events);
    const reason = errnoName(loop.errno());
    libc.close(fd);
    return reason;
  }

  /** Lets another socket of this user bind the port that the kernel chose for this one. */
  sharePort(): void {
    setOption(this.#loop, this.#fd, SOL_SOCKET, SO_REUSEPORT, 1);
  }

  pathBytes(bypassesCache = false): number {
    const loop = this.#loop;
    if (this.#isClosed) return 0;
    if (!bypassesCache && loop.nowMs() < this.#pathExpiresMs) return this.#pathBytes;
    this.#pathExpiresMs = loop.nowMs() + PATH_CACHE_MS;
    // IP_MTU reads the socket's cached route, which connect() refreshes.
    const hasRoute = connectPath(loop, this.#fd, { to: this.#to });
    this.#pathBytes = hasRoute ? readPathBytes(loop, this.#fd, this.#isIpv6) : 0;
    return this.#pathBytes;
  }

  onReady(): void {
    const { arena } = this.#loop;
    for (let reads = 0; reads < READS_MAX; ) {
      if (this.#isClosed) return;
      const undelivered = this.#undelivered;
      const count = undelivered?.length ?? this.#receive();
      if (count < 0) {
        const errno = this.#loop.errno();
        if (errno === EAGAIN) return;
        reads++;
        this.#onIcmpError(errno);
        continue;
      }
      this.#undelivered = undefined;
      if (undelivered !== undefined) arena.bytes.set(undelivered, RECEIVE_AT);
      else
        this.#received.read(this.#loop, CONTROL_AT, arena.words[(MESSAGE_AT + 40) >> 2] as number);
      reads += this.#deliver(RECEIVE_AT + count, this.#received.segmentBytes || count);
      if (isPoisoned) arena.bytes.fill(0xdb, RECEIVE_AT, RECEIVE_AT + count);
      if (this.#loop.scheduler.isSliceUsed) break;
    }
    this.#loop.readAgain(this.#fd);
  }

  #onIcmpError(errno: number): void {
    if (errno === ECONNREFUSED) this.#events.onRefused();
    else if (errno === EMSGSIZE) this.#pathExpiresMs = 0;
    else this.#events.onNotSent(1);
  }

  /**
   * Delivers the received bytes as datagrams of `segment` bytes; the last may be shorter. Returns
   * their number. A contended thread stops at the end of its slice.
   */
  #deliver(end: number, segment: number): number {
    const { arena, scheduler } = this.#loop;
    const { bytes } = arena;
    let at = RECEIVE_AT;
    let count = 0;
    do {
      if (count > 0 && scheduler.isContended && scheduler.isSliceUsed) {
        this.#undelivered = bytes.slice(at, end);
        break;
      }
      const next = Math.min(at + segment, end);
      count++;
      this.#loop.messages++;
      this.#events.onDatagram(bytes, at, next, this.#received.ipFields);
      at = next;
    } while (at < end && !this.#isClosed);
    return count;
  }

  #receive(): number {
    this.#writeMessage(1, CONTROL_BYTES);
    const { words } = this.#loop.arena;
    words[VECTORS_AT >> 2] = this.#loop.at(RECEIVE_AT);
    words[(VECTORS_AT + 4) >> 2] = 0;
    words[(VECTORS_AT + 8) >> 2] = RECEIVE_BYTES;
    words[(VECTORS_AT + 12) >> 2] = 0;
    return this.#loop.libc.recvmsg(this.#fd, this.#loop.at(MESSAGE_AT), 0);
  }

  /** Pointers and sizes are 64 bits; the arena lies below 4 GB. */
  #writeMessage(vectors: number, controlBytes: number): void {
    const { words } = this.#loop.arena;
    words.fill(0, MESSAGE_AT >> 2, VECTORS_AT >> 2);
    words[(MESSAGE_AT + 16) >> 2] = this.#loop.at(VECTORS_AT);
    words[(MESSAGE_AT + 24) >> 2] = vectors;
    words[(MESSAGE_AT + 32) >> 2] = this.#loop.at(CONTROL_AT);
    words[(MESSAGE_AT + 40) >> 2] = controlBytes;
  }

  send(bytes: Uint8Array, start: number, end: number, ipFields: IpFields = 0): boolean {
    if (this.#isClosed) return false;
    this.#loop.groups.follow(this.#fd);
    if (ipFields !== this.#ipFields) {
      this.flush();
      changeIpFields(this.#loop, this.#fd, this.#isIpv6, this.#ipFields, ipFields);
      this.#ipFields = ipFields;
    }
    const length = end - start;
    if (!this.#isSegmenting || length === 0 || length > SEGMENT_BYTES_MAX) {
      this.flush();
      return this.#sendNow(bytes, start, end);
    }
    if (!this.#fitsBatch(length)) this.flush();
    if (!this.#batch.hasCapacity(length)) this.#batch.run();
    if (this.#queued.length === 0) {
      this.#batch.register(this);
      this.#firstBytes = length;
    }
    this.#queued.push(this.#batch.put(bytes, start, end));
    this.#lastBytes = length;
    return true;
  }

  #fitsBatch(length: number): boolean {
    const queued = this.#queued.length;
    const isAsLong = this.#lastBytes === this.#firstBytes && length <= this.#firstBytes;
    return queued === 0 || (isAsLong && queued < SEGMENTS_MAX);
  }

  #sendNow(bytes: Uint8Array, start: number, end: number): boolean {
    const { bytes: arena } = this.#loop.arena;
    if (bytes === arena) return this.#sendOne(start, end - start);
    arena.set(bytes.subarray(start, end), COPY_AT);
    return this.#sendOne(COPY_AT, end - start);
  }

  #sendOne(at: number, length: number): boolean {
    const { libc } = this.#loop;
    if (libc.send(this.#fd, this.#loop.at(at), length, 0) >= 0) return true;
    // Both errors refer to an earlier datagram, so this one is retried.
    const errno = this.#loop.errno();
    if (errno === ECONNREFUSED) this.#reportRefusal();
    else if (errno !== EMSGSIZE || this.#hasStoppedFitting(length)) return false;
    return libc.send(this.#fd, this.#loop.at(at), length, 0) >= 0;
  }

  /**
   * Call it after EMSGSIZE. True if the caller took this length for one packet, and the kernel would
   * now fragment it. It may be an app's probe, so it is lost as it would have been at the router.
   */
  #hasStoppedFitting(length: number): boolean {
    return length <= this.#pathBytes && length > this.pathBytes(true);
  }

  /** Deferred, because the handler may send or close while the batch is being flushed. */
  #reportRefusal(): void {
    this.#loop.again({
      onReady: () => {
        if (!this.#isClosed) this.#events.onRefused();
      },
    });
  }

  flush(): void {
    const queued = this.#queued;
    const count = queued.length;
    if (count === 0) return;
    if (count === 1 || !this.#sendTogether()) this.#sendEach();
    queued.length = 0;
  }

  /** Returns false if the datagrams must be sent individually. */
  #sendTogether(isRetry = false): boolean {
    const queued = this.#queued;
    const { words } = this.#loop.arena;
    for (let i = 0; i < queued.length; i++) {
      const isLast = i === queued.length - 1;
      const word = (VECTORS_AT + i * VECTOR_BYTES) >> 2;
      words[word] = this.#loop.at(queued[i] as number);
      words[word + 1] = 0;
      words[word + 2] = isLast ? this.#lastBytes : this.#firstBytes;
      words[word + 3] = 0;
    }
    this.#writeMessage(queued.length, CONTROL_SPACE);
    words[CONTROL_AT >> 2] = CONTROL_LENGTH;
    words[LEVEL_AT >> 2] = SOL_UDP;
    words[TYPE_AT >> 2] = UDP_SEGMENT;
    words[DATA_AT >> 2] = this.#firstBytes;
    if (this.#loop.libc.sendmsg(this.#fd, this.#loop.at(MESSAGE_AT), 0) >= 0) return true;
    const errno = this.#loop.errno();
    if (errno === ECONNREFUSED) this.#reportRefusal();
    if (errno === EMSGSIZE && this.#hasStoppedFitting(this.#firstBytes)) {
      this.#events.onNotSent(queued.length);
      return true;
    }
    if (errno === EMSGSIZE && !isRetry) return this.#sendTogether(true);
    if (CANNOT_SEGMENT.includes(errno)) this.#isSegmenting = false;
    return false;
  }

  #sendEach(): void {
    const queued = this.#queued;
    let lost = 0;
    for (let i = 0; i < queued.length; i++) {
      const length = i === queued.length - 1 ? this.#lastBytes : this.#firstBytes;
      if (!this.#sendOne(queued[i] as number, length)) lost++;
    }
    if (lost > 0) this.#events.onNotSent(lost);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.flush();
    this.#loop.unwatch(this.#fd);
    this.#loop.closeLater(this.#fd);
  }
}

/** Sets the options and the local end of `path`. Returns false on failure. */
export function bindPath(loop: Loop, fd: number, path: UdpPath): boolean {
  const { to, from, isForeign, isExclusive, takesOver, mark } = path;
  const { libc, arena } = loop;
  if (isForeign === true && !setTransparent(loop, fd, to.address.includes(":"))) return false;
  if (mark !== undefined && setOption(loop, fd, SOL_SOCKET, SO_MARK, mark) !== 0) return false;
  if (from !== undefined) {
    // Only for a fixed port. With SO_REUSEPORT and port 0, the kernel could pick a port that
    // another of our sockets has.
    if (from.port !== 0 && (isExclusive !== true || takesOver === true))
      setOption(loop, fd, SOL_SOCKET, SO_REUSEPORT, 1);
    const length = writeSockaddr(arena.bytes, SOCKADDR_AT, from.address, from.port);
    if (length === 0 || libc.bind(fd, loop.at(SOCKADDR_AT), length) !== 0) return false;
    if (takesOver === true) setOption(loop, fd, SOL_SOCKET, SO_REUSEPORT, 0);
  }
  return true;
}

/** The IP and UDP headers. */
export const headerBytes = (isIpv6: boolean): number => (isIpv6 ? 48 : 28);

/** The longest payload that a connected socket sends unfragmented. */
export const readPathBytes = (loop: Loop, fd: number, isIpv6: boolean): number =>
  Math.max(0, Math.min(pathMtu(loop, fd, isIpv6) - headerBytes(isIpv6), DATAGRAM_BYTES_MAX));

export function connectPath(loop: Loop, fd: number, path: UdpPath): boolean {
  const { libc, arena } = loop;
  if (!bindPath(loop, fd, path)) return false;
  const length = writeSockaddr(arena.bytes, SOCKADDR_AT, path.to.address, path.to.port);
  return length > 0 && libc.connect(fd, loop.at(SOCKADDR_AT), length) === 0;
}
