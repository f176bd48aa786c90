// A minimal WebSocket client (RFC 6455) over mTLS for stand-ins. The runtime's client cannot choose
// its source address, and decodes every message. A thousand of those would take more CPU than the
// server under measurement. This client does not validate frames, and delivers raw bytes.
import { randomBytes } from "node:crypto";
import { connect, type SecureContext, type TLSSocket } from "node:tls";
import { ADDRESSES_HEADER } from "#agent/api/session/session.ts";
import { SESSION_PATH } from "#agent/control/session/websocket-transport.ts";

export interface SocketEvents {
  onOpen(): void;
  /** Called whenever bytes arrive. */
  onHeard(): void;
  /** A whole message, in the pieces in which it arrived. */
  onMessage(pieces: readonly Buffer[]): void;
  /** Not called after close(). */
  onClose(reason: string): void;
}

const OPCODE = { text: 1, close: 8, ping: 9, pong: 10 } as const;
const FINAL = 0x80;
const MASKED = 0x80;
/**
 * The size of the extended length field that each of these lengths announces. Only its last four
 * bytes are read.
 */
const LENGTH_BYTES: Readonly<Record<number, number>> = { 126: 2, 127: 8 };

export class LightWebSocket {
  readonly #socket: TLSSocket;
  readonly #events: SocketEvents;
  #isOpen = false;
  #isClosed = false;
  /** An incomplete HTTP response or frame header. */
  #rest: Buffer = Buffer.alloc(0);
  #frame: { readonly first: number; readonly pieces: Buffer[]; left: number } | undefined;
  #message: Buffer[] = [];

  constructor(url: string, localAddress: string, context: SecureContext, events: SocketEvents) {
    const { hostname: host, port } = new URL(url);
    this.#events = events;
    const options = { host, port: Number(port), localAddress, secureContext: context };
    this.#socket = connect(options, () => {
      this.#socket.setNoDelay(true);
      const lines = [
        `GET ${SESSION_PATH} HTTP/1.1`,
        ...[`host: ${host}:${port}`, "connection: Upgrade", "upgrade: websocket"],
        `sec-websocket-key: ${randomBytes(16).toString("base64")}`,
        ...["sec-websocket-version: 13", `${ADDRESSES_HEADER}: ${localAddress}`],
      ];
      this.#socket.write(`${lines.join("\r\n")}\r\n\r\n`);
    });
    this.#socket.on("data", (chunk: Buffer) => this.#read(chunk));
    this.#socket.on("error", (error) => this.#end(error.message));
    this.#socket.on("close", () => this.#end("closed"));
  }

  send(message: object): void {
    this.#write(OPCODE.text, Buffer.from(JSON.stringify(message)));
  }

  ping(): void {
    this.#write(OPCODE.ping, Buffer.alloc(0));
  }

  close(): void {
    this.#isClosed = true;
    this.#socket.destroy();
  }

  #end(reason: string): void {
    if (this.#isClosed) return;
    this.close();
    this.#events.onClose(reason);
  }

  /** The mask is zero, so the payload stays as it is. */
  #write(opcode: number, payload: Buffer): void {
    if (!this.#isOpen || this.#isClosed) return;
    const { length } = payload;
    const extra = length < 126 ? 0 : length < 65_536 ? 2 : 8;
    const header = Buffer.alloc(6 + extra);
    header[0] = FINAL | opcode;
    header[1] = MASKED | (extra === 0 ? length : extra === 2 ? 126 : 127);
    if (extra === 2) header.writeUInt16BE(length, 2);
    if (extra === 8) header.writeUInt32BE(length, 6);
    this.#socket.write(Buffer.concat([header, payload]));
  }

  #read(chunk: Buffer): void {
    this.#events.onHeard();
    let bytes = this.#rest.length === 0 ? chunk : Buffer.concat([this.#rest, chunk]);
    while (bytes.length > 0 && !this.#isClosed) {
      const used = this.#isOpen ? this.#readFrame(bytes) : this.#readAnswer(bytes);
      if (used === 0) break;
      bytes = bytes.subarray(used);
    }
    this.#rest = bytes;
  }

  /** Reads the handshake response. Returns the number of bytes consumed, as #readFrame does. */
  #readAnswer(bytes: Buffer): number {
    const end = bytes.indexOf("\r\n\r\n");
    if (end < 0) return 0;
    this.#isOpen = bytes.toString("latin1", 9, 12) === "101";
    if (this.#isOpen) this.#events.onOpen();
    else this.#end(bytes.toString());
    return end + 4;
  }

  #readFrame(bytes: Buffer): number {
    let at = 0;
    if (this.#frame === undefined) {
      const short = bytes[1] ?? 0;
      at = 2 + (LENGTH_BYTES[short] ?? 0);
      if (bytes.length < at) return 0;
      const left = at === 2 ? short : bytes.readUIntBE(Math.max(2, at - 4), Math.min(4, at - 2));
      this.#frame = { first: bytes[0] ?? 0, pieces: [], left };
    }
    const frame = this.#frame;
    const piece = bytes.subarray(at, at + frame.left);
    if (piece.length > 0) frame.pieces.push(piece);
    frame.left -= piece.length;
    if (frame.left === 0) {
      this.#frame = undefined;
      this.#dispatch(frame.first, frame.pieces);
    }
    return at + piece.length;
  }

  #dispatch(first: number, pieces: Buffer[]): void {
    const opcode = first & 0x0f;
    if (opcode === OPCODE.ping) this.#write(OPCODE.pong, Buffer.concat(pieces));
    if (opcode === OPCODE.close) this.#end(Buffer.concat(pieces).subarray(2).toString());
    if (opcode >= OPCODE.close) return;
    this.#message.push(...pieces);
    if ((first & FINAL) === 0) return;
    const message = this.#message;
    this.#message = [];
    this.#events.onMessage(message);
  }
}
