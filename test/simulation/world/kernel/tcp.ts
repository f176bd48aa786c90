// TCP (RFC 9293) with Linux's timers and errors: retransmission, flow control, keepalive, half-close
// and resets. It has no congestion control and no urgent data. Unix stream sockets use it too.
// After the SYN, the two sockets refer to each other, which replaces conntrack.
import type { Timer } from "#agent/base/clock.ts";
import * as C from "#agent/os/sys/libc.ts";
import type { Packet } from "./firewall.ts";
import type { Machine } from "./machine.ts";
import { E } from "./open-file.ts";
import { type End, findListener, type Message, Socket } from "./socket.ts";

const BUFFER_BYTES = 131_072;
const SEGMENT_BYTES = [1_448, 32_768] as const;
const RTO_MS = { first: 200, syn: 1_000, max: 120_000 };
/** tcp_syn_retries and tcp_retries2. */
const RETRIES = { syn: 6, data: 15 };
const FIN_TIMEOUT_MS = 60_000;

/** A FIN has no bytes, and takes one sequence number. */
interface Segment {
  readonly sequence: number;
  readonly bytes?: Buffer;
}
const endOf = ({ sequence, bytes }: Segment): number => sequence + (bytes?.length ?? 1);

export class TcpSocket extends Socket {
  readonly protocol = "tcp";
  state: "new" | "listen" | "syn_sent" | "syn_received" | "open" | "time_wait" | "closed" = "new";
  /** SO_ORIGINAL_DST. */
  originalDestination: End | undefined;
  readonly acceptQueue: TcpSocket[] = [];
  /** The fields of TCP_INFO. Sequence numbers start at 0 after the SYN. */
  readonly info = {
    written: 0,
    sent: 0,
    acked: 0,
    received: 0,
    unread: 0,
    retransmits: 0,
    totalRetransmits: 0,
    probes: 0,
    segmentsIn: 0,
    lastAckMs: 0,
    lastDataMs: 0,
    isClient: false,
    hasSentFin: false,
    hasReceivedFin: false,
  };
  /** A stateful firewall drops this connection's packets. */
  isForgotten = false;
  #peer: TcpSocket | undefined;
  #listener: TcpSocket | undefined;
  /** The SYN after NAT, once the firewall has passed it. */
  #syn: Packet | undefined;
  #unacked: Segment[] = [];
  readonly #outOfOrder = new Map<number, Segment>();
  readonly #input: Buffer[] = [];
  #windowEnd = BUFFER_BYTES;
  #advertisedEnd = BUFFER_BYTES;
  #isWriteBlocked = false;
  #isReadShut = false;
  #isOrphan = false;
  #waitingSinceMs = 0;
  #retransmission: Timer | undefined;
  #keepalive: Timer | undefined;

  get isListening(): boolean {
    return this.state === "listen";
  }

  get #isOver(): boolean {
    return this.state === "closed" || this.state === "time_wait";
  }

  get #nowMs(): number {
    return this.machine.scheduler.nowMs;
  }

  override poll(): number {
    const { info, state } = this;
    if (state === "listen") return this.acceptQueue.length > 0 ? C.EPOLLIN : 0;
    if (state === "syn_sent") return 0;
    const isEnded = info.hasReceivedFin || this.#isReadShut || this.#isOver;
    let events = isEnded ? C.EPOLLIN | C.EPOLLRDHUP : 0;
    if (info.unread > 0) events |= C.EPOLLIN;
    if (!this.#isWriteBlocked || this.#isOver) events |= C.EPOLLOUT;
    if (this.#isOver || (isEnded && info.hasSentFin)) events |= C.EPOLLHUP;
    return this.error === 0 ? events : events | C.EPOLLERR;
  }

  override setOption(level: number, name: number, value: number): void {
    super.setOption(level, name, value);
    if (name === (level === C.SOL_TCP ? C.TCP_KEEPIDLE : C.SO_KEEPALIVE)) this.#keepAlive();
  }

  listen(): number {
    this.state = "listen";
    return 0;
  }

  accept(): TcpSocket | number {
    return this.isListening ? (this.acceptQueue.shift() ?? -E.EAGAIN) : -E.EINVAL;
  }

  connect(to: End): number {
    const { machine } = this;
    const isUnix = to.address.startsWith("/");
    if (isUnix && machine.disk.find(to.address) === undefined) return -E.ENOENT;
    if (!this.hasRoute(to)) return -E.ENETUNREACH;
    if (machine.dialError !== 0 && !machine.isLocal(to.address)) return -machine.dialError;
    this.local = this.sourceFor(to);
    this.remote = to;
    this.state = "syn_sent";
    this.info.isClient = true;
    this.#startTimer();
    this.#sendSyn();
    return isUnix ? 0 - this.takeError() : -E.EINPROGRESS;
  }

  #sendSyn(): void {
    const { machine, local: from, uid, mark } = this;
    const to = this.remote as End;
    if (this.#syn !== undefined) this.#routeSyn(this.#syn);
    else
      machine.firewall.filter("output", { protocol: "tcp", from, to, uid, mark }, (syn) => {
        if (this.state !== "syn_sent") return;
        this.#syn ??= syn;
        this.#routeSyn(this.#syn);
      });
  }

  #routeSyn(syn: Packet): void {
    const { machine } = this;
    const { from, to } = syn;
    const target = machine.network.machines.get(to.address);
    if (syn.isUnreachable) this.#fail(E.EHOSTUNREACH);
    else if (machine.isLocal(to.address, syn.mark)) this.#deliverSyn(machine, syn);
    else if (target?.isReachable)
      machine.network.send(machine, target, undefined, () =>
        target.firewall.filter("prerouting", { protocol: "tcp", from, to, mark: 0 }, (passed) =>
          this.#deliverSyn(target, passed),
        ),
      );
    // ARP gives up after 3 s.
    else if (this.info.retransmits >= 2) this.#fail(E.EHOSTUNREACH);
  }

  #deliverSyn(target: Machine, { from, to }: Packet): void {
    const listener = findListener(target, "tcp", to, from.port) as TcpSocket | undefined;
    if (listener === undefined || (to.port === target.rejectedPort && target !== this.machine)) {
      target.network.send(target, this.machine, undefined, () => {
        if (this.state === "syn_sent") this.#fail(E.ECONNREFUSED);
      });
      return;
    }
    if (this.#peer !== undefined && !this.#peer.#isOver) return; // it retransmits its SYN-ACK
    const child = new TcpSocket(target, listener.uid);
    child.options = new Map(listener.options);
    child.register(to);
    child.remote = from;
    child.originalDestination = this.remote;
    child.state = "syn_received";
    child.#listener = listener;
    child.#peer = this;
    this.#peer = child;
    child.#startTimer();
    child.#transmit("probe");
  }

  send({ bytes }: Message): number {
    const { info } = this;
    if (this.error !== 0) return -this.takeError();
    if (this.state === "syn_sent") return -E.EAGAIN;
    if (this.state !== "open" || info.hasSentFin) return -E.EPIPE;
    const limit = this.option(C.SOL_SOCKET, C.SO_SNDBUFFORCE) ?? BUFFER_BYTES;
    const count = Math.min(bytes.length, limit - (info.written - info.acked));
    this.#isWriteBlocked = count < bytes.length;
    for (let at = 0; at < count; ) {
      const end = Math.min(count, at + (this.machine.scheduler.between(...SEGMENT_BYTES) | 0));
      this.#unacked.push({ sequence: info.written + at, bytes: bytes.subarray(at, end) });
      at = end;
    }
    info.written += count;
    this.#flush();
    return count === 0 && bytes.length > 0 ? -E.EAGAIN : count;
  }

  receive(bytesMax: number, peeks = false): Message | number {
    const { info } = this;
    if (info.unread === 0 && !info.hasReceivedFin) {
      if (this.error !== 0) return -this.takeError();
      if (!this.#isOver && !this.#isReadShut) return -E.EAGAIN;
    }
    // Only the segments that this read needs are copied.
    let [count, length] = [0, 0];
    while (count < this.#input.length && length < bytesMax)
      length += (this.#input[count++] as Buffer).length;
    const all =
      count === 1 ? (this.#input[0] as Buffer) : Buffer.concat(this.#input.slice(0, count));
    const bytes = all.subarray(0, bytesMax);
    if (peeks) return { bytes };
    this.#input.splice(0, count, ...(bytes.length < length ? [all.subarray(bytesMax)] : []));
    info.unread -= bytes.length;
    const isWindowSmall = this.#advertisedEnd - info.received < BUFFER_BYTES / 2;
    if (isWindowSmall && this.state === "open") this.#transmit("ack");
    return { bytes };
  }

  shutdown(how: number): number {
    if (this.state === "listen" || this.state === "syn_sent") this.reset();
    else if (this.state !== "open") return -E.ENOTCONN;
    else if (how !== C.SHUT_RD && !this.info.hasSentFin) {
      this.info.hasSentFin = true;
      this.#unacked.push({ sequence: this.info.written++ });
      this.#flush();
    }
    this.#isReadShut ||= how !== C.SHUT_WR;
    this.notify();
    return 0;
  }

  /** As connect() with AF_UNSPEC. */
  reset(): void {
    const wasOpen = this.state === "open";
    this.#fail(wasOpen ? E.ECONNRESET : 0);
    if (wasOpen) this.#transmit("reset");
    for (const child of this.acceptQueue.splice(0)) child.reset();
  }

  protected override close(): void {
    this.#isOrphan = true;
    if (this.#isOver) return;
    if (this.state !== "open" || this.info.unread > 0 || this.option(C.SOL_SOCKET, C.SO_LINGER))
      this.reset();
    else {
      this.shutdown(C.SHUT_RDWR);
      this.#keepAlive();
    }
  }

  override destroy(): void {
    super.destroy();
    this.state = "closed";
    this.#unacked = [];
    this.#retransmission?.cancel();
    this.#keepalive?.cancel();
  }

  #fail(error: number): void {
    this.destroy();
    this.error = error;
    this.notify();
  }

  #flush(): void {
    for (;;) {
      const next = this.#unacked.find(({ sequence }) => sequence >= this.info.sent);
      if (next === undefined || next.sequence >= this.#windowEnd) break;
      this.info.sent = endOf(next);
      this.#transmit(next);
    }
    if (this.#unacked.length > 0 && this.#retransmission === undefined) this.#startTimer();
  }

  /** A probe is any packet without data that the peer must acknowledge, such as a SYN-ACK. */
  #transmit(packet: Segment | "ack" | "probe" | "reset"): void {
    const peer = this.#peer as TcpSocket;
    if (this.isForgotten || peer.isForgotten) return;
    const { received, unread } = this.info;
    const windowEnd = received - unread + BUFFER_BYTES;
    this.#advertisedEnd = windowEnd;
    const payload = typeof packet === "object" ? packet.bytes : undefined;
    this.machine.network.send(this.machine, peer.machine, payload, () => {
      if (packet === "reset") peer.#onReset();
      else peer.#onPacket(packet, received, windowEnd);
    });
  }

  #onReset(): void {
    if (!this.#isOver) this.#fail(this.info.hasReceivedFin ? E.EPIPE : E.ECONNRESET);
  }

  #onPacket(packet: Segment | "ack" | "probe", ack: number, windowEnd: number): void {
    const { info } = this;
    info.segmentsIn++;
    info.probes = 0;
    info.lastAckMs = this.#nowMs;
    if (this.state === "syn_sent" || this.state === "syn_received") this.#establish();
    // The agent's connect probes withhold the handshake's last ACK.
    if (this.state === "open" && this.option(C.SOL_TCP, C.TCP_QUICKACK) === 0) return;
    if (this.state === "open" && typeof packet === "object") this.#onSegment(packet);
    if (this.state === "closed") this.#transmit("reset");
    else if (packet !== "ack") this.#transmit("ack");
    if (this.state === "open") this.#onAck(ack, windowEnd);
  }

  #establish(): void {
    this.state = "open";
    this.#stopTimer();
    this.#keepAlive();
    const listener = this.#listener;
    if (listener?.isListening === false) this.destroy();
    else listener?.acceptQueue.push(this);
    (listener ?? this).notify();
  }

  #onSegment(segment: Segment): void {
    const { info } = this;
    if (segment.sequence < info.received) return;
    if (segment.bytes !== undefined && this.#isReadShut && info.hasSentFin) {
      this.#fail(E.ECONNRESET);
      return;
    }
    this.#outOfOrder.set(segment.sequence, segment);
    for (;;) {
      const next = this.#outOfOrder.get(info.received);
      if (next === undefined) return;
      this.#outOfOrder.delete(info.received);
      info.received = endOf(next);
      info.lastDataMs = this.#nowMs;
      info.unread += next.bytes?.length ?? 0;
      if (next.bytes === undefined) info.hasReceivedFin = true;
      else this.#input.push(next.bytes);
      this.notify();
    }
  }

  #onAck(ack: number, windowEnd: number): void {
    const { info } = this;
    const wasClosed = info.acked >= this.#windowEnd;
    this.#windowEnd = Math.max(this.#windowEnd, windowEnd);
    if (ack > info.acked || (wasClosed && ack < this.#windowEnd)) this.#stopTimer();
    info.acked = Math.max(info.acked, ack);
    while (this.#unacked[0] !== undefined && endOf(this.#unacked[0]) <= ack) this.#unacked.shift();
    if (this.#isWriteBlocked && info.written - info.acked < BUFFER_BYTES / 2) {
      this.#isWriteBlocked = false;
      this.notify();
    }
    if (info.hasSentFin && info.hasReceivedFin && info.acked === info.written) {
      this.destroy();
      this.state = "time_wait";
    } else this.#flush();
  }

  #stopTimer(): void {
    this.#retransmission?.cancel();
    this.#retransmission = undefined;
    this.info.retransmits = 0;
  }

  #startTimer(backoffs = 0): void {
    if (backoffs === 0) this.#waitingSinceMs = this.#nowMs;
    const firstMs = this.state === "open" ? RTO_MS.first : RTO_MS.syn;
    const userMs = this.option(C.SOL_TCP, C.TCP_USER_TIMEOUT) || Number.POSITIVE_INFINITY;
    const leftMs = this.#waitingSinceMs + userMs - this.#nowMs;
    const ms = Math.min(firstMs * 2 ** backoffs, RTO_MS.max, leftMs);
    this.#retransmission = this.machine.scheduler.after(ms, () => {
      const { retransmits, probes, sent, acked } = this.info;
      // Probes, even those of keepalive, count only against data that cannot leave (tcp_probe_timer).
      const attempts = retransmits + (sent > acked && this.machine.isLinkUp ? 0 : probes);
      const retries = this.state === "open" ? RETRIES.data : RETRIES.syn;
      if (ms === leftMs || attempts >= retries) this.#fail(E.ETIMEDOUT);
      else {
        this.#startTimer(backoffs + 1);
        this.#retransmit();
      }
    });
  }

  #retransmit(): void {
    const { info } = this;
    const inFlight = this.#unacked.filter(({ sequence }) => sequence < info.sent);
    if (this.state === "open" && inFlight.length === 0) info.probes++;
    else {
      info.retransmits++;
      info.totalRetransmits++;
    }
    if (this.state === "syn_sent") this.#sendSyn();
    else if (inFlight.length === 0) this.#transmit("probe");
    for (const segment of inFlight) this.#transmit(segment);
  }

  /** As in Linux, this timer also ends an orphan in FIN-WAIT-2. */
  #keepAlive(afterMs?: number): void {
    this.#keepalive?.cancel();
    if (this.state !== "open") return;
    if (!this.#isOrphan && !this.option(C.SOL_SOCKET, C.SO_KEEPALIVE)) return;
    const seconds = this.option(C.SOL_TCP, C.TCP_KEEPIDLE) ?? 7_200;
    const idleMs = this.#isOrphan ? FIN_TIMEOUT_MS : seconds * 1_000;
    this.#keepalive = this.machine.scheduler.after(afterMs ?? idleMs, () => {
      const quietMs = Math.ceil(this.#nowMs - this.info.lastAckMs);
      if (this.#unacked.length > 0) this.#keepAlive();
      else if (this.#isOrphan) this.destroy();
      else if (quietMs < idleMs) this.#keepAlive(idleMs - quietMs);
      else this.#probe(quietMs);
    });
  }

  #probe(quietMs: number): void {
    const userMs = this.option(C.SOL_TCP, C.TCP_USER_TIMEOUT);
    const { probes } = this.info;
    if (
      userMs
        ? probes > 0 && quietMs >= userMs
        : probes >= (this.option(C.SOL_TCP, C.TCP_KEEPCNT) ?? 9)
    ) {
      this.reset();
      this.error = E.ETIMEDOUT;
      return;
    }
    this.info.probes++;
    this.#keepAlive((this.option(C.SOL_TCP, C.TCP_KEEPINTVL) ?? 75) * 1_000);
    this.#transmit("probe");
  }
}
