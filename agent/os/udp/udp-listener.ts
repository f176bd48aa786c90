// An unconnected UDP socket that reports each datagram's original destination (IP_RECVORIGDSTADDR,
// ip(7)). A transparent one receives the redirect's TPROXY traffic and needs CAP_NET_ADMIN;
// otherwise it is a gateway's port. Every thread has one on the same port. The kernel hashes by
// source and destination, so a flow stays on one thread.
//
// In an upgrade two processes have the same socket, but only one can have a flow's source port.
// Only the holder of the socket's record lock (lockf(3)) therefore reads. The lock belongs to a
// process, and ends when that stops reading or dies. It also ends when the process closes any copy
// of the descriptor, as the runtime does when it starts the successor. So the reader renews it.
import type { DirectDatagram, IpFields, ReplySender } from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { readAddress, readPort, SOCKADDR_BYTES, writeSockaddr } from "#agent/os/loop/address.ts";
import {
  ARGUMENTS_AT,
  type Loop,
  RECEIVE_AT,
  RECEIVE_BYTES,
  type Watcher,
} from "#agent/os/loop/loop.ts";
import { setOption, setTransparent } from "#agent/os/loop/socket.ts";
import {
  AF_INET,
  AF_INET6,
  EAGAIN,
  errnoName,
  IPV6_V6ONLY,
  SO_REUSEPORT,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_IP,
  SOL_IPV6,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";
import { endListener } from "#agent/os/tcp/listening-socket.ts";
import {
  CONTROL_BYTES,
  ControlMessages,
  IP_ORIGDSTADDR,
  IPV6_ORIGDSTADDR,
  receiveIpFields,
} from "./control-messages.ts";
import { LoadShedder, type SheddingKey } from "./load-shedder.ts";
import { PktinfoSender, type ReplySocket } from "./pktinfo-sender.ts";
import { setReceiveBuffer } from "./udp-socket.ts";

/** struct msghdr (recvmsg(2)), its one iovec, the sender's address and the control messages. */
const MESSAGE_AT = ARGUMENTS_AT + 512;
const VECTOR_AT = MESSAGE_AT + 64;
const NAME_AT = VECTOR_AT + 16;
const CONTROL_AT = NAME_AT + 32;
/** Maximum reads per socket and loop iteration. */
const READS_MAX = 64;
const F_ULOCK = 0;
const F_TLOCK = 2;
/** Retry interval while another process reads a socket that has traffic. */
const LOCK_RETRY_MS = 2;
/** Much shorter than the start of a successor. */
const LOCK_RENEW_MS = 10;
const isPoisoned = process.env["IRONMESH_POISON"] === "1";

export interface UdpAcceptor {
  onDatagram(datagram: DirectDatagram): void;
  /** Set if several workloads share the listener (load-shedder.ts). */
  readonly shedsBy?: SheddingKey | undefined;
}

export class UdpListener implements Watcher, DirectDatagram, ReplySocket {
  readonly #loop: Loop;
  readonly fd: number;
  readonly #isIpv6: boolean;
  readonly #acceptor: UdpAcceptor;
  readonly #shedder: LoadShedder | undefined;
  readonly #halves: Uint16Array;
  readonly #received = new ControlMessages();
  #state: "reading" | "throttled" | "closed" = "reading";
  #renewLockAtMs = 0;
  #awaitsLock = false;
  #isPaused = false;
  readonly start = RECEIVE_AT;
  end = RECEIVE_AT;

  /** `fd` comes from openTransparent() or openUdp(), possibly in a previous process. */
  constructor(loop: Loop, fd: number, isIpv6: boolean, acceptor: UdpAcceptor) {
    this.#loop = loop;
    this.#isIpv6 = isIpv6;
    this.#acceptor = acceptor;
    this.#shedder = acceptor.shedsBy && new LoadShedder(loop, fd, isIpv6, acceptor.shedsBy);
    this.#halves = new Uint16Array(loop.arena.buffer);
    this.fd = fd;
    loop.watch(fd, this);
  }

  get bytes(): Uint8Array {
    return this.#loop.arena.bytes;
  }
  get ipFields(): IpFields {
    return this.#received.ipFields;
  }
  get from(): OriginalDestination {
    return { address: readAddress(this.bytes, NAME_AT), port: readPort(this.bytes, NAME_AT) };
  }
  get to(): OriginalDestination {
    const { bytes } = this;
    return {
      address: readAddress(bytes, this.#received.originalAt),
      port: readPort(bytes, this.#received.originalAt),
    };
  }
  /** The ports and addresses of both ends, as raw sockaddr bytes. */
  get flowKey(): string {
    return this.#isIpv6
      ? `${this.#text(NAME_AT + 2, 1)}${this.#text(NAME_AT + 8, 8)}${this.#text(this.#received.originalAt + 2, 1)}${this.#text(this.#received.originalAt + 8, 8)}`
      : this.#ipv4Key();
  }
  /** Called for every datagram, so it allocates only the string. */
  #ipv4Key(): string {
    const halves = this.#halves;
    const from = (NAME_AT + 2) >> 1;
    const to = (this.#received.originalAt + 2) >> 1;
    return String.fromCharCode(
      halves[from] as number,
      halves[from + 1] as number,
      halves[from + 2] as number,
      halves[to] as number,
      halves[to + 1] as number,
      halves[to + 2] as number,
    );
  }
  #text(at: number, halves: number): string {
    const first = at >> 1;
    return String.fromCharCode(...this.#halves.subarray(first, first + halves));
  }

  get isOpen(): boolean {
    return this.#state !== "closed";
  }
  replySender(): ReplySender {
    const sockaddr = (at: number) => this.bytes.subarray(at, at + SOCKADDR_BYTES);
    return new PktinfoSender(
      this.#loop,
      this,
      sockaddr(NAME_AT),
      sockaddr(this.#received.originalAt),
    );
  }

  onReady(): void {
    if (!this.#isReading) return;
    if (this.#loop.nowMs() >= this.#renewLockAtMs && !this.#tryLock()) return;
    for (let reads = 0; reads < READS_MAX; reads++) {
      if (!this.#isReading) return;
      const count = this.#receive();
      if (count < 0) {
        if (this.#loop.errno() !== EAGAIN) continue;
        this.#shedder?.reset();
        return;
      }
      this.#deliver(count);
      if (this.#loop.scheduler.isSliceUsed) break;
    }
    this.#loop.readAgain(this.fd);
  }

  #deliver(count: number): void {
    this.#loop.messages++;
    this.end = RECEIVE_AT + count;
    const controlBytes = this.#loop.arena.words[(MESSAGE_AT + 40) >> 2] as number;
    this.#received.read(this.#loop, CONTROL_AT, controlBytes);
    if (this.#received.originalAt !== 0) {
      this.#shedder?.onDatagram(NAME_AT, this.#received.originalAt, count);
      this.#acceptor.onDatagram(this);
    }
    if (isPoisoned) this.bytes.fill(0xdb, RECEIVE_AT, RECEIVE_AT + count);
  }

  get #isReading(): boolean {
    return this.#state === "reading" && !this.#isPaused;
  }

  /** Leaves datagrams in the kernel's queue until resume(). */
  pause(): void {
    this.#isPaused = true;
  }
  resume(): void {
    this.#isPaused = false;
    if (this.#state === "reading") this.#loop.again(this, this.#loop.groups.of(this.fd));
  }

  /** Any error but a conflict counts as success, because datagrams must flow without locks too. */
  #tryLock(): boolean {
    if (this.#awaitsLock) return false;
    const loop = this.#loop;
    const isTaken = loop.libc.lockf(this.fd, F_TLOCK, 0) !== 0 && loop.errno() === EAGAIN;
    this.#awaitsLock = isTaken;
    if (isTaken)
      loop.wheel.after(LOCK_RETRY_MS, () => {
        this.#awaitsLock = false;
        this.onReady();
      });
    else this.#renewLockAtMs = loop.nowMs() + LOCK_RENEW_MS;
    return !isTaken;
  }

  #receive(): number {
    const { libc, arena } = this.#loop;
    const { words } = arena;
    // Pointers and sizes are 64 bits; the arena lies below 4 GB.
    words.fill(0, MESSAGE_AT >> 2, (MESSAGE_AT + 56) >> 2);
    words[MESSAGE_AT >> 2] = this.#loop.at(NAME_AT);
    words[(MESSAGE_AT + 8) >> 2] = SOCKADDR_BYTES;
    words[(MESSAGE_AT + 16) >> 2] = this.#loop.at(VECTOR_AT);
    words[(MESSAGE_AT + 24) >> 2] = 1;
    words[(MESSAGE_AT + 32) >> 2] = this.#loop.at(CONTROL_AT);
    words[(MESSAGE_AT + 40) >> 2] = CONTROL_BYTES;
    words[VECTOR_AT >> 2] = this.#loop.at(RECEIVE_AT);
    words[(VECTOR_AT + 4) >> 2] = 0;
    words[(VECTOR_AT + 8) >> 2] = RECEIVE_BYTES;
    words[(VECTOR_AT + 12) >> 2] = 0;
    return libc.recvmsg(this.fd, this.#loop.at(MESSAGE_AT), 0);
  }

  /**
   * Stops reading but can still reply. Incoming datagrams are left to a successor, which has a copy
   * of the socket.
   */
  stopReading(): void {
    if (this.#state !== "reading") return;
    this.#state = "throttled";
    this.#shedder?.reset();
    this.#loop.unwatch(this.fd);
    this.#loop.libc.lockf(this.fd, F_ULOCK, 0);
  }

  /**
   * Closes our descriptor. Queued datagrams are left to the service manager or a successor, if they
   * have a copy.
   */
  close(): void {
    if (this.#state === "closed") return;
    this.stopReading();
    this.#state = "closed";
    this.#loop.closeLater(this.fd);
  }

  /** Shuts the socket down for every copy, because no process would read from it. */
  retire(): void {
    if (this.#state === "closed") return;
    this.stopReading();
    this.#state = "closed";
    endListener(this.#loop.libc, this.fd);
  }
}

/** Opens a transparent socket. The error is an errno name. */
export const openTransparent = (loop: Loop, address: string, port: number) =>
  open(loop, address, port, true);
/** Opens a socket on one of the agent's own ports. The error is an errno name. */
export const openUdp = (loop: Loop, address: string, port: number) =>
  open(loop, address, port, false);

function open(
  loop: Loop,
  address: string,
  port: number,
  isTransparent: boolean,
): Result<number, string> {
  const { libc } = loop;
  const isIpv6 = address.includes(":");
  const fd = libc.socket(isIpv6 ? AF_INET6 : AF_INET, SOCK_DGRAM | SOCK_FLAGS, 0);
  if (fd < 0) return err(errnoName(loop.errno()));
  setReceiveBuffer(loop, fd);
  receiveIpFields(loop, fd, isIpv6);
  const level = isIpv6 ? SOL_IPV6 : SOL_IP;
  const isReady =
    setOption(loop, fd, SOL_SOCKET, SO_REUSEPORT, 1) === 0 &&
    (!isTransparent || setTransparent(loop, fd, isIpv6)) &&
    (!isIpv6 || setOption(loop, fd, SOL_IPV6, IPV6_V6ONLY, 1) === 0) &&
    setOption(loop, fd, level, isIpv6 ? IPV6_ORIGDSTADDR : IP_ORIGDSTADDR, 1) === 0 &&
    libc.bind(fd, loop.at(NAME_AT), writeSockaddr(loop.arena.bytes, NAME_AT, address, port)) === 0;
  if (isReady) return ok(fd);
  const reason = errnoName(loop.errno());
  libc.close(fd);
  return err(reason);
}
