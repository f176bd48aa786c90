// The HTTP/2 layer of the HBONE server: a connection that accepts only CONNECT tunnels (RFC 9113
// 8.5).
import { readLatin1 } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { TUNNEL_WINDOWS } from "#agent/protocol/http2/flow-control/window-sizes.ts";
import { readRequestFields } from "#agent/protocol/http2/frames/field-rules.ts";
import { FloodGuard, TUNNEL_RESETS } from "#agent/protocol/http2/frames/flood-guard.ts";
import { CODE, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import type { FieldList } from "#agent/protocol/http2/hpack/field-list.ts";
import {
  ServerConnection,
  type ServerEvents,
  STREAMS_MAX,
} from "#agent/protocol/http2/server-connection.ts";
import type { Http2Deps } from "#agent/protocol/http2/thread-state.ts";
import type { VirtualConnection } from "#agent/protocol/http2/virtual-connection.ts";
import { AcceptedTunnel } from "./hbone-stream.ts";

/**
 * Maximum size of a request's fields, counted as in RFC 9113 6.5.2. We trust none of them
 * (`baggage`, `forwarded`, `traceparent`).
 */
const FIELD_BYTES_MAX = 16_384;
const FIELD_OVERHEAD = 32;
const SETTINGS = [
  [SETTING.maxConcurrentStreams, STREAMS_MAX],
  [SETTING.initialWindowSize, TUNNEL_WINDOWS.stream],
  [SETTING.maxHeaderListSize, FIELD_BYTES_MAX],
] as const;
const BAD_REQUEST = 400;
const FIELDS_TOO_LONG = 431;

const IGNORE = { onOpen() {}, onData() {}, onWritable() {}, onEnd() {}, onClose() {} };

export class TunnelServer extends ServerConnection {
  protected override readonly guard = new FloodGuard(() => this.deps.now(), TUNNEL_RESETS);
  readonly #events: ServerEvents;
  readonly #onTunnel: (tunnel: AcceptedTunnel) => void;

  /** `onTunnel` must open or close the tunnel, now or later. */
  constructor(
    deps: Http2Deps,
    events: ServerEvents,
    stream: Stream,
    onTunnel: (tunnel: AcceptedTunnel) => void,
  ) {
    super(deps, events, stream, SETTINGS, TUNNEL_WINDOWS);
    this.#events = events;
    this.#onTunnel = onTunnel;
  }

  protected override serveStream(id: number, isLast: boolean): void {
    const { fields, facts } = this.deps;
    const malformed = readRequestFields(fields, facts);
    if (malformed !== undefined && malformed !== "protocol_unsupported")
      this.refuseStream(id, CODE.protocolError, malformed);
    else if (sizeOf(fields) > FIELD_BYTES_MAX) this.respond(id, FIELDS_TOO_LONG, "fields_too_long");
    // Also rejects an extended CONNECT, which we do not offer.
    else if (!facts.isConnect) this.respond(id, BAD_REQUEST, "no_connect");
    else if (facts.contentLength >= 0) this.refuseStream(id, CODE.protocolError, "content_length");
    else this.#acceptTunnel(id, isLast, textOf(fields, facts.authority));
  }

  #acceptTunnel(id: number, isLast: boolean, authority: string): void {
    const tunnel = new AcceptedTunnel(this, IGNORE, authority, this.stream?.mesh);
    this.adopt(id, tunnel);
    tunnel.start(id, isLast);
    // Whatever the peer resets, it starts at most STREAMS_MAX tunnels per loop iteration.
    this.soon(() => this.#serve(tunnel));
  }

  #serve(tunnel: AcceptedTunnel): void {
    if (!tunnel.isOpen) return;
    try {
      if (this.#events.onVirtualConnection(tunnel)) this.#onTunnel(tunnel);
      else {
        this.count("connections_max");
        tunnel.close();
      }
    } catch (error) {
      this.deps.bug(error);
      this.cut();
    }
  }

  override onVconnClosed(tunnel: VirtualConnection): void {
    super.onVconnClosed(tunnel);
    if (!(tunnel instanceof AcceptedTunnel)) return;
    const { onClosed } = tunnel;
    tunnel.onClosed = undefined;
    onClosed?.();
  }

  /** The reset of a tunnel that has an owner is an ordinary end of a TCP connection. */
  protected override countsResetOf(tunnel: VirtualConnection): boolean {
    return tunnel.handler === IGNORE;
  }
}

const sizeOf = (fields: FieldList): number => fields.end + fields.count * FIELD_OVERHEAD;

const textOf = (fields: FieldList, index: number): string =>
  readLatin1(fields.bytes, fields.valueStart(index), fields.valueEnd(index));
