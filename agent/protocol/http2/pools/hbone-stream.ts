// A lane whose stream asked for a tunnel by CONNECT, RFC 9113 8.5: it is shown no head, and its owner says whether the tunnel stands.
import type { MeshPeer, StreamHandler } from "../../../base/net/net.ts";
import { REFUSED_UPGRADE } from "../../http1/parse-error.ts";
import type { Http2Connection } from "../connection.ts";
import type { StreamError } from "../frames/field-rules.ts";
import { CODE } from "../frames/frame.ts";
import { writeStatus } from "../from-http1.ts";
import { UNTIL_ITS_END, VirtualConnection } from "../virtual-connection.ts";

const OK = 200;
const UNAVAILABLE = 503;
/** Of a status alone. */
const BLOCK_BYTES_MAX = 16;

export class AcceptedTunnel extends VirtualConnection {
  /** Whom the tunnel is to, as its client wrote it. */
  readonly authority: string;
  override readonly mesh: MeshPeer | undefined;
  /** What its client is answered if it is closed or reset before it stands. */
  refusal = UNAVAILABLE;

  /** `peer`: of the connection under it. */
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

  /** Its stream; `isLast`: its client says nothing in the tunnel. What comes meanwhile waits until it stands. */
  start(id: number, isLast: boolean): void {
    this.begin(id);
    this.tunnel = "asked";
    this.beginContent("tunnel", 0);
    if (!isLast) return;
    this.receiving = "done";
    this.input.end();
  }

  /** The tunnel stands. */
  open(): void {
    if (!this.isAlive || this.tunnel !== "asked") return;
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
    if (this.streamId === 0 || this.tunnel !== "asked") return;
    this.#sendStatus(this.refusal, true);
    this.sending = "done";
    if (this.receiving !== "done") this.wire.resetStream(this.streamId, CODE.noError);
    this.finish();
  }

  /** As of a TCP connection: the peer gets all that was written, and the end behind it. */
  override close(): void {
    this.#refuse();
    if (this.tunnel === "open") this.#closeGracefully();
    super.close();
  }

  #closeGracefully(): void {
    this.endWrite();
    if (this.streamId === 0 || this.sending !== "done") return;
    this.wire.resetStream(this.streamId, CODE.noError); // the peer may go on, and nobody listens
    this.finish();
  }

  override reset(): void {
    this.#refuse();
    super.reset();
  }

  override receiveFields(): StreamError | undefined {
    return "fields_in_tunnel";
  }

  /** Nothing is said in it before it stands. */
  protected override takeHead(): number {
    return REFUSED_UPGRADE;
  }

  protected override settle(): void {
    if (this.sending === "done" && this.receiving === "done" && this.streamId !== 0) this.finish();
  }
}
