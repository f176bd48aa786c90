// DNS over TCP (RFC 7766). Reads length-prefixed queries and writes responses as they become ready.
// Also forwards single queries to a resolver over TCP.

import type { Timer, Timers } from "#agent/base/clock.ts";
import type { CloseReason, Network, Stream, StreamHandler } from "#agent/base/net/net.ts";
import {
  DNS_PORT,
  DNS_QUERY_BYTES_MAX,
  frameForTcp,
  isPlainQuery,
  readTcpFrame,
} from "#agent/protocol/dns.ts";
import type { Forward, ForwardEvents } from "./forwarder.ts";
import type { QueryQueueDeps } from "./query-queue.ts";
import { relayDns } from "./relay.ts";
import type { DnsServer } from "./server.ts";

/** A client that neither sends a query nor reads a response for this long is disconnected. */
export const DNS_IDLE_MS = 10_000;
/** Maximum pending queries per connection. Further ones are not read until some complete. */
const PENDING_QUERIES_MAX = 16;
/**
 * Maximum concurrent connections, for all programs of the host. One more closes the oldest that
 * waits for no response.
 */
export const DNS_STREAMS_MAX = 128;

export interface DnsTcpServerDeps {
  readonly names: DnsServer;
  readonly timers: Timers;
  readonly network: Pick<Network, "dial">;
  readonly findSender?: QueryQueueDeps["findSender"];
}

export class DnsTcpServer {
  readonly #deps: DnsTcpServerDeps;
  /** Oldest first. */
  readonly #open = new Set<DnsTcpConnection>();

  constructor(deps: DnsTcpServerDeps) {
    this.#deps = deps;
  }

  get open(): number {
    return this.#open.size;
  }

  /**
   * `originalResolver` is the connection's original destination. If it is undefined, the connection
   * was not redirected and is reset.
   */
  accept(stream: Stream, originalResolver: string | undefined): void {
    if (originalResolver === undefined || !this.#freeCapacity()) {
      stream.reset();
      return;
    }
    const one: DnsTcpConnection = new DnsTcpConnection(stream, originalResolver, this.#deps, () =>
      this.#open.delete(one),
    );
    this.#open.add(one);
    stream.handler = one;
  }

  #freeCapacity(): boolean {
    if (this.#open.size < DNS_STREAMS_MAX) return true;
    for (const one of this.#open) {
      if (one.isAwaited) continue;
      one.cut();
      return true;
    }
    return false;
  }
}

class DnsTcpConnection implements StreamHandler {
  readonly #stream: Stream;
  readonly #originalResolver: string;
  readonly #deps: DnsTcpServerDeps;
  readonly #onClosed: () => void;
  #received = new Uint8Array(0);
  readonly #unsent: Uint8Array[] = [];
  #pendingQueries = 0;
  #isDone = false;
  #hasEnded = false;
  /**
   * True if the next message must be relayed to the resolver, once earlier queries are complete.
   */
  #isRelayPending = false;
  #isRelayed = false;
  #idle: Timer | undefined;

  constructor(
    stream: Stream,
    originalResolver: string,
    deps: DnsTcpServerDeps,
    onClosed: () => void,
  ) {
    this.#stream = stream;
    this.#originalResolver = originalResolver;
    this.#deps = deps;
    this.#onClosed = onClosed;
    this.#touch();
  }

  /** True if the client is waiting for a response. */
  get isAwaited(): boolean {
    return this.#pendingQueries > 0 || this.#isRelayed;
  }

  onOpen(): void {}

  onData(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.#touch();
    const all = new Uint8Array(this.#received.length + end - start);
    all.set(this.#received);
    all.set(bytes.subarray(start, end), this.#received.length);
    this.#received = all;
    this.#readFrames();
  }

  #readFrames(): void {
    while (!this.#isDone && this.#pendingQueries < PENDING_QUERIES_MAX) {
      const frame = readTcpFrame(this.#received, 0, this.#received.length);
      if (!frame.ok && frame.error === "malformed") {
        this.cut();
        return;
      }
      if (frame.ok && frame.value === "need_more") break;
      const end = 2 + (frame.ok ? Number(frame.value) : 0);
      if (!this.#take(this.#received.slice(2, end))) return;
      this.#received = this.#received.slice(end);
    }
    // Stop reading from the socket while more than two maximum-size queries are buffered.
    if (this.#received.length > 2 * DNS_QUERY_BYTES_MAX) this.#stream.pause();
    else this.#stream.resume();
  }

  /**
   * Returns false if this message and all that follow must be relayed to the resolver. An empty
   * `query` stands for a message too long to be a query.
   */
  #take(query: Uint8Array): boolean {
    if (query.length > 0 && isPlainQuery(query)) {
      this.#pendingQueries++;
      const from = { address: this.#stream.peerAddress, port: this.#stream.peerPort };
      const to = { address: this.#originalResolver, port: 53 };
      this.#deps.names.handleQuery(
        query,
        "tcp",
        to.address,
        (message) => this.#onResponse(message),
        undefined,
        () => this.#deps.findSender?.({ from, to }, "tcp").namespace,
      );
      return true;
    }
    // Respond to earlier queries first.
    this.#isRelayPending = this.#pendingQueries > 0 || this.#unsent.length > 0;
    if (this.#isRelayPending) this.#stream.pause();
    else this.#relay();
    return false;
  }

  #onResponse(message: Uint8Array): void {
    if (this.#isDone) return;
    this.#pendingQueries--;
    this.#touch();
    this.#unsent.push(frameForTcp(message));
    this.#flush();
    // Resume reading only if the limit had stopped it. Otherwise the loop over frames continues by
    // itself.
    if (this.#pendingQueries === PENDING_QUERIES_MAX - 1) this.#readFrames();
  }

  #relay(): void {
    this.#idle?.cancel();
    this.#isRelayPending = false;
    this.#isRelayed = true;
    const from = { resolver: this.#originalResolver, received: this.#received };
    relayDns(this.#deps.network, this.#stream, from, () => this.#end());
  }

  #flush(): void {
    for (;;) {
      const first = this.#unsent[0];
      if (first === undefined) break;
      const count = this.#stream.write(first, 0, first.length);
      if (count < first.length) {
        this.#unsent[0] = first.subarray(count);
        return;
      }
      this.#unsent.shift();
    }
    if (this.#pendingQueries > 0) return;
    if (this.#isRelayPending) this.#relay();
    else if (this.#hasEnded) this.#close();
  }

  onWritable(): void {
    this.#flush();
  }

  onEnd(): void {
    this.#hasEnded = true;
    if (this.#pendingQueries === 0 && this.#unsent.length === 0) this.#close();
  }

  onClose(): void {
    this.#end();
  }

  #touch(): void {
    this.#idle?.cancel();
    this.#idle = this.#deps.timers.after(DNS_IDLE_MS, () => this.cut());
  }

  #close(): void {
    this.#end();
    this.#stream.close();
  }

  cut(): void {
    this.#end();
    this.#stream.reset();
  }

  #end(): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#idle?.cancel();
    this.#onClosed();
  }
}

/** Forwards one query to a resolver over a dedicated TCP connection. */
export function forwardOverTcp(network: Network, resolver: string, events: ForwardEvents): Forward {
  const handler = new ForwardStream(events);
  const stream = network.dial({ is: "plain", address: resolver, port: DNS_PORT }, handler);
  return {
    send: (message) => handler.send(stream, frameForTcp(message)),
    close: () => stream.close(),
  };
}

/** The largest response, including its length field. */
const RESPONSE_BYTES_MAX = 65_535 + 2;

class ForwardStream implements StreamHandler {
  readonly #events: ForwardEvents;
  #unsent = new Uint8Array(0);
  readonly #response = new Uint8Array(RESPONSE_BYTES_MAX);
  #length = 0;

  constructor(events: ForwardEvents) {
    this.#events = events;
  }

  send(stream: Stream, frame: Uint8Array): void {
    this.#unsent = Uint8Array.from(frame);
    if (stream.isOpen) this.#flush(stream);
  }

  #flush(stream: Stream): void {
    const count = stream.write(this.#unsent, 0, this.#unsent.length);
    this.#unsent = this.#unsent.slice(count);
  }

  onOpen(stream: Stream): void {
    this.#flush(stream);
  }

  onWritable(stream: Stream): void {
    if (this.#unsent.length > 0) this.#flush(stream);
  }

  onData(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    const count = Math.min(end - start, RESPONSE_BYTES_MAX - this.#length);
    this.#response.set(bytes.subarray(start, start + count), this.#length);
    this.#length += count;
    if (this.#length < 2) return;
    const wanted = ((this.#response[0] as number) << 8) | (this.#response[1] as number);
    if (this.#length >= 2 + wanted) this.#events.onMessage(this.#response.subarray(2, 2 + wanted));
  }

  onEnd(stream: Stream): void {
    stream.close();
    this.#events.onFailed();
  }

  onClose(_stream: Stream, _reason: CloseReason): void {
    this.#events.onFailed();
  }
}
