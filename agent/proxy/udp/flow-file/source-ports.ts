// Keeps the source port that an app sees when its flow continues in another session or process
// (docs/design/upgrade.md#udp-flows). The kernel chose each port, so a peer cannot ask for another.
import type { Timer } from "#agent/base/clock.ts";
import type { DatagramSocket, FormerPort, QueuedDatagram } from "#agent/base/net/datagrams.ts";
import { memoryOf, type UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { FileRecord, type FlowFileDeps } from "./file-record.ts";

/** A flag beside the port. */
const SHARED = 1 << 16;
/** By then the sharing socket is closed, and the kernel may give its port to another flow. */
const SHARED_SECONDS = 5;
const PAUSES_MS = [5, 20, 75, 150, 250, 250, 250, 500, 500];

/** The source port of one flow. It outlasts the session and the process. */
export class PortRecord extends FileRecord {
  readonly #flow: number;

  /** `owner` names the verified sender and its target. */
  constructor(deps: FlowFileDeps, owner: string, flow: number) {
    super(deps, "ports", `${flow} ${owner}`);
    this.#flow = flow | 0;
  }

  /** The id must be equal too, because a peer could choose one whose hash collides. */
  get former(): FormerPort | undefined {
    const [flow, word = 0] = this.value ?? [];
    if (flow !== this.#flow) return undefined;
    return { port: word % SHARED, isShared: word >= SHARED && this.ageSeconds <= SHARED_SECONDS };
  }

  set(port: number): void {
    this.store([this.#flow, port]);
  }

  /** Lets the flow's next socket bind the port while `socket` is open, so that no reply is lost. */
  share(socket: DatagramSocket): void {
    socket.sharePort();
    this.store([this.#flow, socket.localPort + SHARED]);
  }
}

interface WaitingFlow {
  /** Returns false if the port is still in use. With `acceptsAnyPort`, it takes another instead. */
  open(acceptsAnyPort: boolean): boolean;
  send(datagram: QueuedDatagram): void;
}

/** Queues a flow's datagrams for up to 2 s, until its previous socket has shared or closed the port. */
export class PortWait {
  readonly #udp: UdpContext;
  readonly #flow: WaitingFlow;
  readonly #queue: QueuedDatagram[] = [];
  #timer: Timer | undefined;

  constructor(udp: UdpContext, flow: WaitingFlow) {
    this.#udp = udp;
    this.#flow = flow;
  }

  get isActive(): boolean {
    return this.#queue.length > 0;
  }

  /** At the thread's limit, the flow takes another port. */
  add(datagram: QueuedDatagram): void {
    this.#queue.push(datagram);
    this.#udp.portWaitBytes += memoryOf(datagram.bytes);
    if (this.#udp.portWaitBytes > this.#udp.bounds.queueBytesMax) this.#retry(PAUSES_MS.length);
    else if (this.#queue.length === 1) this.#retry(0);
  }

  cancel(): void {
    if (this.isActive) this.#udp.drops.add("not_sent", this.#takeAll().length);
  }

  #retry(round: number): void {
    const { deps } = this.#udp.proxy;
    const pauseMs = PAUSES_MS[round];
    try {
      if (this.#flow.open(pauseMs === undefined) || pauseMs === undefined)
        for (const datagram of this.#takeAll()) this.#flow.send(datagram);
      else this.#timer = deps.wheel.after(pauseMs, () => this.#retry(round + 1));
    } catch (error) {
      deps.bug(error);
      this.cancel();
    }
  }

  #takeAll(): readonly QueuedDatagram[] {
    this.#timer?.cancel();
    for (const { bytes } of this.#queue) this.#udp.portWaitBytes -= memoryOf(bytes);
    return this.#queue.splice(0);
  }
}
