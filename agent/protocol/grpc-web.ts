// gRPC-Web encoding, which browsers use because they cannot read trailers. A call's trailers are
// sent as its last message, and the content may be base64.
// https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-WEB.md
import { bytesOf, readLatin1 } from "#agent/base/bytes.ts";
import type { Head } from "./http1/head.ts";

export type WebForm = "binary" | "text";

/**
 * The content types that Envoy's filter translates. gRPC-Web with other message formats passes
 * unchanged.
 */
const FORMS: ReadonlyMap<string, WebForm> = new Map([
  ["application/grpc-web", "binary"],
  ["application/grpc-web+proto", "binary"],
  ["application/grpc-web-text", "text"],
  ["application/grpc-web-text+proto", "text"],
]);

export const WEB_TYPES: { readonly [form in WebForm]: string } = {
  binary: "application/grpc-web+proto",
  text: "application/grpc-web-text+proto",
};

/**
 * Returns the form that a header such as `content-type` names, or undefined if it is not gRPC-Web.
 */
export function webFormOf(head: Head, field: string): WebForm | undefined {
  const at = head.find(field);
  return at < 0 ? undefined : FORMS.get(head.value(at).toLowerCase());
}

/** Flag in a message's first byte that marks it as trailers. */
const TRAILERS_FLAG = 0x80;
const PREFIX_BYTES = 5;

/** Encodes trailers as a message. In `lines` each field ends in CR, as BodyReader stores them. */
export function trailersMessage(lines: Uint8Array, length: number): Uint8Array {
  const fields = readLatin1(lines, 0, length)
    .split("\r")
    .filter((line) => line !== "")
    .map((line) => {
      const colon = line.indexOf(":");
      return `${line.slice(0, colon).toLowerCase()}:${line.slice(colon + 1).trim()}\r\n`;
    })
    .join("");
  const message = new Uint8Array(PREFIX_BYTES + fields.length);
  message[0] = TRAILERS_FLAG;
  new DataView(message.buffer).setUint32(1, fields.length);
  for (let i = 0; i < fields.length; i++) message[PREFIX_BYTES + i] = fields.charCodeAt(i);
  return message;
}

/**
 * Encodes one run of content as padded base64. Clients expect padding wherever a server flushed.
 */
export const textOf = (bytes: Uint8Array, start: number, end: number): Uint8Array =>
  bytesOf(btoa(readLatin1(bytes, start, end)));

const ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const PAD = 64;
const NO_DIGIT = 255;
const DIGITS = new Uint8Array(256).fill(NO_DIGIT);
for (let i = 0; i < ALPHABET.length; i++) DIGITS[ALPHABET.charCodeAt(i)] = i;
DIGITS[61] = PAD;

/**
 * A streaming base64 decoder. Input may be split anywhere, and any group of four digits may be
 * padded.
 */
export class Base64Decoder {
  #bits = 0;
  #digits = 0;
  #pads = 0;

  /** True if no group is incomplete. */
  get isWhole(): boolean {
    return this.#digits === 0;
  }

  /** Returns undefined if the input is not base64 (RFC 4648 4), or has non-zero padding bits. */
  read(bytes: Uint8Array, start: number, end: number): Uint8Array | undefined {
    const out = new Uint8Array(3 * ((this.#digits + end - start) >> 2));
    let length = 0;
    for (let i = start; i < end; i++) {
      const digit = DIGITS[bytes[i] as number] as number;
      const isMisplaced = digit === PAD ? this.#digits < 2 : this.#pads > 0;
      if (digit === NO_DIGIT || isMisplaced) return undefined;
      if (digit === PAD) this.#pads++;
      this.#bits = (this.#bits << 6) | (digit & 63);
      if (++this.#digits < 4) continue;
      const unused = 8 * this.#pads;
      if ((this.#bits & ((1 << unused) - 1)) !== 0) return undefined;
      for (let shift = 16; shift >= unused; shift -= 8) out[length++] = this.#bits >> shift;
      this.#bits = 0;
      this.#digits = 0;
      this.#pads = 0;
    }
    return out.subarray(0, length);
  }
}
