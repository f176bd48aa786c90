// Reads the NFQUEUE in which the kernel holds each connection's SYN until the agent gives a verdict
// on the server (linux/netfilter/nfnetlink_queue.h). The client is still waiting in connect(). See
// agent/redirect/plan/nfqueue.ts.
import type { PendingConnect, SynVerdict } from "#agent/contracts/mesh/pending-connect.ts";
import {
  ARGUMENTS_AT,
  type Loop,
  RECEIVE_AT,
  RECEIVE_BYTES,
  type Watcher,
} from "#agent/os/loop/loop.ts";
import { setOption } from "#agent/os/loop/socket.ts";
import {
  EPERM,
  errnoName,
  type Libc,
  MSG_DONTWAIT,
  SO_RCVBUFFORCE,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";
import {
  DYNAMIC_MARK,
  HOLD_QUEUE,
  REFUSED_MARK,
  REQUIRED_QUEUE,
  UNREACHABLE_MARK,
} from "#agent/os/sys/marks.ts";
import { type PacketEnds, readIpPacket } from "./ip-packet.ts";
import { HEADER_BYTES } from "./netfilter.ts";
import {
  forEachAttribute,
  NETLINK_NETFILTER,
  NLM_F_ACK,
  NLM_F_REQUEST,
  openNetlink,
  typeAt,
  writeHeader,
} from "./socket.ts";

const NFQUEUE = 3 << 8;
const PACKET = NFQUEUE;
const VERDICT = NFQUEUE | 1;
const CONFIG = NFQUEUE | 2;
/** Attributes of a packet message. */
const PACKET_HEAD = 1;
const VERDICT_HEAD = 2;
const MARK = 3;
const INDEV = 5;
const PAYLOAD = 10;
const UID = 16;
/** Attributes of a configuration message. */
const COMMAND = 1;
const PARAMS = 2;
const QUEUE_LENGTH = 3;
const MASK = 4;
const FLAGS = 5;
const BIND = 1;
const COPY_PACKET = 2;
/** If the queue is full or its reader too slow, packets pass as if there were no queue. */
const FAIL_OPEN = 1;
/** The kernel reports the uid of a local socket (Linux 3.14). */
const WITH_UID = 8;

/** Further SYNs pass unchecked. The socket's default buffer would hold only about 200. */
const QUEUED_MAX = 8_192;
const BYTES_PER_MESSAGE = 1_024;

/** Each queue numbers its own packets, so this is added to the ids of REQUIRED_QUEUE. */
const REQUIRED_IDS = 2 ** 32;

const DROP = 0;
const ACCEPT = 1;
/** Enough for both headers. */
const COPY_BYTES = 128;
/** Maximum reads per loop iteration, so that other sockets are served too. */
const READS_MAX = 64;
const MESSAGE_AT = ARGUMENTS_AT + 3_072;
/** Verdicts per system call. Each has at most 40 bytes. */
const VERDICTS_MAX = 16;
/**
 * A previous agent that did not pass its socket may still own the queue. The kernel reports that as
 * EPERM too, so binding is retried.
 */
const BIND_AGAIN_MS = 250;
const BINDS_MAX = 30_000 / BIND_AGAIN_MS;
/** After this time the client has repeated its SYN, which the successor checks. */
const HANDOVER_MS = 1_000;

const MARKS: Partial<Record<SynVerdict, number>> = {
  refused: REFUSED_MARK,
  unreachable: UNREACHABLE_MARK,
  redirect: DYNAMIC_MARK,
};

type OnVerdict = (verdict: SynVerdict) => void;

/** Decides on a packet without a conntrack entry. The sender retransmits a dropped packet. */
type UntrackedPacketHandler = (packet: PacketEnds, onVerdict: (isDropped: boolean) => void) => void;

export class ConnectQueue implements Watcher {
  readonly #loop: Loop;
  readonly #libc: Libc;
  readonly #onCall: (call: PendingConnect, resolve: OnVerdict) => void;
  readonly #evaluate: UntrackedPacketHandler;
  readonly #fail: (code: string) => void;
  /** The ids of the SYNs without a verdict. */
  readonly #waiting = new Set<number>();
  /** Sent together at the end of the loop iteration, so that their clients' requests share packets. */
  readonly #verdicts: { readonly id: number; readonly result: SynVerdict }[] = [];
  readonly #sender = { run: () => this.#sendVerdicts() };
  #fd = -1;
  #binds = 0;
  #state: "reading" | "handed_over" | "closed" = "reading";

  /**
   * `evaluate` handles mid-connection packets. `fail` is called if this host does not permit
   * reading the queue; connections then proceed unchecked. `inherited` is a predecessor's `fd`, which
   * the loop holds.
   */
  constructor(
    loop: Loop,
    onCall: (call: PendingConnect, resolve: OnVerdict) => void,
    evaluate: UntrackedPacketHandler,
    fail: (code: string) => void,
    inherited?: number,
  ) {
    this.#loop = loop;
    this.#libc = loop.libc;
    this.#onCall = onCall;
    this.#evaluate = evaluate;
    this.#fail = fail;
    if (inherited === undefined) this.#open();
    else {
      loop.unwatch(inherited);
      this.#use(inherited);
    }
  }

  /** The socket that owns the queue, for a successor. Each process decides on the SYNs that it reads. */
  get fd(): number | undefined {
    return this.#fd < 0 ? undefined : this.#fd;
  }

  get isClosed(): boolean {
    return this.#state === "closed";
  }

  #use(fd: number): void {
    this.#fd = fd;
    // An inherited socket may have packets to read, and this queue too, so no reply is awaited.
    for (const attributes of [[BINDING], settingsOf(WITH_UID)])
      this.#send(fd, this.#write(MESSAGE_AT, CONFIG, NLM_F_REQUEST, attributes, REQUIRED_QUEUE));
    this.#loop.watch(fd, this, "level");
  }

  #open(): void {
    if (this.#state !== "reading") return;
    const fd = openNetlink(this.#libc, NETLINK_NETFILTER);
    const error = fd < 0 ? this.#loop.errno() : this.#bind(fd);
    if (error === 0) {
      this.#use(fd);
      return;
    }
    if (fd >= 0) this.#libc.close(fd);
    if (error === EPERM && ++this.#binds < BINDS_MAX)
      this.#loop.wheel.after(BIND_AGAIN_MS, () => this.#open());
    else this.#fail(errnoName(error));
  }

  /** Binds the queue. Returns 0 or an errno. */
  #bind(fd: number): number {
    const error = this.#configure(fd, [BINDING]);
    if (error !== 0) return error;
    setOption(this.#loop, fd, SOL_SOCKET, SO_RCVBUFFORCE, QUEUED_MAX * BYTES_PER_MESSAGE);
    return this.#configure(fd, settingsOf(FAIL_OPEN | WITH_UID));
  }

  #configure(fd: number, attributes: readonly Attribute[]): number {
    this.#send(fd, this.#write(MESSAGE_AT, CONFIG, NLM_F_REQUEST | NLM_F_ACK, attributes));
    const { base, words } = this.#loop.arena;
    const count = this.#libc.recv(fd, base + RECEIVE_AT, RECEIVE_BYTES, MSG_DONTWAIT);
    return count < HEADER_BYTES ? this.#loop.errno() : -(words[(RECEIVE_AT + 16) >> 2] as number);
  }

  /** Writes one message, and returns its end. */
  #write(
    start: number,
    type: number,
    flags: number,
    attributes: readonly Attribute[],
    queue = HOLD_QUEUE,
  ): number {
    const view = this.#view;
    let at = start + HEADER_BYTES;
    for (const [name, values, bytes = values.length * 4] of attributes) {
      view.setUint16(at, 4 + bytes, true);
      view.setUint16(at + 2, name, true);
      values.forEach((value, i) => {
        view.setUint32(at + 4 + 4 * i, value);
      });
      at += 4 + values.length * 4;
    }
    writeHeader(this.#loop.arena.bytes, start, at - start, type, flags);
    view.setUint32(start + 16, queue);
    return at;
  }

  #send(fd: number, end: number): void {
    this.#libc.send(fd, this.#loop.at(MESSAGE_AT), end - MESSAGE_AT, MSG_DONTWAIT);
  }

  #lazyView: DataView | undefined;
  get #view(): DataView {
    this.#lazyView ??= new DataView(this.#loop.arena.buffer);
    return this.#lazyView;
  }

  onReady(): void {
    const { base } = this.#loop.arena;
    for (let reads = 0; reads < READS_MAX && this.#state === "reading"; reads++) {
      const count = this.#libc.recv(this.#fd, base + RECEIVE_AT, RECEIVE_BYTES, MSG_DONTWAIT);
      if (count <= 0) return;
      this.#read(RECEIVE_AT + count);
    }
  }

  #read(end: number): void {
    const view = this.#view;
    const { bytes } = this.#loop.arena;
    if (typeAt(bytes, RECEIVE_AT) !== PACKET) return;
    const firstId = view.getUint16(RECEIVE_AT + 18) === REQUIRED_QUEUE ? REQUIRED_IDS : 0;
    let id: number | undefined;
    let isLocal = true;
    let uid: number | undefined;
    let packet: PacketEnds | undefined;
    forEachAttribute(bytes, RECEIVE_AT + HEADER_BYTES, end, (type, start, stop) => {
      if (type === PACKET_HEAD) id = firstId + view.getUint32(start);
      else if (type === INDEV) isLocal = false;
      else if (type === UID) uid = view.getUint32(start);
      else if (type === PAYLOAD) packet = readIpPacket(bytes, start, stop);
    });
    if (id !== undefined) this.#onPacket(id, packet, isLocal, isLocal ? uid : undefined);
  }

  #onPacket(id: number, packet: PacketEnds | undefined, isLocal: boolean, uid?: number): void {
    if (packet?.isFirst === false)
      this.#evaluate(packet, (isDropped) => this.#decide(id, isDropped ? "silent" : "up"));
    else this.#hold(id, packet && { from: packet.from, to: packet.to, isLocal, uid });
  }

  #hold(id: number, call: PendingConnect | undefined): void {
    const resolve = (result: SynVerdict): void => {
      if (this.#waiting.delete(id)) this.#decide(id, result);
      if (this.#state === "handed_over" && this.#waiting.size === 0) this.close();
    };
    this.#waiting.add(id);
    if (call === undefined) resolve("up");
    else this.#onCall(call, resolve);
  }

  #decide(id: number, result: SynVerdict): void {
    if (this.isClosed) return;
    const count = this.#verdicts.push({ id, result });
    if (count === VERDICTS_MAX) this.#sendVerdicts();
    else if (count === 1) this.#loop.sendSoon(this.#sender);
  }

  #sendVerdicts(): void {
    let end = MESSAGE_AT;
    for (const { id, result } of this.#verdicts.splice(0)) {
      const mark = MARKS[result];
      const attributes: Attribute[] = [
        [VERDICT_HEAD, [result === "silent" ? DROP : ACCEPT, id >>> 0]],
      ];
      if (mark !== undefined) attributes.push([MARK, [mark]]);
      const queue = id < REQUIRED_IDS ? HOLD_QUEUE : REQUIRED_QUEUE;
      end = this.#write(end, VERDICT, NLM_F_REQUEST, attributes, queue);
    }
    if (end > MESSAGE_AT) this.#send(this.#fd, end);
  }

  /** Leaves further SYNs to the successor, and closes when the running checks have ended. */
  handOver(): void {
    if (this.#state !== "reading") return;
    if (this.#waiting.size === 0) {
      this.close();
      return;
    }
    this.#state = "handed_over";
    this.#loop.unwatch(this.#fd);
    this.#loop.hold(this.#fd);
    this.#loop.wheel.after(HANDOVER_MS, () => this.close("silent"));
  }

  /** Gives this verdict to the pending connects of HOLD_QUEUE. Without a successor, later ones pass unchecked. */
  close(verdict: SynVerdict = "up"): void {
    if (this.isClosed) return;
    for (const id of this.#waiting) this.#decide(id, id < REQUIRED_IDS ? verdict : "silent");
    this.#waiting.clear();
    this.#sendVerdicts();
    this.#state = "closed";
    if (this.#fd < 0) return;
    this.#loop.unwatch(this.#fd); // a successor's copy would keep it in the epoll set
    this.#loop.closeLater(this.#fd);
  }
}

/** Values are 32 bits each, in network byte order. `bytes` is the payload length, if shorter. */
type Attribute = readonly [name: number, values: readonly number[], bytes?: number];

const BINDING: Attribute = [COMMAND, [BIND << 24]];
const settingsOf = (flags: number): Attribute[] => [
  [PARAMS, [COPY_BYTES, COPY_PACKET << 24], 5], // struct nfqnl_msg_config_params is packed
  [QUEUE_LENGTH, [QUEUED_MAX]],
  [MASK, [flags]],
  [FLAGS, [flags]],
];
