// The socket of an outbound flow to an endpoint without an agent. It keeps its source port across
// processes (source-ports.ts).
import type {
  DatagramEvents,
  DatagramSocket,
  IpFields,
  RemoteSocket,
} from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { PortRecord, PortWait } from "#agent/proxy/udp/flow-file/source-ports.ts";
import { isTftpRequest, TftpSocket } from "#agent/proxy/udp/protocols/tftp-socket.ts";
import type { UdpContext } from "./udp-context.ts";

export class PlainSocket {
  readonly record: PortRecord;
  /** True if no socket could be opened. */
  hasFailed = false;
  readonly #udp: UdpContext;
  readonly #to: OriginalDestination;
  readonly #events: DatagramEvents;
  #socket: RemoteSocket | undefined;
  /** `#socket`, or its wrapper for TFTP. The first datagram decides. */
  #sender: DatagramSocket | undefined;
  #isShared = false;
  #wait: PortWait | undefined;

  constructor(udp: UdpContext, flow: number, to: OriginalDestination, events: DatagramEvents) {
    this.#udp = udp;
    this.#to = to;
    this.#events = events;
    this.record = new PortRecord(udp, `${to.address} ${to.port}`, flow);
    this.#open(false);
  }

  /** Returns false if the datagram is dropped. */
  send(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean {
    if (this.#socket !== undefined) return this.#sendNow(bytes, start, end, ipFields);
    this.#wait ??= new PortWait(this.#udp, {
      open: (acceptsAnyPort) => {
        this.record.load();
        return this.#open(acceptsAnyPort);
      },
      send: (queued) => {
        if (!this.#sendNow(queued.bytes, 0, queued.bytes.length, queued.ipFields))
          this.#events.onNotSent(1);
      },
    });
    this.#wait.add({ bytes: bytes.slice(start, end), ipFields });
    return true;
  }

  #sendNow(bytes: Uint8Array, start: number, end: number, ipFields: IpFields): boolean {
    if (this.#socket === undefined) return false;
    this.#sender ??= isTftpRequest(bytes, start, end)
      ? new TftpSocket(this.#socket, this.#events, ({ address }) =>
          address === this.#to.address ? "server" : "other",
        )
      : this.#socket;
    return this.#sender.send(bytes, start, end, ipFields);
  }

  #open(acceptsAnyPort: boolean): boolean {
    const { address, port } = this.#to;
    const { datagrams } = this.#udp;
    let opened = datagrams.connect(address, port, this.#events, this.record.former);
    if (opened === "EADDRINUSE") {
      if (!acceptsAnyPort) return false;
      opened = datagrams.connect(address, port, this.#events);
    }
    if (typeof opened === "string") this.hasFailed = true;
    else {
      this.#socket = opened;
      this.record.set(opened.localPort);
    }
    return true;
  }

  pathBytes(bypassesCache?: boolean): number {
    return this.#socket?.pathBytes(bypassesCache) ?? 0;
  }

  sharePort(): void {
    this.#isShared = true;
    if (this.#socket !== undefined) this.record.share(this.#socket);
  }

  /** Replies still arrive. The flow's next socket to this endpoint gets another port. */
  stopSending(): void {
    this.#wait?.cancel();
    if (this.#socket !== undefined && !this.#isShared) this.record.clear();
  }

  close(): void {
    this.stopSending();
    (this.#sender ?? this.#socket)?.close();
    this.#socket = undefined;
  }
}
