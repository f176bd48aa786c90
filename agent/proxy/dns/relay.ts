// Relays a DNS TCP connection unchanged to the resolver that the program dialled. Used for anything
// but simple query and response: zone transfers (RFC 5936), updates (RFC 2136) and key exchange
// (RFC 2930).
import { NO_BYTES } from "#agent/base/bytes.ts";
import type { CloseReason, Network, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { DNS_PORT } from "#agent/protocol/dns.ts";

/** One of the two streams, with its unsent bytes. */
class Side implements StreamHandler {
  readonly #onClosed: () => void;
  stream: Stream | undefined;
  other: Side | undefined;
  #unsent = NO_BYTES;
  /** The action to take once all bytes are written. */
  #then: "go on" | "end" | "close" = "go on";

  constructor(onClosed: () => void) {
    this.#onClosed = onClosed;
  }

  send(bytes: Uint8Array): void {
    const all = new Uint8Array(this.#unsent.length + bytes.length);
    all.set(this.#unsent);
    all.set(bytes, this.#unsent.length);
    this.#unsent = all;
    this.#flush();
  }

  finish(how: "end" | "close"): void {
    this.#then = how;
    this.#flush();
  }

  #flush(): void {
    const { stream, other } = this;
    const written =
      stream?.isOpen === true ? stream.write(this.#unsent, 0, this.#unsent.length) : 0;
    this.#unsent = this.#unsent.slice(written);
    if (this.#unsent.length > 0) other?.stream?.pause();
    else if (this.#then === "go on") other?.stream?.resume();
    else if (this.#then === "end") stream?.endWrite();
    else stream?.close();
    if (other === undefined || !this.#isDone || !other.#isDone) return;
    // A socket does not close by itself when both directions have ended.
    stream?.close();
    other.stream?.close();
    this.#onClosed();
  }

  get #isDone(): boolean {
    return this.#then !== "go on" && this.#unsent.length === 0;
  }

  onOpen(stream: Stream): void {
    this.stream = stream;
    this.#flush();
  }
  onData(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.other?.send(bytes.subarray(start, end));
  }
  onWritable(): void {
    this.#flush();
  }
  onEnd(): void {
    this.other?.finish("end");
  }
  onClose(_stream: Stream, reason: CloseReason): void {
    if (reason.is === "ended") this.other?.finish("close");
    else this.other?.stream?.reset();
    this.#onClosed();
  }
}

/**
 * Takes over `stream`. `received` holds the bytes already read from it. `onClosed` may be called
 * more than once.
 */
export function relayDns(
  network: Pick<Network, "dial">,
  stream: Stream,
  { resolver, received }: { readonly resolver: string; readonly received: Uint8Array },
  onClosed: () => void,
): void {
  const [down, up] = [new Side(onClosed), new Side(onClosed)];
  Object.assign(down, { stream, other: up });
  up.other = down;
  stream.handler = down;
  up.stream = network.dial({ is: "plain", address: resolver, port: DNS_PORT }, up);
  up.send(received);
}
