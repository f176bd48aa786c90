// A Network for apps that use HTTP/2. Each dial returns a virtual connection, multiplexed over
// pooled connections to the app.
import {
  type CloseReason,
  type DialTarget,
  IGNORE,
  type Network,
  type Scratch,
  type Stream,
  type StreamHandler,
} from "#agent/base/net/net.ts";
import type { Http2Deps } from "#agent/protocol/http2/thread-state.ts";
import { ClientPool } from "./client-pool.ts";

/**
 * `idleMs` keeps a connection briefly after its last virtual connection closes, which every aborted
 * request causes. The number of connections follows the requests, because apps limit the streams
 * and the memory of each connection.
 */
const POOL = { vconnsPerConnection: 100, connectionsMax: Infinity, idleMs: 1_000 };

export class AppConnections implements Network {
  readonly scratch: Scratch;
  readonly #network: Network;
  readonly #pool: ClientPool;

  constructor(network: Network, deps: Http2Deps) {
    this.#network = network;
    this.#pool = new ClientPool(POOL, deps);
    this.scratch = network.scratch;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    if (target.is !== "plain" || target.wireProtocol !== "http2")
      return this.#network.dial(target, handler);
    const { address, port, from, source, tls, http2, via, preamble } = target;
    const terms = (tls ?? http2 ?? via) === undefined ? "" : JSON.stringify([tls, http2, via]);
    return this.#pool
      .connectionFor(
        `${via?.as} ${address} ${port} ${from ?? source} ${terms}${preamble === undefined ? "" : ` ${preamble}`}`,
        (connection) =>
          this.#network.dial(
            tls === undefined ? (via ?? target) : target,
            preamble === undefined || tls !== undefined
              ? connection
              : new PreambleWriter(preamble, connection),
          ),
        http2,
      )
      .dial(handler);
  }

  /** Later requests of these identities use new connections, made with their new certificates. */
  renewed(identities: ReadonlySet<string>): void {
    this.#pool.renew((key) => identities.has(key.slice(0, key.indexOf(" "))));
  }
}

/**
 * Sends a preamble before the connection's own first bytes. A newly connected socket always has
 * room for it.
 */
class PreambleWriter implements StreamHandler {
  readonly #greeting: Uint8Array;
  readonly #next: StreamHandler;
  readonly onData = IGNORE.onData;
  readonly onWritable = IGNORE.onWritable;
  readonly onEnd = IGNORE.onEnd;

  constructor(greeting: Uint8Array, next: StreamHandler) {
    this.#greeting = greeting;
    this.#next = next;
  }

  onOpen(stream: Stream): void {
    const { length } = this.#greeting;
    if (stream.write(this.#greeting, 0, length) === length) {
      stream.handler = this.#next;
      this.#next.onOpen(stream);
    } else {
      stream.reset();
      this.#next.onClose(stream, { is: "connect_failed", code: "EPIPE" });
    }
  }

  onClose(stream: Stream, reason: CloseReason): void {
    this.#next.onClose(stream, reason);
  }
}
