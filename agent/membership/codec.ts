// Encodes and decodes gossip messages, wire version 1, before encryption. A message is one kind
// byte followed by its fields, and ends with a list of claims. Numbers are big endian; names are a
// length byte and ASCII. Trailing bytes or any other deviation make it invalid.
import { type Claim, STATUSES } from "./claim.ts";
import { TOKEN_BYTES } from "./heartbeats.ts";

/**
 * Size after encryption. With headers it is below the minimum IPv6 MTU, so no message is
 * fragmented.
 */
export const DATAGRAM_BYTES_MAX = 1_200;
/** Fits a full state exchange: MEMBERS_MAX claims with long names. */
export const STREAM_BYTES_MAX = 4 * 1_048_576;
export const MEMBERS_MAX = 10_000;
export const NAME_BYTES_MAX = 128;

export type Message =
  /**
   * The reply is `ack`. `to` prevents a later owner of an address from replying for the previous
   * one.
   */
  | { readonly is: "ping"; readonly nonce: number; readonly from: string; readonly to: string }
  /** `isLeaving`: the member still replies, but wants no more traffic. */
  | {
      readonly is: "ack";
      readonly nonce: number;
      readonly from: string;
      readonly isLeaving: boolean;
      /** The sender's wall clock, in whole seconds since the Unix epoch. 32 bits. */
      readonly wallSeconds: number;
    }
  /** An indirect probe request: ping `to` for us. The reply is `relayed` or `no_response`. */
  | {
      readonly is: "ping_req";
      readonly nonce: number;
      readonly from: string;
      readonly to: string;
    }
  | { readonly is: "relayed"; readonly nonce: number; readonly from: string; readonly to: string }
  | {
      readonly is: "no_response";
      readonly nonce: number;
      readonly from: string;
      readonly to: string;
    }
  | { readonly is: "gossip"; readonly from: string }
  /** Streams only: the sender's full state. The reply is the receiver's. */
  | { readonly is: "exchange"; readonly from: string }
  /** Asks a neighbour (neighbours.ts) to send `token` periodically to this UDP port of ours. */
  | {
      readonly is: "heartbeats_wanted";
      readonly from: string;
      readonly to: string;
      readonly port: number;
      readonly token: Uint8Array;
    };

export interface GossipPacket {
  readonly message: Message;
  readonly claims: readonly Claim[];
}

/** 48 random bits, so that a valid reply proves that its sender saw the request. */
export const NONCE_BYTES = 6;

/** Converts a wall time to the range of an ack's `wallSeconds`. */
export const wallSecondsOf = (wallMs: number): number =>
  Math.min(2 ** 32 - 1, Math.max(0, Math.floor(wallMs / 1_000)));

const KINDS = [
  ...(["ping", "ack", "ping_req", "relayed", "no_response", "gossip", "exchange"] as const),
  "heartbeats_wanted",
] as const;
const NAME = /^[A-Za-z0-9._-]+$/;
const CHARACTERS = Array.from({ length: 256 }, (_, byte) => String.fromCharCode(byte));
const IS_OF_NAME = Uint8Array.from(CHARACTERS, (character) => (NAME.test(character) ? 1 : 0));

export const isMemberName = (name: string): boolean =>
  name.length <= NAME_BYTES_MAX && NAME.test(name);

/** Encoded size of a claim. */
export const claimBytes = ({ name, by }: Claim): number => 1 + 4 + 1 + name.length + 1 + by.length;

/** Encoded size of a packet without claims. */
export function packetBytes(message: Message): number {
  const nonce = "nonce" in message ? NONCE_BYTES : 0;
  const to = "to" in message ? 1 + message.to.length : 0;
  const ack = message.is === "ack" ? 1 + 4 : 0;
  const heartbeats = message.is === "heartbeats_wanted" ? 2 + TOKEN_BYTES : 0;
  return 1 + nonce + 1 + message.from.length + to + ack + heartbeats + 2;
}

export function encodePacket({ message, claims }: GossipPacket): Uint8Array {
  const size = claims.reduce((sum, claim) => sum + claimBytes(claim), packetBytes(message));
  const writer = new Writer(size);
  writer.u8(KINDS.indexOf(message.is));
  if ("nonce" in message) writer.nonce(message.nonce);
  writer.name(message.from);
  if ("to" in message) writer.name(message.to);
  if (message.is === "ack") {
    writer.u8(message.isLeaving ? 1 : 0);
    writer.u32(message.wallSeconds);
  }
  if (message.is === "heartbeats_wanted") {
    writer.u16(message.port);
    for (const byte of message.token) writer.u8(byte);
  }
  writer.u16(claims.length);
  for (const claim of claims) {
    writer.u8(STATUSES.indexOf(claim.status));
    writer.u32(claim.incarnation);
    writer.name(claim.name);
    writer.name(claim.by);
  }
  return writer.bytes;
}

/** Returns undefined if the bytes are not a valid packet of this version. */
export function decodePacket(bytes: Uint8Array): GossipPacket | undefined {
  const reader = new Reader(bytes);
  const message = readMessage(reader);
  const count = reader.u16();
  if (message === undefined || reader.isBroken || count > MEMBERS_MAX) return undefined;
  const claims: Claim[] = [];
  for (let i = 0; i < count; i++) {
    const status = STATUSES[reader.u8()];
    const incarnation = reader.u32();
    const name = reader.name();
    const by = reader.name();
    if (status === undefined || reader.isBroken) return undefined;
    claims.push({ name, status, incarnation, by });
  }
  return reader.isAtEnd ? { message, claims } : undefined;
}

function readMessage(reader: Reader): Message | undefined {
  const is = KINDS[reader.u8()];
  switch (is) {
    case "ping":
    case "ping_req":
    case "relayed":
    case "no_response":
      return { is, nonce: reader.nonce(), from: reader.name(), to: reader.name() };
    case "ack": {
      const [nonce, from, leaving] = [reader.nonce(), reader.name(), reader.u8()];
      const wallSeconds = reader.u32();
      return leaving > 1 ? undefined : { is, nonce, from, isLeaving: leaving === 1, wallSeconds };
    }
    case "gossip":
    case "exchange":
      return { is, from: reader.name() };
    case "heartbeats_wanted": {
      const [from, to, port] = [reader.name(), reader.name(), reader.u16()];
      const token = Uint8Array.from({ length: TOKEN_BYTES }, () => reader.u8());
      return port === 0 ? undefined : { is, from, to, port, token };
    }
    default:
      return undefined;
  }
}

class Writer {
  readonly bytes: Uint8Array;
  #at = 0;

  constructor(size: number) {
    this.bytes = new Uint8Array(size);
  }
  u8(value: number): void {
    this.#number(value, 1);
  }
  u16(value: number): void {
    this.#number(value, 2);
  }
  u32(value: number): void {
    this.#number(value, 4);
  }
  nonce(value: number): void {
    this.#number(value, NONCE_BYTES);
  }
  name(text: string): void {
    this.u8(text.length);
    for (let i = 0; i < text.length; i++) this.bytes[this.#at++] = text.charCodeAt(i);
  }
  #number(value: number, bytes: number): void {
    let left = value;
    for (let i = this.#at + bytes - 1; i >= this.#at; i--) {
      this.bytes[i] = left % 256;
      left = Math.floor(left / 256);
    }
    this.#at += bytes;
  }
}

/**
 * Reading past the end, or an invalid name, sets `isBroken`. The caller checks it once at the end.
 */
class Reader {
  readonly #bytes: Uint8Array;
  #at = 0;
  isBroken = false;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }
  get isAtEnd(): boolean {
    return !this.isBroken && this.#at === this.#bytes.length;
  }
  u8(): number {
    return this.#number(1);
  }
  u16(): number {
    return this.#number(2);
  }
  u32(): number {
    return this.#number(4);
  }
  nonce(): number {
    return this.#number(NONCE_BYTES);
  }
  name(): string {
    const length = this.u8();
    const end = this.#at + length;
    if (length === 0 || length > NAME_BYTES_MAX || end > this.#bytes.length) this.isBroken = true;
    if (this.isBroken) return "";
    // Hot path: a large pool reads a million names a minute when many hosts die. Avoids views,
    // spreading and regexes.
    let text = "";
    for (let at = this.#at; at < end; at++) {
      const byte = this.#bytes[at] as number;
      if (IS_OF_NAME[byte] !== 1) this.isBroken = true;
      text += CHARACTERS[byte];
    }
    this.#at = end;
    return text;
  }
  #number(bytes: number): number {
    if (this.#at + bytes > this.#bytes.length) this.isBroken = true;
    if (this.isBroken) return 0;
    let value = 0;
    for (let i = 0; i < bytes; i++) value = value * 256 + (this.#bytes[this.#at++] as number);
    return value;
  }
}
