// The short mesh connection that gives a datagram session its next keys. Its handshake verifies the
// current certificates of both ends. The acceptor confirms the keys on the session's own
// connection, so this one carries only the acceptor's secret and REKEY
// (docs/design/mesh-protocol.md).
import type { MeshTarget, Stream } from "#agent/base/net/net.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import { ErrorBoundary } from "#agent/proxy/connection/error-boundary.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { type Handshake, handshakeOf } from "./key-phases.ts";
import { greeting, MessageBuffer, REKEY, SECRET_BYTES } from "./session-messages.ts";

export interface RekeyEvents {
  /** Called before the acceptor can use the keys. */
  onHandshake(handshake: Handshake): void;
  /** The dial failed, or close() was not called within dialTimeoutMs. */
  onFailure(): void;
}

export class RekeyConnection extends ErrorBoundary {
  /** True once REKEY is written. */
  isSent = false;
  readonly #udp: UdpContext;
  readonly #port: number;
  readonly #events: RekeyEvents;
  readonly #limit: Deadline;
  readonly #peerSecret = new MessageBuffer(SECRET_BYTES);
  #stream: Stream;

  /** `port` is the session's local UDP port. */
  constructor(udp: UdpContext, target: MeshTarget, port: number, events: RekeyEvents) {
    super(udp.proxy.context);
    this.#udp = udp;
    this.#port = port;
    this.#events = events;
    this.#limit = this.context.deadline(() => events.onFailure());
    this.#limit.set(this.context.nowMs() + udp.bounds.dialTimeoutMs);
    this.#stream = this.context.deps.network.dial(target, this);
  }

  close(): void {
    this.#limit.cancel();
    this.#stream.close();
  }

  protected override opened(stream: Stream): void {
    this.#stream = stream;
  }

  protected received(stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#peerSecret.read(bytes, start, end) < end) this.#events.onFailure();
    else if (this.#peerSecret.isComplete) this.#sendRekey(stream);
  }

  #sendRekey(stream: Stream): void {
    const dialler = this.#udp.datagrams.crypto.randomBytes(SECRET_BYTES);
    const acceptor = this.#peerSecret.bytes;
    this.#events.onHandshake(handshakeOf(this.#udp, stream, { dialler, acceptor }));
    const message = greeting(REKEY, this.#port, dialler);
    this.isSent = stream.write(message, 0, message.length) === message.length;
    if (!this.isSent) this.#events.onFailure();
  }

  protected writable(): void {}
  protected ended(): void {
    this.closed();
  }
  /** The acceptor closes the connection once it has read REKEY. */
  protected closed(): void {
    if (!this.isSent) this.#events.onFailure();
  }
  protected abandon(): void {
    this.#events.onFailure();
  }
}
