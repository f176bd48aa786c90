// gRPC-Web, which browsers speak because they cannot read trailers: a call's trailers are its last message, and content may be base64.
// https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-WEB.md
import { bytesOf, readLatin1 } from "../base/bytes.ts";
import type { Head } from "./http1/head.ts";

export type WebForm = "binary" | "text";

/** The types that Envoy's filter translates; gRPC-Web of other message formats passes as it comes. */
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

/** What a field such as `content-type` names; undefined: no gRPC-Web. */
export function webFormOf(head: Head, field: string): WebForm | undefined {
  const at = head.find(field);
  return at < 0 ? undefined : FORMS.get(head.value(at).toLowerCase());
}

/** In the first byte of a message: it holds trailers. */
const TRAILERS_FLAG = 0x80;
const PREFIX_BYTES = 5;

/** The message that says trailers. `lines`: each field ends in CR, as BodyReader keeps them. */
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

/** Base64 of one run of content, padded: clients expect padding wherever a server flushed. */
export const textOf = (bytes: Uint8Array, start: number, end: number): Uint8Array =>
  bytesOf(btoa(readLatin1(bytes, start, end)));

const ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const PAD = 64;
const NO_DIGIT = 255;
const DIGITS = new Uint8Array(256).fill(NO_DIGIT);
for (let i = 0; i < ALPHABET.length; i++) DIGITS[ALPHABET.charCodeAt(i)] = i;
DIGITS[61] = PAD;

/** Reads base64 that is cut anywhere. Each group of four digits may be padded. */
export class Base64Decoder {
  #bits = 0;
  #digits = 0;
  #pads = 0;

  /** No group is unfinished. */
  get isWhole(): boolean {
    return this.#digits === 0;
  }

  /** Undefined: it is no base64 (RFC 4648 4), or has bits behind its end. */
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
