// The accepting end of a datagram session between agents. Its mTLS connection authenticates the
// peer and names one port of one local workload.
//
//   fresh --HELLO, READY--> ready --connection closed, protocol error, certificate expired--> over
import { type DatagramSocket, TAG_BYTES } from "../../base/net/datagrams.ts";
import type { Stream } from "../../base/net/net.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import {
  PAYLOAD_AT,
  SEALED_PAYLOAD_MAX,
  SESSION_KEY_BYTES,
  SealedDatagrams,
  sessionKeys,
} from "../../protocol/mesh/datagram-cipher.ts";
import { callerOfPeer } from "../connection/callers.ts";
import { ErrorBoundary } from "../connection/error-boundary.ts";
import type { Arrival, Inbound } from "../context/arrival.ts";
import { arrivalOf } from "./destination.ts";
import { FlowTable } from "./flow-table.ts";
import { InboundFlow } from "./inbound-flow.ts";
import { EXPORTER_LABEL, HELLO, HELLO_BYTES, READY, RENEW } from "./session-messages.ts";
import { claimFlow, type UdpContext } from "./udp-context.ts";

export interface InboundSessionFacts {
  readonly meshPort: number;
  /** Called when the session has ended. */
  onOver(session: InboundSession): void;
}

export class InboundSession extends ErrorBoundary {
  readonly flows: FlowTable<number, InboundFlow>;
  readonly #udp: UdpContext;
  readonly #stream: Stream;
  readonly #facts: InboundSessionFacts;
  readonly #limit: Deadline;
  readonly #hello: number[] = [];
  #inbound: Inbound;
  #socket: DatagramSocket | undefined;
  #sealed: SealedDatagrams | undefined;
  #hasRequestedRenewal = false;
  #isOver = false;

  constructor(udp: UdpContext, inbound: Inbound, stream: Stream, facts: InboundSessionFacts) {
    super(udp.proxy.context);
    this.#udp = udp;
    this.#inbound = inbound;
    this.#stream = stream;
    this.#facts = facts;
    this.flows = new FlowTable(udp.bounds.sessionFlowsMax);
    this.#limit = this.context.deadline(() => this.end());
    this.#limit.set(this.context.nowMs() + udp.bounds.dialTimeoutMs);
    stream.handler = this;
  }

  get arrival(): Arrival {
    return arrivalOf(this.#stream);
  }
  /** The identity of the destination workload. */
  get identity(): string {
    return this.#inbound.workload.identity;
  }

  protected override opened(): void {}
  protected received(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    for (let at = start; at < end; at++) this.#hello.push(bytes[at] as number);
    if (this.#socket !== undefined || this.#hello.length > HELLO_BYTES) this.end();
    else if (this.#hello.length === HELLO_BYTES) this.#begin(stream);
  }

  #begin(stream: Stream): void {
    const [message, high = 0, low = 0] = this.#hello;
    const port = high * 256 + low;
    if (message !== HELLO || port === 0) {
      this.end();
      return;
    }
    const { datagrams, drops } = this.#udp;
    const exported = datagrams.exportKey(stream, EXPORTER_LABEL, SESSION_KEY_BYTES);
    const keys = sessionKeys(exported, "acceptor", (key) => datagrams.aead(key));
    this.#sealed = new SealedDatagrams(keys);
    const ports = { from: this.#facts.meshPort, to: port };
    const socket = datagrams.connectAlongside(stream, ports, {
      onDatagram: (bytes, start, end) => this.#runProtected(() => this.#arrived(bytes, start, end)),
      onRefused: () => drops.add("not_sent"),
      onNotSent: (datagrams) => drops.add("not_sent", datagrams),
    });
    if (typeof socket === "string") {
      this.#udp.proxy.deps.log.warn("cannot open a UDP socket for a peer's session", {
        reason: socket,
      });
      this.end();
      return;
    }
    this.#socket = socket;
    this.#limit.cancel();
    this.#sendMessage(READY);
  }

  #sendMessage(message: number): void {
    if (this.#stream.write(Uint8Array.of(message), 0, 1) !== 1) this.end();
  }

  #arrived(bytes: Uint8Array, start: number, end: number): void {
    const outcome = this.#sealed?.open(bytes, start, end) ?? "forged";
    if (outcome !== "opened") {
      this.#udp.drops.add(outcome);
      return;
    }
    if (this.#stream.peerExpiry?.isExpired === true) {
      this.#udp.drops.add("denied");
      this.end();
      return;
    }
    const id = this.#sealed?.flow ?? 0;
    const flow = this.flows.get(id) ?? this.#newFlow(id);
    if (flow === undefined) this.#udp.drops.add("connection_limit");
    else flow.take(bytes, start + PAYLOAD_AT, end - TAG_BYTES);
  }

  #newFlow(id: number): InboundFlow | undefined {
    const { peerAddress: address, peerPort, mesh } = this.#stream;
    const share = mesh && callerOfPeer(this.context.shares, mesh, this.#stream);
    if (share === undefined || !claimFlow(this.#udp, share, this.flows)) return undefined;
    const flow = new InboundFlow(this.#udp, this.#inbound, {
      caller: { identity: mesh?.identity, address },
      share,
      arrival: this.arrival,
      peerPort,
      reply: (bytes, start, end) => this.#reply(id, bytes, start, end),
    });
    this.flows.add(id, flow);
    return flow;
  }

  #reply(flow: number, bytes: Uint8Array, start: number, end: number): boolean {
    const { drops, datagrams } = this.#udp;
    if (this.#sealed === undefined || this.#socket === undefined) return false;
    if (end - start > SEALED_PAYLOAD_MAX) {
      drops.add("too_long");
      return false;
    }
    const { scratch } = datagrams;
    const payload = { bytes, start, end };
    const sealedEnd = this.#sealed.seal(flow, payload, scratch.bytes, scratch.start);
    if (this.#sealed.isSpent) this.renew();
    const isSent = this.#socket.send(scratch.bytes, scratch.start, sealedEnd);
    if (!isSent) drops.add("not_sent");
    return isSent;
  }

  /** Requests that the dialling peer opens a new session with new keys. */
  renew(): void {
    if (this.#isOver || this.#socket === undefined || this.#hasRequestedRenewal) return;
    this.#hasRequestedRenewal = true;
    this.#sendMessage(RENEW);
  }

  /** Sends the peer to the successor. A session without flows yet would only add a port change. */
  handOver(): void {
    if (this.#socket === undefined) this.end();
    else this.renew();
  }

  /** Applies a new snapshot. `inbound` is undefined if the port is no longer declared. */
  refresh(inbound: Inbound | undefined): void {
    if (inbound === undefined) {
      this.end();
      return;
    }
    this.#inbound = inbound;
    for (const flow of this.flows.all()) flow.refresh(inbound);
  }

  #runProtected(task: () => void): void {
    try {
      task();
    } catch (error) {
      this.onInternalError(error);
    }
  }

  protected writable(): void {}
  protected ended(): void {
    this.end();
  }
  protected closed(): void {
    this.end();
  }
  protected abandon(): void {
    this.end();
  }

  end(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#limit.cancel();
    this.flows.endAll();
    this.#socket?.close();
    this.#stream.close();
    this.#facts.onOver(this);
  }
}
