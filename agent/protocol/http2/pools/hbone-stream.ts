// An incoming HBONE tunnel, requested with CONNECT (RFC 9113 8.5). No head is delivered, and the
// owner decides whether to open it.
import { bytesOf } from "#agent/base/bytes.ts";
import type { MeshPeer, StreamHandler } from "#agent/base/net/net.ts";
import { REASON_FIELD } from "#agent/contracts/mesh/user-tunnel.ts";
import type { Http2Connection } from "#agent/protocol/http2/connection.ts";
import type { StreamError } from "#agent/protocol/http2/frames/field-rules.ts";
import { CODE } from "#agent/protocol/http2/frames/frame.ts";
import { writeStatus } from "#agent/protocol/http2/from-http1.ts";
import { fieldBytesMax, writeField } from "#agent/protocol/http2/hpack/encoder.ts";
import { UNTIL_ITS_END } from "#agent/protocol/http2/virtual-connection.ts";
import { HboneTunnel } from "./hbone-tunnel.ts";

const OK = 200;
const UNAVAILABLE = 503;
/** Enough for a block with only a status. */
const BLOCK_BYTES_MAX = 16;
const REASON_CHARS_MAX = 1_024;
/** REASON_FIELD is in lower case already. */
const UNCHANGED = Uint8Array.from({ length: 256 }, (_, byte) => byte);

export class AcceptedTunnel extends HboneTunnel {
  /** The tunnel's destination, as the client sent it. */
  readonly authority: string;
  override readonly mesh: MeshPeer | undefined;
  /** The response status if the tunnel is closed or reset before it opens. */
  refusal = UNAVAILABLE;
  /** ASCII text for that response. */
  refusalReason: string | undefined;
  /** Content from and to the peer. */
  receivedBytes = 0;
  sentBytes = 0;
  /** Called once, when the owner has closed the tunnel or it has failed. */
  onClosed: (() => void) | undefined;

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

  #sendStatus(status: number, isLast: boolean, reason?: string): void {
    const field = bytesOf(reason ? REASON_FIELD + reason.slice(0, REASON_CHARS_MAX).trimEnd() : "");
    const start = this.wire.beginBlock(BLOCK_BYTES_MAX + fieldBytesMax(0, field.length));
    const { out } = this.wire;
    const [nameEnd, end] = [REASON_FIELD.length, field.length];
    let at = writeStatus(out.bytes, start, status);
    if (end > 0) at = writeField(out.bytes, at, field, 0, nameEnd, nameEnd, end, UNCHANGED);
    out.endBlock(this.streamId, at, isLast);
  }

  override write(bytes: Uint8Array, start: number, end: number): number {
    const count = super.write(bytes, start, end);
    this.sentBytes += count;
    return count;
  }

  override receiveData(
    bytes: Uint8Array,
    start: number,
    end: number,
    length: number,
    isEnd: boolean,
    isEditable: boolean,
  ): StreamError | undefined {
    this.receivedBytes += end - start;
    return super.receiveData(bytes, start, end, length, isEnd, isEditable);
  }

  /** Resets the tunnel for someone other than its owner, which gets onClose(). */
  abort(): void {
    if (this.streamId !== 0) this.cut(CODE.cancel, undefined, "ECONNRESET");
    this.die({ is: "failed", code: "ECONNRESET" });
  }

  #refuse(): void {
    if (this.streamId === 0 || this.tunnel !== "requested") return;
    this.#sendStatus(this.refusal, true, this.refusalReason);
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
