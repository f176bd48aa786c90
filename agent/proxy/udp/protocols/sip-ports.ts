// The ports at which a SIP client asks for responses and requests (RFC 3261 18.2.2, 8.1.1.8).
import { readLatin1 } from "#agent/base/bytes.ts";

const START_LINE_BYTES_MAX = 512;
/** A longer message should use TCP (RFC 3261 18.1.1). */
const HEAD_BYTES_MAX = 4_096;
const PORTS_MAX = 16;
const DEFAULT_PORT = 5_060;
const HOST_PORT = String.raw`(?:\[[\da-f:.]+\]|[\w.-]+)(?:\s*:\s*(\d{1,5}))?`;
const VIA = new RegExp(String.raw`\n(?:via|v)[ \t]*:\s*SIP/2\.0/UDP\s+${HOST_PORT}`, "i");
const CONTACT = new RegExp(
  String.raw`\n(?:contact|m)[ \t]*:.{0,128}?sip:(?:[^@\s>]{1,128}@)?${HOST_PORT}`,
  "i",
);

export class SipPorts {
  /** The most recently named port is last. */
  readonly #ports = new Set<number>();

  /** Reads the first Via and Contact headers of a datagram from the client. */
  read(bytes: Uint8Array, start: number, end: number): void {
    const text = readLatin1(bytes, start, Math.min(end, start + HEAD_BYTES_MAX));
    const [head = ""] = text.split("\r\n\r\n", 1);
    // A response repeats the server's Via.
    for (const header of head.startsWith("SIP/") ? [CONTACT] : [VIA, CONTACT]) {
      const match = header.exec(head);
      if (match === null) continue;
      const port = Number(match[1] ?? DEFAULT_PORT);
      this.#ports.delete(port);
      this.#ports.add(port);
      const [oldest = port] = this.#ports;
      if (this.#ports.size > PORTS_MAX) this.#ports.delete(oldest);
    }
  }

  has(port: number): boolean {
    return this.#ports.has(port);
  }

  /** Also true if the client has named no port, or too many. */
  mayHave(port: number): boolean {
    return this.has(port) || this.#ports.size === 0 || this.#ports.size === PORTS_MAX;
  }
}

/** True if the datagram begins with a request line or status line (RFC 3261 7.1, 7.2). */
export function isSipMessage(bytes: Uint8Array, start: number, end: number): boolean {
  const head = bytes.subarray(start, Math.min(end, start + START_LINE_BYTES_MAX));
  const line = head.subarray(0, Math.max(0, head.indexOf(13)));
  return /^SIP\/2\.0 | SIP\/2\.0$/.test(String.fromCharCode(...line));
}
