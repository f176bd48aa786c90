// Small nftables queries over netlink, a few microseconds each (linux/netfilter/nf_tables.h,
// nfnetlink.h). Starting nft takes milliseconds, which is too slow for checks that run every
// second.
import { encode, HEADER_BYTES, message, netfilterSocket, text, word } from "./netfilter.ts";
import {
  forEachAttribute,
  type NetlinkSocket,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_ERROR,
  typeAt,
} from "./socket.ts";

const NFTABLES = 10 << 8;
const GET_TABLE = NFTABLES | 1;
const GET_CHAIN = NFTABLES | 4;
const NEW_GENERATION = NFTABLES | 15;
const GET_GENERATION = NFTABLES | 16;
const GET_OBJECT = NFTABLES | 19;
const GET_OBJECT_AND_RESET = NFTABLES | 21;
/** Used to list a set's header, without its elements. */
const LIST_IPSET = (6 << 8) | 7;
const IN_NETWORK_ORDER = 0x4000;
const OBJECT_IS_COUNTER = 1;
const OBJECT_IS_QUOTA = 2;
const TABLE_IS_DORMANT = 1;
/** Attributes of a chain: hook with priority, policy, use count and type. */
const CHAIN_STATE = [4, 5, 6, 7];
export const FAMILY = { inet: 1, ip: 2, ip6: 10 } as const;

const MEMORY_BYTES = 8_192;
const RESPONSE_AT = 1_024;
const REST_BYTES = 64;
const REST_AT = MEMORY_BYTES - REST_BYTES;

type Attribute = readonly [type: number, value: string | number | Uint8Array];

export interface NftTable {
  readonly family: keyof typeof FAMILY;
  readonly table: string;
}

/** Identifies a chain, counter or quota, in nft's terms. */
export interface NftObject extends NftTable {
  readonly name: string;
}

export interface TableState {
  readonly isDormant: boolean;
  /** Differs after the table was deleted and created again. 0 before Linux 4.16. */
  readonly handle: number;
}

export class NftSocket {
  /** Opened by the first query, which comes after startup. */
  #opened: NetlinkSocket | undefined;
  readonly #requests = new WeakMap<NftObject, Uint8Array>();
  readonly #chainRequests = new WeakMap<NftObject, Uint8Array>();

  get #socket(): NetlinkSocket {
    this.#opened ??= netfilterSocket(RESPONSE_AT, MEMORY_BYTES - RESPONSE_AT);
    return this.#opened;
  }

  /**
   * Returns the packet count of each named counter, or undefined for one that is missing or
   * unreadable. At most 8 counters.
   */
  packets(counters: readonly NftObject[]): readonly (number | undefined)[] {
    const requests = counters.map((one) => this.#requests.get(one) ?? this.#requestFor(one));
    const isSent = this.#socket.send(Buffer.concat(requests));
    return counters.map(() => {
      const data = isSent ? this.#find(this.#receive(), 4) : undefined;
      const packets = data && this.#find(data, 2);
      return packets && Number(this.#socket.view.getBigUint64(packets.start));
    });
  }

  #requestFor(counter: NftObject): Uint8Array {
    const { family, table, name } = counter;
    const attributes: Attribute[] = [
      [1, table],
      [2, name],
      [3, OBJECT_IS_COUNTER],
    ];
    const request = requestOf(GET_OBJECT, family, attributes);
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
  chainState(chain: NftObject): string | undefined {
    const response = this.#getChain(chain);
    if (response === undefined) return undefined;
    return CHAIN_STATE.map((type) => {
      const value = this.#find(response, type);
      return value && this.#socket.bytes.subarray(value.start, value.end).join();
    }).join(" ");
  }

  hasChain(chain: NftObject): boolean {
    return this.#getChain(chain) !== undefined;
  }

  #getChain(chain: NftObject): Span | undefined {
    const request = this.#chainRequests.getOrInsertComputed(chain, () =>
      requestOf(GET_CHAIN, chain.family, [
        [1, chain.table],
        [3, chain.name],
      ]),
    );
    return this.#socket.send(request) ? this.#receive() : undefined;
  }

  /** Undefined if the table does not exist. */
  tableState({ family, table }: NftTable): TableState | undefined {
    const response = this.#query(GET_TABLE, family, [[1, table]]);
    if (response === undefined) return undefined;
    const { view } = this.#socket;
    const [flags, handle] = [this.#find(response, 2), this.#find(response, 4)];
    return {
      isDormant: flags !== undefined && (view.getUint32(flags.start) & TABLE_IS_DORMANT) !== 0,
      handle: handle === undefined ? 0 : Number(view.getBigUint64(handle.start)),
    };
  }

  /**
   * The ruleset generation, which counts the transactions of all programs. Undefined if the query
   * is not permitted.
   */
  generation(): number | undefined {
    const generation = this.#find(this.#query(GET_GENERATION, "inet", []), 1);
    return generation && this.#socket.view.getUint32(generation.start);
  }

  /** Number of elements in an ipset, or undefined if the set does not exist. */
  elementsOfIpset(name: string): number | undefined {
    const data = this.#find(this.#query(LIST_IPSET, "ip", ipsetHeader(name), NLM_F_DUMP), 7);
    const elements = data && this.#find(data, 24);
    return elements && this.#socket.view.getUint32(elements.start);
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
    const socket = this.#socket;
    const generation = requestOf(GET_GENERATION, "inet", []);
    // A datagram may hold many requests, but only one dump request.
    const datagrams = [
      Buffer.concat([generation, ...counters.map((one) => this.#requestFor(one))]),
      ...ipsets.map((name) => requestOf(LIST_IPSET, "ip", ipsetHeader(name), NLM_F_DUMP)),
    ];
    return (own) => {
      let hash: number | undefined;
      for (let i = 0; i < datagrams.length; i++)
        hash = hashResponses(socket, datagrams[i] as Uint8Array, hash, own);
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
    const socket = this.#socket;
    if (!socket.send(requestOf(type, family, attributes, flags))) return undefined;
    const response = this.#receive();
    for (let isOver = flags === 0; !isOver; )
      isOver =
        socket.receive(REST_AT, REST_BYTES) <= 0 || typeAt(socket.bytes, REST_AT) === NLMSG_DONE;
    return response;
  }

  #receive(): Span | undefined {
    const { view } = this.#socket;
    const bytes = this.#socket.receive(RESPONSE_AT, REST_AT - RESPONSE_AT);
    if (bytes < HEADER_BYTES) return undefined;
    const length = view.getUint32(RESPONSE_AT, true);
    const isError = typeAt(this.#socket.bytes, RESPONSE_AT) === NLMSG_ERROR;
    return isError || length > bytes
      ? undefined
      : { start: RESPONSE_AT + HEADER_BYTES, end: RESPONSE_AT + length };
  }

  #find(within: Span | undefined, wanted: number): Span | undefined {
    if (within === undefined) return undefined;
    let found: Span | undefined;
    forEachAttribute(this.#socket.bytes, within.start, within.end, (type, start, end) => {
      if (type === wanted) found ??= { start, end };
    });
    return found;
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
  socket: NetlinkSocket,
  requests: Uint8Array,
  before: number | undefined,
  own: number,
): number | undefined {
  const from = RESPONSE_AT + HEADER_BYTES;
  const { view, words } = socket;
  socket.send(requests);
  for (let hash = before; ; ) {
    const bytes = socket.receive();
    if (bytes <= 0) return hash;
    if (typeAt(socket.bytes, RESPONSE_AT) === NEW_GENERATION) hash = view.getUint32(from + 4) - own;
    else if (hash !== undefined)
      for (let i = from >> 2; i < (RESPONSE_AT + bytes) >> 2; i++)
        hash = Math.imul(hash ^ (words[i] as number), FNV_PRIME);
  }
}

interface Span {
  readonly start: number;
  readonly end: number;
}

const bytesOf = (value: Attribute[1]): Uint8Array =>
  typeof value === "string" ? text(value) : typeof value === "number" ? word(value) : value;

function requestOf(
  type: number,
  family: keyof typeof FAMILY,
  attributes: readonly Attribute[],
  flags = 0,
): Uint8Array {
  const body = attributes.flatMap(([attribute, value]) => encode([attribute, bytesOf(value)]));
  return message(type, NLM_F_REQUEST | flags, FAMILY[family], body);
}
