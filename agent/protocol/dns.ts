// Parses DNS queries and encodes small responses for the agent's DNS proxy, over UDP and TCP. RFC
// 1035, 6891 (EDNS). It is a thin layer over dns-packet, except for the question's name: dns-packet
// joins labels that contain dots, which could make one name look like another.
import {
  type Answer,
  AUTHORITATIVE_ANSWER,
  decode,
  encode,
  type OptAnswer,
  type Packet,
  RECURSION_AVAILABLE,
  RECURSION_DESIRED,
  type RecordType,
  TRUNCATED_RESPONSE,
} from "dns-packet";
import { err, ok, type Result } from "#agent/base/result.ts";

export const DNS_PORT = 53;
/** Queries are short. */
export const DNS_QUERY_BYTES_MAX = 4096;
/** RFC 1035 2.3.4, without EDNS. */
const UDP_BYTES_MAX = 512;
/**
 * Our maximum UDP response size, regardless of the client's. It is below the MTU of any reasonable
 * path (RFC 9715).
 */
const EDNS_BYTES_MAX = 1232;
const HEADER_BYTES = 12;
const NAME_BYTES_MAX = 255;
/** Maximum addresses per response. A mesh name has one or two. */
const ADDRESSES_MAX = 64;
const TYPE_A = 1;
export const TYPE_PTR = 12;
const TYPE_AAAA = 28;
const CLASS_IN = 1;

export type DnsType = "A" | "AAAA" | "other";

export interface DnsQuery {
  readonly id: number;
  /** Lower case, without the trailing dot. The root is "". */
  readonly name: string;
  /**
   * In its original case. A response must repeat it exactly, because resolvers check that
   * (draft-vixie-dnsext-dns0x20).
   */
  readonly originalName: string;
  readonly type: DnsType;
  readonly typeNumber: number;
  /**
   * False if a label has bytes other than letters, digits, - and _, or if the class is not IN. Such
   * a query is never for a mesh name and is forwarded.
   */
  readonly isPlain: boolean;
  readonly isRecursionDesired: boolean;
  readonly hasEdns: boolean;
  /** The header and question section as received. */
  readonly message: Uint8Array;
  /** The largest response that the client accepts over UDP. */
  readonly udpBytesMax: number;
}

/**
 * `not_a_query` is a response or another opcode, and should be ignored. The others get FORMERR or
 * no response.
 */
export type DnsRefusal = "malformed" | "too_long" | "not_a_query" | "not_one_question";

/** Parses a query. Never throws, for any input. */
export function parseQuery(
  bytes: Uint8Array,
  start: number,
  end: number,
): Result<DnsQuery, DnsRefusal> {
  const length = end - start;
  if (length < HEADER_BYTES + 5) return err("malformed");
  if (length > DNS_QUERY_BYTES_MAX) return err("too_long");
  const message = Buffer.from(bytes.buffer, bytes.byteOffset + start, length);
  const flags = message.readUInt16BE(2);
  if ((flags & 0xf800) !== 0) return err("not_a_query");
  if (message.readUInt16BE(4) !== 1) return err("not_one_question");
  const labels = readLabels(message);
  if (labels === undefined) return err("malformed");
  const type = message.readUInt16BE(labels.end);
  const isInternet = message.readUInt16BE(labels.end + 2) === CLASS_IN;
  const edns = readEdns(message);
  if (edns === "malformed") return err("malformed");
  return ok({
    id: message.readUInt16BE(0),
    name: labels.name.toLowerCase(),
    originalName: labels.name,
    typeNumber: type,
    type: type === TYPE_A ? "A" : type === TYPE_AAAA ? "AAAA" : "other",
    isPlain: isInternet && labels.isPlain,
    message: Uint8Array.from(message.subarray(0, labels.end + 4)),
    isRecursionDesired: (flags & RECURSION_DESIRED) !== 0,
    hasEdns: edns !== undefined,
    udpBytesMax: Math.min(EDNS_BYTES_MAX, Math.max(UDP_BYTES_MAX, edns?.udpPayloadSize ?? 0)),
  });
}

/**
 * Reads the question's name. It is the first name in the message, so it cannot contain compression
 * pointers.
 */
function readLabels(message: Buffer): { name: string; end: number; isPlain: boolean } | undefined {
  const labels: string[] = [];
  let isPlain = true;
  let at = HEADER_BYTES;
  for (;;) {
    const length = message[at];
    if (length === undefined || length > 63) return undefined;
    at++;
    if (length === 0) break;
    const label = message.toString("latin1", at, at + length);
    isPlain &&= /^[A-Za-z0-9_-]+$/.test(label);
    labels.push(label);
    at += length;
    if (at - HEADER_BYTES >= NAME_BYTES_MAX) return undefined;
  }
  return at + 4 <= message.length ? { name: labels.join("."), end: at, isPlain } : undefined;
}

/** Decodes the whole message, so that it is validated to its end. */
function readEdns(message: Buffer): OptAnswer | undefined | "malformed" {
  if (message.readUInt16BE(10) === 0) return undefined;
  try {
    const found = decode(message).additionals?.find((record) => record.type === "OPT");
    return found as OptAnswer | undefined;
  } catch {
    // dns-packet reports malformed input only by throwing.
    return "malformed";
  }
}

export type DnsResponse =
  /**
   * Addresses of the query's family, as text. An empty list is NODATA: the name exists but has no
   * such record.
   */
  | {
      readonly is: "addresses";
      readonly addresses: readonly string[];
      readonly ttlSeconds: number;
      /** The targets of a CNAME chain. The last one owns the addresses. */
      readonly aliases?: readonly string[];
    }
  | { readonly is: "pointers"; readonly names: readonly string[]; readonly ttlSeconds: number }
  | { readonly is: "no_such_name" }
  | { readonly is: "server_failure" }
  | { readonly is: "refused" };

const RCODES = {
  addresses: 0,
  pointers: 0,
  server_failure: 2,
  no_such_name: 3,
  refused: 5,
} as const;

/**
 * Encodes a response. Over UDP, one that exceeds the client's limit is truncated (TC), so that the
 * client retries over TCP.
 */
export function writeResponse(
  query: DnsQuery,
  response: DnsResponse,
  transport: "udp" | "tcp",
): Uint8Array {
  if (!query.isPlain) return echo(query, RCODES[response.is]);
  const recursion = RECURSION_AVAILABLE | (query.isRecursionDesired ? RECURSION_DESIRED : 0);
  const packet: Packet = {
    id: query.id,
    type: "response",
    flags: AUTHORITATIVE_ANSWER | recursion | RCODES[response.is],
    questions: [{ name: query.originalName, type: typeOf(query) }],
    answers: recordsOf(query, response),
    additionals: query.hasEdns ? [OPT] : [],
  };
  const bytes = encode(packet);
  if (transport === "tcp" || bytes.length <= query.udpBytesMax) return bytes;
  // dns-packet compresses no names, so the real chain may have fitted. Some clients cannot use TCP.
  if (response.is === "addresses" && response.aliases !== undefined && response.aliases.length > 1)
    return writeResponse(query, { ...response, aliases: response.aliases.slice(-1) }, transport);
  return encode({ ...packet, flags: (packet.flags ?? 0) | TRUNCATED_RESPONSE, answers: [] });
}

const OPT: OptAnswer = {
  name: ".",
  type: "OPT",
  udpPayloadSize: EDNS_BYTES_MAX,
  extendedRcode: 0,
  ednsVersion: 0,
  flags: 0,
  flag_do: false,
  options: [],
};

/** dns-packet writes types that it has no name for as `UNKNOWN_number`. */
const typeOf = (query: DnsQuery): RecordType =>
  query.type === "other" ? (`UNKNOWN_${query.typeNumber}` as RecordType) : query.type;

function recordsOf({ type, originalName }: DnsQuery, response: DnsResponse): Answer[] {
  if (!("ttlSeconds" in response)) return [];
  const ttl = response.ttlSeconds;
  let name = originalName;
  if (response.is === "pointers") {
    const names = response.names.filter(isPlainName).slice(0, ADDRESSES_MAX);
    return names.map((data) => ({ type: "PTR", name, ttl, data }));
  }
  if (type === "other") return [];
  const records: Answer[] = [];
  for (const data of response.aliases?.filter(isPlainName) ?? []) {
    records.push({ type: "CNAME", name, ttl, data });
    name = data;
  }
  for (const data of response.addresses.slice(0, ADDRESSES_MAX))
    records.push({ type, name, ttl, data });
  return records;
}

/** Other names from a resolver may not survive the conversion to text and back. */
const isPlainName = (name: string): boolean =>
  name.length < NAME_BYTES_MAX - 1 && /^(?:[\w-]{1,63}\.)+$/.test(`${name}.`);

/**
 * Builds a response without records from the query's bytes, for a question that cannot be encoded
 * again from its text.
 */
function echo(query: DnsQuery, rcode: number): Uint8Array {
  const bytes = Uint8Array.from(query.message);
  bytes[2] = 0x80 | (query.isRecursionDesired ? 1 : 0);
  bytes[3] = 0x80 | rcode;
  bytes.fill(0, 6, HEADER_BYTES);
  return bytes;
}

/**
 * True if the query gets exactly one response message. IXFR, AXFR and the other meta types do not
 * request ordinary records (RFC 5395 3.1).
 */
export function isPlainQuery(message: Uint8Array): boolean {
  const query = parseQuery(message, 0, message.length);
  if (!query.ok) return query.error === "malformed"; // left for the resolver to reject
  return query.value.typeNumber < FIRST_META_TYPE || query.value.typeNumber === TYPE_ANY;
}
const FIRST_META_TYPE = 249;
const TYPE_ANY = 255;

/** Prefixes a message with its length, for TCP (RFC 1035 4.2.2). */
export function frameForTcp(message: Uint8Array): Uint8Array {
  const framed = new Uint8Array(message.length + 2);
  framed[0] = message.length >> 8;
  framed[1] = message.length & 255;
  framed.set(message, 2);
  return framed;
}

/**
 * Returns the length of the message whose TCP frame starts at `start`, or "need_more" until it is
 * complete. The message starts at start + 2.
 */
export function readTcpFrame(
  bytes: Uint8Array,
  start: number,
  end: number,
): Result<number | "need_more", "too_long" | "malformed"> {
  if (end - start < 2) return ok("need_more");
  const length = ((bytes[start] as number) << 8) | (bytes[start + 1] as number);
  if (length < HEADER_BYTES) return err("malformed");
  if (length > DNS_QUERY_BYTES_MAX) return err("too_long");
  return ok(end - start - 2 < length ? "need_more" : length);
}
