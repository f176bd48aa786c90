// The session's transport: one WebSocket (RFC 6455) over mTLS. Uses npm `ws`, for which the runtime
// substitutes its own implementation.
import type { ClientOptions, WebSocket } from "ws";
import { ADDRESSES_HEADER, ADDRESSES_MAX, MESSAGE_BYTES_MAX } from "#agent/api/session/session.ts";
import { processHeader } from "#agent/control/client/process-header.ts";
import type { ServerTlsOptions } from "#agent/control/client/server-tls.ts";
import type { Connection, ConnectionEvents, Transport } from "./server-session.ts";

export const SESSION_PATH = "/v1/session";

export interface TransportDeps {
  /** Default: SESSION_PATH. */
  readonly path?: string;
  /** Called for each connection, so that the next one uses a renewed certificate. */
  tls(): ServerTlsOptions;
  hostAddresses(): readonly string[];
}

export class WebSocketTransport implements Transport {
  readonly #deps: TransportDeps;

  constructor(deps: TransportDeps) {
    this.#deps = deps;
  }

  connect(serverUrl: string, events: ConnectionEvents): Connection {
    let socket: WebSocket | undefined;
    let hasClosed = false;
    const closed: ConnectionEvents["onClose"] = (reason, how) => {
      if (!hasClosed) events.onClose(reason, how);
      hasClosed = true;
    };
    // Loaded lazily, so that startup does not wait for it.
    import("ws")
      .then((ws) => {
        if (!hasClosed) socket = this.#open(ws, serverUrl, { ...events, onClose: closed });
      })
      .catch((cause: unknown) => closed(String(cause)));
    const open = (): WebSocket | undefined =>
      socket !== undefined && socket.readyState === socket.OPEN ? socket : undefined;
    return {
      send: (text) => open()?.send(text),
      ping: () => open()?.ping(),
      close: () => {
        hasClosed = true;
        socket?.terminate();
      },
    };
  }

  #open(
    { WebSocket }: typeof import("ws"),
    serverUrl: string,
    events: ConnectionEvents,
  ): WebSocket {
    const url = new URL(this.#deps.path ?? SESSION_PATH, serverUrl);
    url.protocol = "wss:";
    const bounds = { maxPayload: MESSAGE_BYTES_MAX, perMessageDeflate: false };
    // The package's types declare a boolean for checkServerIdentity, but node:tls, which runs it,
    // expects an Error or undefined.
    const addresses = this.#deps.hostAddresses().slice(0, ADDRESSES_MAX).join(",");
    const headers = { [ADDRESSES_HEADER]: addresses, ...processHeader() };
    const tls = this.#deps.tls();
    let notAfterMs = endOf(tls.cert);
    const checkServerIdentity: ServerTlsOptions["checkServerIdentity"] = (host, certificate) => {
      notAfterMs = Math.min(notAfterMs, Date.parse(certificate.valid_to ?? ""));
      return tls.checkServerIdentity(host, certificate);
    };
    const options = { ...tls, checkServerIdentity, ...bounds, headers } as unknown as ClientOptions;
    const socket = new WebSocket(url, options);
    let reason = "";
    socket.on("open", () => events.onOpen(notAfterMs));
    socket.on("pong", () => events.onPong());
    socket.on("message", (data: Buffer, isBinary: boolean) => {
      if (isBinary) socket.close(1003, "text only");
      else events.onText(data.toString("utf8"));
    });
    socket.on("error", (error: Error) => {
      reason = error.message;
    });
    socket.on("close", (code: number, bytes: Buffer) => {
      const text = bytes.toString("utf8");
      const parts = [reason, text, `closed ${code}`].filter((part) => part !== "");
      events.onClose(parts.join(", "), { code, text });
    });
    return socket;
  }
}

/** The end of a PEM chain's leaf, in wall time. Our CA ends no leaf after its issuer. */
function endOf(chain: string | undefined): number {
  if (chain === undefined) return Number.POSITIVE_INFINITY;
  const { X509Certificate } = process.getBuiltinModule("node:crypto");
  return Date.parse(new X509Certificate(chain).validTo);
}
