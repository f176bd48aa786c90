// Sockets that carry whole messages: UDP, raw IPv4, and Unix sockets that pass descriptors.
import { EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, SHUT_RDWR } from "#agent/os/sys/libc.ts";
import type { Packet } from "./firewall.ts";
import type { Machine } from "./machine.ts";
import { E } from "./open-file.ts";
import { type End, findConnected, findListener, type Message, Socket } from "./socket.ts";

const QUEUED_MAX = 512;

abstract class MessageSocket extends Socket {
  protected readonly queue: Message[] = [];
  protected isReadShut = false;
  #isHungUp = false;

  get isListening(): boolean {
    return this.remote === undefined;
  }

  override poll(): number {
    const input = this.queue.length > 0 || this.isReadShut ? EPOLLIN : 0;
    return input | EPOLLOUT | (this.error ? EPOLLERR : 0) | (this.#isHungUp ? EPOLLHUP : 0);
  }

  /** Returns false if the queue is full. */
  enqueue(message: Message): boolean {
    if (this.queue.length === QUEUED_MAX) return false;
    for (const file of message.files ?? []) file.retain();
    this.queue.push(message);
    this.notify();
    return true;
  }

  /** The caller releases the message's files. */
  receive(bytesMax: number, peeks = false): Message | number {
    if (this.error !== 0) return -this.takeError();
    const message = peeks ? this.queue[0] : this.queue.shift();
    if (message === undefined) return -E.EAGAIN;
    if (peeks) for (const file of message.files ?? []) file.retain();
    return { ...message, bytes: message.bytes.subarray(0, bytesMax) };
  }

  shutdown(how: number): number {
    this.isReadShut = true;
    this.#isHungUp ||= how === SHUT_RDWR;
    this.notify();
    return 0;
  }
}

export class UdpSocket extends MessageSocket {
  readonly protocol = "udp";

  connect(to: End): number {
    if (!this.hasRoute(to)) return -E.ENETUNREACH;
    this.local = this.sourceFor(to);
    this.remote = to;
    return 0;
  }

  send({ bytes, from, to = this.remote }: Message): number {
    if (this.error !== 0) return -this.takeError();
    if (to === undefined) return -E.EDESTADDRREQ;
    if (!this.hasRoute(to)) return -E.ENETUNREACH;
    const { machine, uid, mark } = this;
    const ends = { protocol: "udp", from: from ?? this.sourceFor(to), to } as const;
    machine.firewall.filter("output", { ...ends, uid, mark }, (packet) => {
      const isLoopback = machine.isLocal(to.address, packet.mark);
      const target = isLoopback ? machine : machine.network.machines.get(to.address);
      if (target === undefined) return;
      const arrived = { ...ends, isLoopback, mark: isLoopback ? packet.mark : 0 };
      machine.network.send(machine, target, bytes, () =>
        target.firewall.filter("prerouting", arrived, (one) => this.#deliver(target, one, bytes)),
      );
    });
    return bytes.length;
  }

  #deliver(target: Machine, { from, to, tproxyPort }: Packet, bytes: Buffer): void {
    const socket =
      tproxyPort === undefined
        ? (findConnected(target, "udp", to, from) ?? findListener(target, "udp", to, from.port))
        : findListener(target, "udp", { address: "127.0.0.1", port: tproxyPort }, from.port);
    if (socket instanceof UdpSocket) socket.enqueue({ bytes, from, to });
    else if (tproxyPort === undefined) sendPortUnreachable(target, this.machine, from, to);
  }
}

function sendPortUnreachable(sender: Machine, receiver: Machine, client: End, port: End): void {
  sender.network.send(sender, receiver, undefined, () => {
    const socket = findConnected(receiver, "udp", client, port);
    if (socket === undefined) return;
    socket.error = E.ECONNREFUSED;
    socket.notify();
  });
}

const IPPROTO_UDP = 17;
/** An IPv4 header and a UDP or ICMP header. */
const HEADERS_BYTES = 28;

/** Sends UDP datagrams and ICMP's "port unreachable", with their IP headers. */
export class RawSocket extends UdpSocket {
  override send({ bytes }: Message): number {
    const isUdp = bytes[9] === IPPROTO_UDP;
    const head = isUdp ? bytes : bytes.subarray(HEADERS_BYTES);
    const from = { address: head.subarray(12, 16).join("."), port: head.readUInt16BE(20) };
    const to = { address: head.subarray(16, 20).join("."), port: head.readUInt16BE(22) };
    if (isUdp) return super.send({ bytes: bytes.subarray(HEADERS_BYTES), from, to });
    const { machine } = this;
    sendPortUnreachable(machine, machine.network.machines.get(from.address) ?? machine, from, to);
    return bytes.length;
  }
}

export class UnixSocket extends MessageSocket {
  readonly protocol = "unix";
  /** The other end of a socketpair(2). */
  peer: UnixSocket | undefined;
  /** SOCK_SEQPACKET reports the peer's close, and SOCK_DGRAM does not. */
  isSequenced = false;

  connect(): number {
    return -E.ENOENT; // no syslog daemon runs
  }

  send({ to, ...message }: Message): number {
    const peer = to === undefined ? this.peer : findListener(this.machine, "unix", to);
    if (!(peer instanceof UnixSocket)) return -E.ECONNREFUSED;
    if (peer.isReadShut) return -E.EPIPE;
    return peer.enqueue(message) ? message.bytes.length : -E.EAGAIN;
  }

  override receive(bytesMax: number, peeks = false): Message | number {
    const isOver = this.isSequenced && this.isReadShut && this.queue.length === 0;
    return isOver ? { bytes: Buffer.alloc(0) } : super.receive(bytesMax, peeks);
  }

  protected override close(): void {
    super.close();
    this.isReadShut = true;
    for (const { files = [] } of this.queue.splice(0)) for (const file of files) file.release();
    if (this.isSequenced) this.peer?.shutdown(SHUT_RDWR);
  }
}
