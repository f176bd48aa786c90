// An outgoing HBONE tunnel, requested with CONNECT (RFC 9113 8.5). The stream opens on a 2xx
// response; any other final response is a failed dial.
import { bytesOf } from "#agent/base/bytes.ts";
import type { Timer } from "#agent/base/clock.ts";
import type { CloseReason, StreamHandler } from "#agent/base/net/net.ts";
import type { ClientConnection } from "#agent/protocol/http2/client-connection.ts";
import { readResponseFields, type StreamError } from "#agent/protocol/http2/frames/field-rules.ts";
import { CODE } from "#agent/protocol/http2/frames/frame.ts";
import { fieldBytesMax, writeNamed } from "#agent/protocol/http2/hpack/encoder.ts";
import type { FieldList } from "#agent/protocol/http2/hpack/field-list.ts";
import { UNTIL_ITS_END } from "#agent/protocol/http2/virtual-connection.ts";
import { HboneTunnel } from "./hbone-tunnel.ts";

const CONNECT = bytesOf("CONNECT");
const AUTHORITY_INDEX = 1;
const METHOD_INDEX = 2;
/** Dial failure codes for logs and metrics. */
const DENIED = "tunnel_denied";
const NOT_FOUND = "tunnel_not_found";
const UNAVAILABLE = "tunnel_unavailable";
const REFUSED = "tunnel_refused";
const CODE_BY_STATUS: ReadonlyMap<number, string> = new Map([
  [401, DENIED],
  [403, DENIED],
  [404, NOT_FOUND],
  [503, UNAVAILABLE],
]);
/** How long a cancelled dial waits for its response. ztunnel gives up on a silent peer by then. */
const CANCEL_WAIT_MS = 30_000;
/**
 * ztunnel checks open tunnels when a policy arrives. A new policy with a selector applies only with
 * the pod's later update, which causes no such check.
 */
const AUTHORIZATION_AGE_MAX_MS = 10_000;

export class DialledTunnel extends HboneTunnel {
  readonly #authority: Uint8Array;
  #isOpening = true;
  /** Set if the owner has closed the tunnel before its response. */
  #cancelTimer: Timer | undefined;
  #establishedMs = Number.POSITIVE_INFINITY;

  constructor(connection: ClientConnection, handler: StreamHandler, authority: string) {
    super(connection, handler, false);
    this.#authority = bytesOf(authority);
  }

  protected override get isOpening(): boolean {
    return this.#isOpening;
  }

  override get isAuthorizationOld(): boolean {
    return this.wire.deps.now() - this.#establishedMs >= AUTHORIZATION_AGE_MAX_MS;
  }

  override opened(): void {
    if (!this.#isOpening || this.streamId !== 0) return;
    const { wire } = this;
    if (wire.isRetiring) this.cut(CODE.cancel, undefined, "ECONNRESET");
    else if (wire.canSend && wire.mayOpen) this.#sendConnect();
    else wire.wait(this); // for a free stream or buffer space
  }

  #sendConnect(): void {
    const { wire } = this;
    const authority = this.#authority;
    this.begin(wire.open(this));
    this.tunnel = "requested";
    this.body.begin(UNTIL_ITS_END);
    const bytesMax = CONNECT.length + authority.length + 2 * fieldBytesMax(0, 0);
    let at = wire.beginBlock(bytesMax);
    const { out } = wire;
    at = writeNamed(out.bytes, at, METHOD_INDEX, CONNECT, 0, CONNECT.length);
    at = writeNamed(out.bytes, at, AUTHORITY_INDEX, authority, 0, authority.length);
    out.endBlock(this.streamId, at, false);
  }

  override writable(): void {
    if (!this.#isOpening) {
      super.writable();
      return;
    }
    this.isWaiting = false;
    this.opened();
  }

  override receiveFields(fields: FieldList, isLast: boolean): StreamError | undefined {
    if (this.receiving !== "head") return "fields_in_tunnel";
    const { facts } = this.wire.deps;
    const malformed = readResponseFields(fields, facts);
    if (malformed !== undefined) return malformed;
    if (facts.status < 200) return isLast ? "pseudo_field" : undefined;
    if (this.#cancelTimer !== undefined) this.#closeNow();
    else if (facts.status >= 300) this.onRefused(facts.status, fields);
    else this.#onEstablished(isLast);
    return undefined;
  }

  protected onRefused(status: number, _fields: FieldList): void {
    this.cut(CODE.cancel, undefined, CODE_BY_STATUS.get(status) ?? REFUSED);
  }

  #onEstablished(isLast: boolean): void {
    this.#isOpening = false;
    this.#establishedMs = this.wire.deps.now();
    this.isAlive = true;
    this.tunnel = "open";
    this.sending = "body";
    this.beginContent("tunnel", 0);
    if (isLast) this.receiving = "done";
    this.handler.onOpen(this);
    if (isLast) this.input.end();
  }

  /**
   * The reset waits for the response. ztunnel and Envoy take earlier resets for an attack, and close
   * the connection with all its tunnels.
   */
  override close(): void {
    this.#isOpening = false;
    if (this.streamId === 0 || this.tunnel !== "requested") this.#closeNow();
    else this.#cancelTimer ??= this.wire.deps.timers.after(CANCEL_WAIT_MS, () => this.#closeNow());
  }

  override reset(): void {
    this.close();
  }

  #closeNow(): void {
    this.#cancelTimer?.cancel();
    super.close();
  }

  override died(reason: CloseReason): void {
    super.died(reason);
    if (this.#cancelTimer !== undefined) this.#closeNow();
    this.#isOpening = false;
  }
}
