// An incoming HBONE tunnel, requested with CONNECT (RFC 9113 8.5). No head is delivered, and the
// owner decides whether to open it.
import type { MeshPeer, StreamHandler } from "#agent/base/net/net.ts";
import type { Http2Connection } from "#agent/protocol/http2/connection.ts";
import type { StreamError } from "#agent/protocol/http2/frames/field-rules.ts";
import { CODE } from "#agent/protocol/http2/frames/frame.ts";
import { writeStatus } from "#agent/protocol/http2/from-http1.ts";
import { UNTIL_ITS_END } from "#agent/protocol/http2/virtual-connection.ts";
import { HboneTunnel } from "./hbone-tunnel.ts";

const OK = 200;
const UNAVAILABLE = 503;
/** Enough for a block with only a status. */
const BLOCK_BYTES_MAX = 16;

export class AcceptedTunnel extends HboneTunnel {
  /** The tunnel's destination, as the client sent it. */
  readonly authority: string;
  override readonly mesh: MeshPeer | undefined;
  /** The response status if the tunnel is closed or reset before it opens. */
  refusal = UNAVAILABLE;

  /** `peer` is the peer of the underlying connection. */
  constructor(
    wire: Http2Connection,
    handler: StreamHandler,
    authority: string,
    peer: MeshPeer | undefined,
  ) {
    super(wire, handler, true);
    this.authority = authority;
    this.mesh = peer;
  }

  /**
   * Starts the stream. `isLast`: the client sends no data. Data that arrives before the tunnel
   * opens is queued.
   */
  start(id: number, isLast: boolean): void {
    this.begin(id);
    this.tunnel = "requested";
    this.beginContent("tunnel", 0);
    if (!isLast) return;
    this.receiving = "done";
    this.input.end();
  }

  /** Opens the tunnel with a 200. */
  open(): void {
    if (!this.isAlive || this.tunnel !== "requested") return;
    this.tunnel = "open";
    this.body.begin(UNTIL_ITS_END);
    this.sending = "body";
    this.#sendStatus(OK, false);
    this.input.onTunnelOpen();
  }

  #sendStatus(status: number, isLast: boolean): void {
    const at = this.wire.beginBlock(BLOCK_BYTES_MAX);
    const { out } = this.wire;
    out.endBlock(this.streamId, writeStatus(out.bytes, at, status), isLast);
  }

  #refuse(): void {
    if (this.streamId === 0 || this.tunnel !== "requested") return;
    this.#sendStatus(this.refusal, true);
    this.sending = "done";
    if (this.receiving !== "done") this.wire.resetStream(this.streamId, CODE.noError);
    this.finish();
  }

  /** Like a TCP close: the peer gets all written bytes, followed by the end of the stream. */
  override close(): void {
    this.#refuse();
    if (this.tunnel === "open") this.#closeGracefully();
    super.close();
  }

  #closeGracefully(): void {
    this.endWrite();
    if (this.streamId === 0 || this.sending !== "done") return;
    this.wire.resetStream(this.streamId, CODE.noError); // stop the peer from sending more
    this.finish();
  }

  override reset(): void {
    this.#refuse();
    super.reset();
  }

  override receiveFields(): StreamError | undefined {
    return "fields_in_tunnel";
  }
}
