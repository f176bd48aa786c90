// Opaque connections between agents: a Network whose opaque mesh dials end by a frame, and the accepting side of it. A peer of the older
// wire, met while a mesh is upgraded, is spoken to as it speaks; TLS holds both to what they share, so nobody can pretend to be one.
import type { Timers } from "../../../base/clock.ts";
import type { DialTarget, Network, Scratch, Stream, StreamHandler } from "../../../base/net/net.ts";
import { stageForOpaque } from "./data-frame.ts";
import { OpaqueStream, type OpaqueStreamDeps } from "./opaque-stream.ts";
import type { ResumableStreams } from "./resumable-streams.ts";

export interface OpaqueStreamsConfig {
  /** What the data path calls it, and what a peer of the older wire accepts. */
  readonly alpn: string;
  readonly framedAlpn: string;
  /** Of streams that can be resumed; needs `links`. */
  readonly linkAlpn?: string;
}

export interface OpaqueStreamsDeps {
  readonly network: Network;
  readonly timers: Timers;
  readonly links?: ResumableStreams;
  /** Runs it after the events at hand, before the thread sleeps. */
  soon(task: () => void): void;
  /** A connection ended without its end frame: the peer's agent died, or somebody on the way ended it. */
  onCut(): void;
  /** A connection with a peer of the older wire. */
  onOldPeer(): void;
}

export class OpaqueStreams implements Network {
  readonly scratch: Scratch;
  readonly #config: OpaqueStreamsConfig;
  readonly #network: Network;
  readonly #deps: OpaqueStreamDeps;
  /** At most as many as there were connections, for a few seconds each. */
  readonly #leaving = new Set<OpaqueStream>();
  #stage: Uint8Array | undefined;

  constructor(config: OpaqueStreamsConfig, deps: OpaqueStreamsDeps) {
    this.#config = config;
    this.#network = deps.network;
    this.scratch = deps.network.scratch;
    this.#deps = {
      ...config,
      timers: deps.timers,
      soon: deps.soon,
      onCut: deps.onCut,
      onOldPeer: deps.onOldPeer,
      stage: () => {
        this.#stage ??= stageForOpaque();
        return this.#stage;
      },
      makeResumable: (inner, target) =>
        inner.mesh !== undefined && inner.mesh.alpn === config.linkAlpn
          ? deps.links?.open(inner, { ...inner.mesh, alpn: config.alpn }, target)
          : undefined,
      onLeaving: (stream) => this.#leaving.add(stream),
      onLeft: (stream) => this.#leaving.delete(stream),
    };
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    const { alpn, framedAlpn, linkAlpn } = this.#config;
    if (target.is !== "mesh" || target.alpn !== alpn) return this.#network.dial(target, handler);
    const stream = new OpaqueStream(this.#deps, handler);
    const olderAlpns = linkAlpn === undefined ? [alpn] : [framedAlpn, alpn];
    const to = { ...target, alpn: linkAlpn ?? framedAlpn, olderAlpns };
    stream.connecting(this.#network.dial(to, stream), target);
    return stream;
  }

  /** Whether it is one of these: then it is shown to `onStream` as a stream that ends by a frame, and is nobody else's. */
  accept(stream: Stream, onStream: (stream: Stream) => void): boolean {
    const alpn = stream.mesh?.alpn;
    if (alpn === this.#config.alpn) this.#deps.onOldPeer();
    const link = this.#deps.makeResumable(stream, undefined);
    if (link !== undefined) onStream(link);
    if (alpn !== this.#config.framedAlpn) return link !== undefined;
    const framed = new OpaqueStream(this.#deps, stream.handler);
    framed.accepted(stream);
    onStream(framed);
    return true;
  }

  /** No end of a closed stream is still on its way out. */
  get isDrained(): boolean {
    return this.#leaving.size === 0;
  }
}
