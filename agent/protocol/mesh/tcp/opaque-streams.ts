// A Network for opaque TCP connections between agents, and the accepting side of those. Each becomes
// a resumable stream, whose end is signalled by a frame. Anyone on the path can forge a TCP FIN, and
// the runtime does not distinguish it from TLS's close_notify.
import type {
  CloseReason,
  DialTarget,
  MeshPeer,
  MeshTarget,
  Network,
  Scratch,
  Stream,
  StreamHandler,
} from "../../../base/net/net.ts";
import type { ResumableStreams } from "./resumable-streams.ts";

export interface OpaqueStreamsDeps {
  readonly network: Network;
  readonly links: ResumableStreams;
}

export class OpaqueStreams implements Network {
  readonly scratch: Scratch;
  readonly #alpn: string;
  readonly #deps: OpaqueStreamsDeps;

  constructor({ alpn }: { readonly alpn: string }, deps: OpaqueStreamsDeps) {
    this.#alpn = alpn;
    this.#deps = deps;
    this.scratch = deps.network.scratch;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    const isOpaque = target.is === "mesh" && target.alpn === this.#alpn;
    if (!isOpaque) return this.#deps.network.dial(target, handler);
    return new ConnectingStream(target, handler, this.#deps);
  }

  /**
   * Takes over the connection if it is an opaque one, passes the resumable stream to `onStream`, and
   * returns true.
   */
  accept(stream: Stream, onStream: (stream: Stream) => void): boolean {
    if (stream.mesh?.alpn !== this.#alpn) return false;
    onStream(this.#deps.links.open(stream, stream.mesh, undefined));
    return true;
  }
}

/**
 * The owner's handle during the TLS handshake. onOpen() gives the owner the resumable stream, which
 * replaces this handle.
 */
class ConnectingStream implements Stream, StreamHandler {
  handler: StreamHandler;
  readonly isOpen = false;
  readonly mesh = undefined;
  readonly #target: MeshTarget;
  readonly #links: ResumableStreams;
  #inner: Stream;
  #isClosed = false;

  constructor(target: MeshTarget, handler: StreamHandler, { network, links }: OpaqueStreamsDeps) {
    this.handler = handler;
    this.#target = target;
    this.#links = links;
    this.#inner = network.dial(target, this);
  }

  get localEnd(): string | undefined {
    return this.#inner.localEnd;
  }
  get peerAddress(): string {
    return this.#inner.peerAddress;
  }
  get peerPort(): number {
    return this.#inner.peerPort;
  }

  write(): number {
    return 0;
  }
  endWrite(): void {}
  pause(): void {
    this.#inner.pause();
  }
  resume(): void {
    this.#inner.resume();
  }
  close(): void {
    this.reset();
  }
  reset(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#inner.reset();
  }

  onOpen(inner: Stream): void {
    if (this.#isClosed) return;
    this.#inner = this.#links.open(inner, inner.mesh as MeshPeer, this.#target);
    this.#inner.handler = this.handler;
    this.handler.onOpen(this.#inner);
  }
  onClose(_inner: Stream, reason: CloseReason): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.handler.onClose(this, reason);
  }
  // A connection has none of these events before onOpen().
  onData(): void {}
  onWritable(): void {}
  onEnd(): void {}
}
