// Small nftables queries over netlink, a few microseconds each (linux/netfilter/nf_tables.h,
// nfnetlink.h). Starting nft takes milliseconds, which is too slow for checks that run every
// second.
import { type Arena, mapArena } from "../sys/ffi.ts";
import { type Libc, MSG_DONTWAIT, openLibc, SOCK_FLAGS, SOCK_RAW } from "../sys/libc.ts";

const AF_NETLINK = 16;
const NETLINK_NETFILTER = 12;
const NLMSG_ERROR = 2;
const NLMSG_DONE = 3;
const NLM_F_REQUEST = 1;
const NFTABLES = 10 << 8;
const GET_TABLE = NFTABLES | 1;
const GET_CHAIN = NFTABLES | 4;
const NEW_GENERATION = NFTABLES | 15;
const GET_GENERATION = NFTABLES | 16;
const GET_OBJECT = NFTABLES | 19;
const GET_OBJECT_AND_RESET = NFTABLES | 21;
/** Used to list a set's header, without its elements. */
const LIST_IPSET = (6 << 8) | 7;
const NLM_F_DUMP = 0x300;
const IN_NETWORK_ORDER = 0x4000;
const OBJECT_IS_COUNTER = 1;
const OBJECT_IS_QUOTA = 2;
const TABLE_IS_DORMANT = 1;
/** Attributes of a chain: hook with priority, policy, use count and type. */
const CHAIN_STATE = [4, 5, 6, 7];
const FAMILY = { inet: 1, ip: 2, ip6: 10 } as const;

const MEMORY_BYTES = 8_192;
const RESPONSE_AT = 1_024;
const REST_BYTES = 64;
const REST_AT = MEMORY_BYTES - REST_BYTES;
const HEADER_BYTES = 20;

type Attribute = readonly [type: number, value: string | number | Uint8Array];

/** Identifies a chain, counter or quota, in nft's terms. */
export interface NftObject {
  readonly family: keyof typeof FAMILY;
  readonly table: string;
  readonly name: string;
}

interface Opened {
  readonly libc: Libc;
  readonly arena: Arena;
  readonly view: DataView;
  readonly fd: number;
}

function open(): Opened {
  const libc = openLibc();
  const arena = mapArena(MEMORY_BYTES);
  const fd = libc.socket(AF_NETLINK, SOCK_RAW | SOCK_FLAGS, NETLINK_NETFILTER);
  return { libc, arena, view: new DataView(arena.buffer), fd };
}

export class NftSocket {
  /** Opened by the first query, which comes after startup. */
  #opened: Opened | undefined;
  readonly #requests = new WeakMap<NftObject, Uint8Array>();

  /**
   * Returns the packet count of each named counter, or undefined for one that is missing or
   * unreadable. At most 8 counters.
   */
  packets(counters: readonly NftObject[]): readonly (number | undefined)[] {
    this.#opened ??= open();
    const { libc, arena, fd } = this.#opened;
    const requests = counters.map((one) => this.#requests.get(one) ?? this.#requestFor(one));
    let end = 0;
    for (const request of requests) {
      arena.bytes.set(request, end);
      end += request.length;
    }
    const isSent = libc.send(fd, arena.base, end, MSG_DONTWAIT) === end;
    return counters.map(() => {
      const data = isSent ? this.#find(this.#receive(this.#opened as Opened), 4) : undefined;
      const packets = data && this.#find(data, 2);
      return packets && Number(this.#opened?.view.getBigUint64(packets.start));
    });
  }

  #requestFor(counter: NftObject): Uint8Array {
    const { family, table, name } = counter;
    const opened = this.#opened as Opened;
    const attributes: Attribute[] = [
      [1, table],
      [2, name],
      [3, OBJECT_IS_COUNTER],
    ];
    const request = opened.arena.bytes.slice(0, write(opened, GET_OBJECT, family, attributes));
    this.#requests.set(counter, request);
    return request;
  }

  /** Resets a quota. An exhausted quota notifies only once, so this rearms it. */
  resetQuota({ family, table, name }: NftObject): void {
    const attributes: Attribute[] = [
      [1, table],
      [2, name],
      [3, OBJECT_IS_QUOTA],
    ];
    this.#query(GET_OBJECT_AND_RESET, family, attributes);
  }

  /**
   * Returns a fingerprint of a chain's type, hook, priority and policy, and of the number of rules
   * in it and jumping to it. Undefined if the chain does not exist.
   */
  chainState({ family, table, name }: NftObject): string | undefined {
    const attributes: Attribute[] = [
      [1, table],
      [3, name],
    ];
    const response = this.#query(GET_CHAIN, family, attributes);
    if (response === undefined) return undefined;
    return CHAIN_STATE.map((type) => {
      const value = this.#find(response, type);
      return value && this.#opened?.arena.bytes.subarray(value.start, value.end).join();
    }).join(" ");
  }

  /** `table` is an inet table. Returns false if it does not exist. */
  isDormant(table: string): boolean {
    const value = this.#find(this.#query(GET_TABLE, "inet", [[1, table]]), 2);
    const flags = value && this.#opened?.view.getUint32(value.start);
    return ((flags ?? 0) & TABLE_IS_DORMANT) !== 0;
  }

  /**
   * The ruleset generation, which counts the transactions of all programs. Undefined if the query
   * is not permitted.
   */
  generation(): number | undefined {
    const generation = this.#find(this.#query(GET_GENERATION, "inet", []), 1);
    return generation && this.#opened?.view.getUint32(generation.start);
  }

  /** Number of elements in an ipset, or undefined if the set does not exist. */
  elementsOfIpset(name: string): number | undefined {
    const data = this.#find(this.#query(LIST_IPSET, "ip", ipsetHeader(name), NLM_F_DUMP), 7);
    const elements = data && this.#find(data, 24);
    return elements && this.#opened?.view.getUint32(elements.start);
  }

  /**
   * Returns a function that hashes the responses of generation(), packets() and elementsOfIpset()
   * without parsing them. It subtracts `own` transactions from the generation, and returns
   * undefined if the kernel does not respond. At most 8 counters.
   */
  fingerprint(
    counters: readonly NftObject[],
    ipsets: readonly string[],
  ): (own: number) => number | undefined {
    this.#opened ??= open();
    const opened = this.#opened;
    const { arena } = opened;
    const request = (type: number, family: "ip" | "inet", rest: Attribute[], flags = 0) =>
      arena.bytes.slice(0, write(opened, type, family, rest, flags));
    const generation = request(GET_GENERATION, "inet", []);
    // A datagram may hold many requests, but only one dump request.
    const datagrams = [
      Buffer.concat([generation, ...counters.map((one) => this.#requestFor(one))]),
      ...ipsets.map((name) => request(LIST_IPSET, "ip", ipsetHeader(name), NLM_F_DUMP)),
    ];
    return (own) => {
      let hash: number | undefined;
      for (let i = 0; i < datagrams.length; i++)
        hash = hashResponses(opened, datagrams[i] as Uint8Array, hash, own);
      return hash;
    };
  }

  /** Returns the attributes of the response, which is available as soon as send() returns. */
  #query(
    type: number,
    family: keyof typeof FAMILY,
    attributes: readonly Attribute[],
    flags = 0,
  ): Span | undefined {
    this.#opened ??= open();
    const { libc, arena, view, fd } = this.#opened;
    const end = write(this.#opened, type, family, attributes, flags);
    if (libc.send(fd, arena.base, end, MSG_DONTWAIT) !== end) return undefined;
    const response = this.#receive(this.#opened);
    for (let isOver = flags === 0; !isOver; ) {
      const bytes = libc.recv(fd, arena.base + REST_AT, REST_BYTES, MSG_DONTWAIT);
      isOver = bytes <= 0 || view.getUint16(REST_AT + 4, true) === NLMSG_DONE;
    }
    return response;
  }

  #receive({ libc, arena, view, fd }: Opened): Span | undefined {
    const bytes = libc.recv(fd, arena.base + RESPONSE_AT, REST_AT - RESPONSE_AT, MSG_DONTWAIT);
    if (bytes < HEADER_BYTES) return undefined;
    const length = view.getUint32(RESPONSE_AT, true);
    const isError = view.getUint16(RESPONSE_AT + 4, true) === NLMSG_ERROR;
    return isError || length > bytes
      ? undefined
      : { start: RESPONSE_AT + HEADER_BYTES, end: RESPONSE_AT + length };
  }

  #find(within: Span | undefined, wanted: number): Span | undefined {
    const view = this.#opened?.view;
    if (within === undefined || view === undefined) return undefined;
    const { end } = within;
    for (let at = within.start; at + 4 <= end; ) {
      const length = view.getUint16(at, true);
      const type = view.getUint16(at + 2, true) & 0x3fff; // without NLA_F_NESTED and NLA_F_NET_BYTEORDER
      if (length < 4 || at + length > end) return undefined;
      if (type === wanted) return { start: at + 4, end: at + length };
      at += (length + 3) & ~3;
    }
    return undefined;
  }
}

const ipsetHeader = (name: string): Attribute[] => [
  [1, Uint8Array.of(6)], // protocol version, supported by all kernels
  [2, name],
  [6 | IN_NETWORK_ORDER, 4], // the header alone
];

const FNV_PRIME = 0x0100_0193;

/**
 * Sends the requests and hashes their responses (FNV-1a by words), skipping the headers, which
 * contain the generation. The generation response seeds the hash.
 */
function hashResponses(
  { libc, arena, view, fd }: Opened,
  requests: Uint8Array,
  before: number | undefined,
  own: number,
): number | undefined {
  const from = RESPONSE_AT + HEADER_BYTES;
  arena.bytes.set(requests);
  libc.send(fd, arena.base, requests.length, MSG_DONTWAIT);
  for (let hash = before; ; ) {
    const bytes = libc.recv(fd, arena.base + RESPONSE_AT, REST_AT - RESPONSE_AT, MSG_DONTWAIT);
    if (bytes <= 0) return hash;
    if (view.getUint16(RESPONSE_AT + 4, true) === NEW_GENERATION)
      hash = view.getUint32(from + 4) - own;
    else if (hash !== undefined)
      for (let i = from >> 2; i < (RESPONSE_AT + bytes) >> 2; i++)
        hash = Math.imul(hash ^ (arena.words[i] as number), FNV_PRIME);
  }
}

interface Span {
  readonly start: number;
  readonly end: number;
}

const bytesOf = (value: number | Uint8Array): Uint8Array | undefined =>
  typeof value === "number" ? undefined : value;

/**
 * Writes a request and returns its length. Netlink's own fields are in host byte order, attribute
 * values in network byte order.
 */
function write(
  { arena, view }: Opened,
  type: number,
  family: keyof typeof FAMILY,
  attributes: readonly Attribute[],
  flags = 0,
): number {
  arena.bytes.fill(0, 0, RESPONSE_AT);
  view.setUint16(4, type, true);
  view.setUint16(6, NLM_F_REQUEST | flags, true);
  view.setUint8(16, FAMILY[family]);
  let at = HEADER_BYTES;
  for (const [attribute, value] of attributes) {
    const text = typeof value === "string" ? Buffer.from(`${value}\0`) : bytesOf(value);
    if (text === undefined) view.setUint32(at + 4, value as number);
    else arena.bytes.set(text, at + 4);
    const length = 4 + (text?.length ?? 4);
    view.setUint16(at, length, true);
    view.setUint16(at + 2, attribute, true);
    at += (length + 3) & ~3;
  }
  view.setUint32(0, at, true);
  return at;
}
