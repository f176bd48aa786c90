// A Network for opaque connections between agents, whose end is signalled by a frame, and the
// accepting side of those. During a mesh upgrade it falls back to an older peer's protocol. TLS
// authenticates the ALPN negotiation, so an attacker cannot force that downgrade.
import type { Timers } from "../../../base/clock.ts";
import type { DialTarget, Network, Scratch, Stream, StreamHandler } from "../../../base/net/net.ts";
import { stageForOpaque } from "./data-frame.ts";
import { OpaqueStream, type OpaqueStreamDeps } from "./opaque-stream.ts";
import type { ResumableStreams } from "./resumable-streams.ts";

export interface OpaqueStreamsConfig {
  /** The ALPN that the data plane uses, which is also that of the older, unframed protocol. */
  readonly alpn: string;
  readonly framedAlpn: string;
  /** The ALPN of resumable streams. Requires `links`. */
  readonly linkAlpn?: string;
}

export interface OpaqueStreamsDeps {
  readonly network: Network;
  readonly timers: Timers;
  readonly links?: ResumableStreams;
  /** Runs the task after the current events, before the thread sleeps. */
  soon(task: () => void): void;
  /**
   * Called if a connection ended without its end frame, because the peer's agent died or something
   * on the path closed it.
   */
  onCut(): void;
  /** Called for each connection with a peer that uses the older protocol. */
  onOldPeer(): void;
}

export class OpaqueStreams implements Network {
  readonly scratch: Scratch;
  readonly #config: OpaqueStreamsConfig;
  readonly #network: Network;
  readonly #deps: OpaqueStreamDeps;
  /**
   * Closed streams whose end frame is unsent. There is at most one per connection, for a few
   * seconds.
   */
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

  /**
   * Takes over the connection if it uses a framed protocol, passes the wrapped stream to
   * `onStream`, and returns true.
   */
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

  /** True if no closed stream still has to send its end frame. */
  get isDrained(): boolean {
    return this.#leaving.size === 0;
  }
}
