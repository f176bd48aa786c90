// Parses and writes PROXY protocol headers, versions 1 and 2, in which a load balancer reports its
// client's address (https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt). Sans-io: call the
// parser again with more bytes until it has a result.
import { bytesOf } from "#agent/base/bytes.ts";
import { ipFamily, parseIpv4, parseIpv6 } from "#agent/base/net/ip-text.ts";

export type ProxyHeader =
  | { readonly is: "need_more" }
  /** Not a header, or a malformed one. */
  | { readonly is: "malformed" }
  /**
   * The header ends at `end`. `from` is undefined for the sender's own connections, such as health
   * checks, and for clients on the sender's host.
   */
  | { readonly is: "header"; readonly end: number; readonly from: ProxiedAddress | undefined };

export interface ProxiedAddress {
  /** An IP address in any valid notation. */
  readonly address: string;
  readonly port: number;
}

const NEED_MORE: ProxyHeader = { is: "need_more" };
const MALFORMED: ProxyHeader = { is: "malformed" };

/** Section 2.1; includes the CRLF. */
const TEXT_BYTES_MAX = 107;
const TEXT =
  /^PROXY (?:UNKNOWN(?: [\x20-\x7e]*)?|TCP([46]) ([^ ]+) ([^ ]+) (\d{1,5}) (\d{1,5}))\r\n/;
const BEGIN = "PROXY ";
const SIGNATURE = [13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10];
const BINARY_BYTES = 16;
/**
 * Maximum size of the addresses plus TLVs such as TLS names and ids. A larger header is rejected.
 */
const REST_BYTES_MAX = 4_096;

export function readProxyHeader(bytes: Uint8Array, start: number, end: number): ProxyHeader {
  if (start === end) return NEED_MORE;
  return bytes[start] === SIGNATURE[0]
    ? readBinary(bytes, start, end)
    : readText(bytes, start, end);
}

function readText(bytes: Uint8Array, start: number, end: number): ProxyHeader {
  const text = String.fromCharCode(...bytes.subarray(start, Math.min(end, start + TEXT_BYTES_MAX)));
  if (!text.startsWith(BEGIN.slice(0, text.length))) return MALFORMED;
  const [whole, family, address = "", to = "", port = "", toPort = ""] = TEXT.exec(text) ?? [];
  if (whole === undefined)
    return text.includes("\n") || text.length === TEXT_BYTES_MAX ? MALFORMED : NEED_MORE;
  const header = { is: "header", end: start + whole.length } as const;
  if (family === undefined) return { ...header, from: undefined };
  const isSound =
    [address, to].every((one) => ipFamily(one) === Number(family)) &&
    [port, toPort].every((one) => Number(one) <= 65_535 && !/^0\d/.test(one));
  return isSound ? { ...header, from: { address, port: Number(port) } } : MALFORMED;
}

const LOCAL = 0x20;
const PROXIED = 0x21;
const TCP4 = 0x11;
const TCP6 = 0x21;
/** Unix stream and datagram sockets, whose client addresses are meaningless here. */
const UNIX = [0x31, 0x32];

function readBinary(bytes: Uint8Array, start: number, end: number): ProxyHeader {
  const isSigned = SIGNATURE.every((byte, i) => start + i >= end || bytes[start + i] === byte);
  if (!isSigned) return MALFORMED;
  if (end - start < BINARY_BYTES) return NEED_MORE;
  const view = new DataView(bytes.buffer, bytes.byteOffset + start, end - start);
  const [command, family, length] = [view.getUint8(12), view.getUint8(13), view.getUint16(14)];
  if ((command !== LOCAL && command !== PROXIED) || length > REST_BYTES_MAX) return MALFORMED;
  if (end - start < BINARY_BYTES + length) return NEED_MORE;
  const header = { is: "header", end: start + BINARY_BYTES + length } as const;
  if (command === LOCAL || family === 0 || UNIX.includes(family))
    return { ...header, from: undefined };
  if (family === TCP4 && length >= 12) {
    const address = [0, 1, 2, 3].map((i) => view.getUint8(BINARY_BYTES + i)).join(".");
    return { ...header, from: { address, port: view.getUint16(BINARY_BYTES + 8) } };
  }
  if (family === TCP6 && length >= 36) {
    const groups = [0, 2, 4, 6, 8, 10, 12, 14].map((i) => view.getUint16(BINARY_BYTES + i));
    const address = groups.map((group) => group.toString(16)).join(":");
    return { ...header, from: { address, port: view.getUint16(BINARY_BYTES + 32) } };
  }
  return MALFORMED;
}

/** Encodes a header. Addresses that are missing or of different families are sent as unknown. */
export function writeProxyHeader(
  version: 1 | 2,
  from: ProxiedAddress,
  to: ProxiedAddress,
): Uint8Array {
  const family = ipFamily(from.address);
  const isKnown = family !== 0 && family === ipFamily(to.address);
  if (version === 1)
    return bytesOf(
      isKnown
        ? `PROXY TCP${family} ${from.address} ${to.address} ${from.port} ${to.port}\r\n`
        : "PROXY UNKNOWN\r\n",
    );
  if (!isKnown) return Uint8Array.of(...SIGNATURE, LOCAL, 0, 0, 0);
  const rest = [
    ...addressBytes(from.address),
    ...addressBytes(to.address),
    ...pair(from.port),
    ...pair(to.port),
  ];
  const kind = family === 4 ? TCP4 : TCP6;
  return Uint8Array.of(...SIGNATURE, PROXIED, kind, ...pair(rest.length), ...rest);
}

const pair = (value: number): number[] => [value >> 8, value & 0xff];
const addressBytes = (address: string): readonly number[] =>
  parseIpv4(address) ?? (parseIpv6(address) ?? []).flatMap(pair);
