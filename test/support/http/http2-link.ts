// Our HTTP/2 client and server, joined by a simulated link with a bandwidth and a delay.
import type { MeshTarget, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { ClientConnection } from "#agent/protocol/http2/client-connection.ts";
import { HboneDialer } from "#agent/protocol/http2/pools/hbone-dialer.ts";
import { TunnelServer } from "#agent/protocol/http2/pools/hbone-server.ts";
import { ServerConnection } from "#agent/protocol/http2/server-connection.ts";
import { type Http2Deps, sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { HEADERS_MAX, IGNORE } from "./virtual-connection-end.ts";

export const RTT_MS = 40;
/** 400 Mbit/s. */
export const BYTES_PER_MS = 50_000;
const ZEROS = new Uint8Array(65_536);

/** One end of a stream. It counts the bytes that it receives, and sends as fast as it may. */
export class StreamEnd implements StreamHandler {
  receivedBytes = 0;
  stream: Stream | undefined;
  #head = new Uint8Array(0);
  #unsentBytes = 0;

  send(head: string, bytes: number): void {
    this.#head = new TextEncoder().encode(head);
    this.#unsentBytes = bytes;
    this.onWritable();
  }
  onWritable(): void {
    const { stream } = this;
    if (stream === undefined) return;
    this.#head = this.#head.subarray(stream.write(this.#head, 0, this.#head.length));
    while (this.#head.length === 0 && this.#unsentBytes > 0) {
      const sent = stream.write(ZEROS, 0, Math.min(ZEROS.length, this.#unsentBytes));
      if (sent === 0) return;
      this.#unsentBytes -= sent;
    }
  }
  onOpen(stream: Stream): void {
    this.stream = stream;
    stream.handler = this;
    this.onWritable();
  }
  onData(_stream: Stream, _bytes: Uint8Array, start: number, end: number): void {
    this.receivedBytes += end - start;
  }
  onEnd(): void {}
  onClose(): void {}
}

export class Http2Link {
  readonly clock = new VirtualClock();
  readonly budget: TestWindowBudget;
  /** The bytes written to the link, in both directions. */
  sentBytes = 0;
  readonly #client: Stream = this.#socket(() => this.#server);
  readonly #server: Stream = this.#socket(() => this.#client);
  readonly #dial: (handler: StreamHandler) => void;
  readonly #accepting: StreamEnd[] = [];

  constructor(protocol: "HTTP/2" | "HBONE", budget = new TestWindowBudget()) {
    this.budget = budget;
    const onVirtualConnection = (stream: Stream): boolean => {
      this.#accepting.shift()?.onOpen(stream);
      return true;
    };
    const events = { onVirtualConnection, onActive() {}, onOver() {} };
    const deps = this.#deps();
    if (protocol === "HBONE") {
      new TunnelServer(this.#deps(), events, this.#server, (tunnel) => tunnel.open());
      const dialer = new HboneDialer(
        { scratch: deps.stage, dial: (_, to) => this.#connect(to) },
        deps,
      );
      const target: MeshTarget = {
        is: "mesh",
        address: "",
        port: 0,
        as: "",
        peers: [],
        serverName: "",
        alpn: "h2",
        tunnelTo: "10.0.0.2:80",
      };
      this.#dial = (handler) => dialer.dial(target, handler);
    } else {
      new ServerConnection(this.#deps(), events, this.#server);
      const client = new ClientConnection(deps, { onRetired() {}, onEmpty() {}, onOver() {} });
      this.#connect(client);
      this.#dial = (handler) => client.dial(handler);
    }
  }

  /** Opens a stream with this request head, which is empty for a tunnel. */
  open(head: string): { readonly client: StreamEnd; readonly server: StreamEnd } {
    const [client, server] = [new StreamEnd(), new StreamEnd()];
    this.#accepting.push(server);
    client.send(head, 0);
    this.#dial(client);
    this.clock.pass(2 * RTT_MS);
    return { client, server };
  }

  /** Sets the server's own `address:port`. Its peer's address is 10.0.0.1. */
  setServerEnd(localEnd: string): void {
    Object.assign(this.#server, { localEnd });
  }

  cut(): void {
    for (const end of [this.#client, this.#server])
      end.handler.onClose(end, { is: "failed", code: "ECONNRESET" });
  }

  #connect(handler: StreamHandler): Stream {
    this.#client.handler = handler;
    this.clock.after(0, () => handler.onOpen(this.#client));
    return this.#client;
  }

  #socket(peer: () => Stream): Stream {
    let busyUntilMs = 0;
    const write = (bytes: Uint8Array, start: number, end: number): number => {
      const [copy, nowMs] = [bytes.slice(start, end), this.clock.nowMs()];
      this.sentBytes += copy.length;
      busyUntilMs = Math.max(busyUntilMs, nowMs) + copy.length / BYTES_PER_MS;
      this.clock.after(busyUntilMs - nowMs + RTT_MS / 2, () =>
        peer().handler.onData(peer(), copy, 0, copy.length),
      );
      return copy.length;
    };
    const unused = { pause() {}, resume() {}, endWrite() {}, close() {}, reset() {} };
    return {
      ...unused,
      write,
      handler: IGNORE,
      mesh: undefined,
      isOpen: true,
      peerAddress: "10.0.0.1",
      peerPort: 1,
    };
  }

  #deps(): Http2Deps {
    const fail = (cause: unknown): never => {
      throw new Error(`the connection failed: ${cause}`, { cause });
    };
    return sharedByThread(HEADERS_MAX, {
      budget: this.budget,
      soon: (task) => void this.clock.after(0, task),
      now: () => this.clock.nowMs(),
      arrivals: { messages: 0 },
      timers: this.clock,
      stage: { bytes: new Uint8Array(32_768), start: 0, end: 32_768 },
      webSocketKeys: { make: () => "", acceptOf: () => "" },
      bug: fail,
      count: fail,
    });
  }
}
