// Generates Sec-WebSocket-Key and Sec-WebSocket-Accept values (RFC 6455 4.1, 4.2.2), for WebSockets
// that agent/protocol/http2 opens on a client's behalf. node:crypto is loaded on first use.

const GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const KEY_BYTES = 16;

const crypto = () => process.getBuiltinModule("node:crypto");

export const webSocketKeys = {
  make: (): string => crypto().randomBytes(KEY_BYTES).toString("base64"),
  acceptOf: (key: string): string =>
    crypto().createHash("sha1").update(`${key}${GUID}`).digest("base64"),
};
