// Reads and changes conntrack's entries over netlink (linux/netfilter/nfnetlink_conntrack.h).
// Equivalent to `conntrack -I` and `conntrack -D`, which most hosts do not have installed.
//   restore          recreates the lost entry of an established connection, with its redirect
//   lookup           tells whether a connection has an entry, and whether its destination is translated
//   listDirect       lists the open connections whose destination is not translated
//   originalPort     finds the source port of a connection before the redirect changed it
//   refresh          postpones the expiry of an entry
//   delete           removes a finished connection, so that its port can be reused
//   deleteUnreplied  removes connections without a reply, so that their next packet is evaluated as a first one
//   deleteUdp        does the same for UDP flows whose destination is not translated
import { Serial } from "#agent/base/serial.ts";
import { addressBytes, readAddress, SOCKADDR_BYTES } from "#agent/os/loop/address.ts";
import { AF_INET, AF_INET6 } from "#agent/os/sys/libc.ts";
import {
  type Attribute,
  attributesIn,
  encode,
  HEADER_BYTES,
  half,
  message,
  NESTED,
  netfilterSocket,
  word,
} from "./netfilter.ts";
import {
  type NetlinkSocket,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_HEADER_BYTES,
  typeAt,
} from "./socket.ts";

/** NFNL_SUBSYS_CTNETLINK << 8 | IPCTNL_MSG_CT_NEW */
const NEW_CONNECTION = 0x100;
/** IPCTNL_MSG_CT_GET and IPCTNL_MSG_CT_DELETE. */
const GET = 0x101;
const DELETE = 0x102;
const ACKNOWLEDGED = NLM_F_REQUEST | NLM_F_ACK;
/** NLM_F_EXCL, NLM_F_CREATE */
const CREATE = 0x600;
const EEXIST = 17;

const TUPLE_ORIGINAL = 1;
const TUPLE_REPLY = 2;
const STATUS = 3;
const PROTOCOL_STATE = 4;
const REDIRECTED_FROM = 6;
const TIMEOUT = 7;
const REDIRECTED_TO = 13;
const ZONE = 18;
const LABELS = 22;
const FILTER = 25;
const STATUS_MASK = 26;
/** CTA_FILTER_FLAG_CTA_PROTO_NUM and _DST_PORT, in the host's byte order. */
const BY_DESTINATION_PORT = new Uint8Array(Uint32Array.of((1 << 3) | (1 << 5)).buffer);
const TCP = 6;
const UDP = 17;
const ESTABLISHED = 3;
/** TCP_CONNTRACK_TIME_WAIT, TCP_CONNTRACK_CLOSE */
const ENDED_STATES = [7, 8];
/** IP_CT_TCP_FLAG_SACK_PERM, IP_CT_TCP_FLAG_BE_LIBERAL */
const LIBERAL = 0x0a;
/**
 * The TCP state, then flags and their mask for each direction. A recreated entry lacks the
 * handshake's window scale. Strict tracking would treat valid packets as invalid, and skip their
 * NAT. The kernel sets the same flags when it picks up a connection midway.
 */
const LIBERAL_ESTABLISHED: readonly Attribute[] = [
  [1, Uint8Array.of(ESTABLISHED)],
  [4, Uint8Array.of(LIBERAL, LIBERAL)],
  [5, Uint8Array.of(LIBERAL, LIBERAL)],
];
/** IPS_SEEN_REPLY, IPS_ASSURED, IPS_CONFIRMED */
const SEEN_AND_ASSURED = 14;
const SEEN_REPLY = 2;
const DST_NAT = 32;
/** The kernel replaces this with its own timeout on the next packet. */
const TIMEOUT_SECONDS = 3_600;

const REQUEST_BYTES = 3_072;
/** The kernel returns at most this much per read. */
const RESPONSE_BYTES = 32_768;
/** A listing lets other work run after this many reads, which hold about 700 entries. */
const READS_PER_TURN = 4;
/** The kernel walks its whole table for each filter, so more ports share one unfiltered listing. */
const PORT_FILTERS_MAX = 8;

export interface End {
  readonly address: string;
  readonly port: number;
}

/** A connection as its client program sees it. */
export interface ConnectionEnds {
  readonly from: End;
  /** The destination that the program dialled. */
  readonly to: End;
}

export interface TrackedConnection extends ConnectionEnds {
  /** Undefined if the connection is not redirected. */
  readonly redirectedTo: End | undefined;
  /** The source as seen at the redirect target. Defaults to `from`. */
  readonly seenFrom?: End | undefined;
}

/** Selects the entries of a protocol whose status bits in `mask` equal `status`. */
interface Selection {
  readonly protocol: number;
  readonly status: number;
  readonly mask: number;
}
const OPEN_TCP: Selection = { protocol: TCP, status: SEEN_REPLY, mask: SEEN_REPLY | DST_NAT };
const UNREPLIED_TCP: Selection = { ...OPEN_TCP, status: 0 };
const ANY_UDP: Selection = { protocol: UDP, status: 0, mask: DST_NAT };

/** An entry whose destination is not translated. */
interface DirectEntry extends ConnectionEnds {
  readonly attributes: ReadonlyMap<number, Uint8Array>;
}

export class ConntrackSocket {
  #opened: NetlinkSocket | undefined;
  /** Listings have their own socket, because other requests run between their reads. */
  #listing: NetlinkSocket | undefined;
  readonly #listings = new Serial();

  get #socket(): NetlinkSocket {
    this.#opened ??= netfilterSocket(REQUEST_BYTES, RESPONSE_BYTES);
    return this.#opened;
  }

  /** Recreates a connection's entry. An existing entry is left unchanged. */
  restore({
    from,
    to,
    redirectedTo,
    seenFrom = from,
  }: TrackedConnection): "created" | "known" | "refused" {
    const attributes: Attribute[] = [
      [TUPLE_ORIGINAL, tupleOf(from, to)],
      [TUPLE_REPLY, tupleOf(to, from)],
      [STATUS, word(SEEN_AND_ASSURED)],
      [PROTOCOL_STATE, [[1, LIBERAL_ESTABLISHED]]],
      [TIMEOUT, word(TIMEOUT_SECONDS)],
    ];
    if (redirectedTo !== undefined)
      attributes.push(
        [REDIRECTED_TO, natRangeOf(redirectedTo)],
        [REDIRECTED_FROM, natRangeOf(seenFrom)], // otherwise the kernel would choose a port
      );
    this.#send(NEW_CONNECTION, ACKNOWLEDGED | CREATE, familyOf(from), attributes.flatMap(encode));
    const code = this.#outcome();
    return code === 0 ? "created" : code === -EEXIST ? "known" : "refused";
  }

  /** `translated`: the redirect or another program's DNAT has changed the destination. */
  lookup({ from, to }: ConnectionEnds): "none" | "direct" | "translated" {
    this.#send(GET, NLM_F_REQUEST, familyOf(from), encode([TUPLE_ORIGINAL, tupleOf(from, to)]));
    const response = this.#receive();
    if (response.length === 0 || typeAt(response, 0) <= NLMSG_DONE) return "none";
    const status = attributesIn(response, HEADER_BYTES).get(STATUS)?.[3] ?? DST_NAT;
    return (status & DST_NAT) === 0 ? "direct" : "translated";
  }

  /** Lists the open connections that one of these destinations has itself replied to. */
  async listDirect(destinations: readonly End[]): Promise<ConnectionEnds[]> {
    const keyOf = ({ address, port }: End): string => `${address} ${port}`;
    const keys = new Set(destinations.map(keyOf));
    const byPort = new Map(destinations.map((to) => [`${familyOf(to)} ${to.port}`, to]));
    const found: ConnectionEnds[][] = [];
    for (const like of byPort.size > PORT_FILTERS_MAX ? [undefined] : byPort.values())
      found.push(
        await this.#list(OPEN_TCP, like, (entry) => {
          const { from, to } = entry;
          const isWanted = keys.has(keyOf(to)) && to.port === (like ?? to).port;
          return isWanted && !hasEnded(entry) ? { from, to } : undefined;
        }),
      );
    return found.flat();
  }

  /**
   * The original source port of a redirected connection, or undefined if unknown. The redirect
   * changes the port if two connections would otherwise collide.
   */
  originalPort({ at, from }: { readonly at: End; readonly from: End }): number | undefined {
    this.#send(GET, NLM_F_REQUEST, familyOf(at), encode([TUPLE_REPLY, tupleOf(at, from)]));
    const tuple = attributesIn(this.#receive(), HEADER_BYTES).get(TUPLE_ORIGINAL);
    const ports = tuple && attributesIn(tuple).get(2);
    const [high, low] = (ports && attributesIn(ports).get(2)) ?? [];
    return high === undefined || low === undefined ? undefined : (high << 8) | low;
  }

  /** Sets the time left for an entry, until its next packet. Does nothing if there is no entry. */
  refresh({ at, from }: { readonly at: End; readonly from: End }, seconds: number): void {
    const attributes: Attribute[] = [
      [TUPLE_REPLY, tupleOf(at, from)],
      [TIMEOUT, word(seconds)],
    ];
    this.#send(NEW_CONNECTION, ACKNOWLEDGED, familyOf(at), attributes.flatMap(encode));
    this.#outcome();
  }

  /**
   * Deletes an entry. `at` is the redirect target, and `from` is the other end as the target sees
   * it.
   */
  delete({ at, from }: { readonly at: End; readonly from: End }): boolean {
    this.#send(DELETE, ACKNOWLEDGED, familyOf(at), encode([TUPLE_REPLY, tupleOf(at, from)]));
    return this.#outcome() === 0;
  }

  /**
   * Deletes unreplied entries whose destination satisfies `matches`, and returns their number. Such
   * an entry would send retransmissions wherever the first packet went. Redirected entries are
   * kept.
   */
  deleteUnreplied(matches: (to: End) => boolean): Promise<number> {
    return this.#deleteAll(UNREPLIED_TCP, ({ to }) => matches(to));
  }

  /** Like deleteUnreplied(), for the UDP flows that have this conntrack label (0 to 127). */
  deleteUdp(label: number, matches: (to: End) => boolean): Promise<number> {
    return this.#deleteAll(ANY_UDP, ({ to, attributes }) => {
      const bits = attributes.get(LABELS)?.[label >> 3] ?? 0;
      return (bits & (1 << (label & 7))) !== 0 && matches(to);
    });
  }

  async #deleteAll(
    selection: Selection,
    matches: (entry: DirectEntry) => boolean,
  ): Promise<number> {
    const found = await this.#list(selection, undefined, (entry) =>
      matches(entry) ? { family: familyOf(entry.to), name: nameOf(entry) } : undefined,
    );
    return found.filter(({ family, name }) => {
      this.#send(DELETE, ACKNOWLEDGED, family, name);
      return this.#outcome() === 0;
    }).length;
  }

  /**
   * With `like`, the kernel lists only its family and TCP port. `select`
   * must check again, because kernels before 5.8 ignore that filter. It must copy what it keeps of
   * an entry's attributes.
   */
  #list<T>(
    selection: Selection,
    like: End | undefined,
    select: (entry: DirectEntry) => T | undefined,
  ): Promise<T[]> {
    const filter: Attribute[] = [
      [STATUS, word(selection.status)],
      [STATUS_MASK, word(selection.mask)],
      ...(like === undefined ? [] : portFilterOf(like)),
    ];
    const family = like === undefined ? 0 : familyOf(like);
    return this.#listings.run(async () => {
      this.#listing ??= netfilterSocket(REQUEST_BYTES, RESPONSE_BYTES);
      const socket = this.#listing;
      socket.send(message(GET, NLM_F_REQUEST | NLM_F_DUMP, family, filter.flatMap(encode)));
      const found: T[] = [];
      const visit = (at: number, end: number): void => {
        const entry = readDirect(socket.bytes.subarray(at, end), selection);
        const one = entry && select(entry);
        if (one !== undefined) found.push(one);
      };
      while (!socket.receiveDump(visit, READS_PER_TURN))
        await new Promise((resolve) => setImmediate(resolve));
      return found;
    });
  }

  #send(type: number, flags: number, family: number, body: readonly number[]): void {
    this.#socket.send(message(type, flags, family, body));
  }

  /** Empty if the kernel did not respond. */
  #receive(): Uint8Array {
    const { bytes, responseAt } = this.#socket;
    return bytes.subarray(responseAt, responseAt + Math.max(0, this.#socket.receive()));
  }

  /** Returns 0 or a negative errno. */
  #outcome(): number {
    const { view, responseAt } = this.#socket;
    if (this.#socket.receive() < HEADER_BYTES) return -1;
    return view.getInt32(responseAt + NLMSG_HEADER_BYTES, true);
  }
}

function tupleOf(from: End, to: End): readonly Attribute[] {
  const [source, target] = from.address.includes(":") ? [3, 4] : [1, 2];
  return [
    [
      1,
      [
        [source, addressBytes(from.address)],
        [target, addressBytes(to.address)],
      ],
    ],
    [
      2,
      [
        [1, Uint8Array.of(TCP)],
        [2, portOf(from)],
        [3, portOf(to)],
      ],
    ],
  ];
}

const portFilterOf = (to: End): readonly Attribute[] => [
  [TUPLE_ORIGINAL, tupleOf(to, to)],
  [FILTER, [[1, BY_DESTINATION_PORT]]],
];

function natRangeOf(at: End): readonly Attribute[] {
  const [first, last] = at.address.includes(":") ? [4, 5] : [1, 2];
  return [
    [first, addressBytes(at.address)],
    [last, addressBytes(at.address)],
    [
      3,
      [
        [1, portOf(at)],
        [2, portOf(at)],
      ],
    ],
  ];
}

const portOf = ({ port }: End): Uint8Array => half(port);

const familyOf = ({ address }: End): number => (address.includes(":") ? AF_INET6 : AF_INET);

/** Returns undefined if the entry is not among the wanted ones. */
function readDirect(entry: Uint8Array, wanted: Selection): DirectEntry | undefined {
  const attributes = attributesIn(entry, HEADER_BYTES);
  const status = attributes.get(STATUS)?.[3] ?? DST_NAT;
  const tuple = attributes.get(TUPLE_ORIGINAL);
  if ((status & wanted.mask) !== wanted.status || tuple === undefined) return undefined;
  const parts = attributesIn(tuple);
  const [ends, protocol] = [parts.get(1), parts.get(2)];
  if (ends === undefined || protocol === undefined) return undefined;
  const [at, ports] = [attributesIn(ends), attributesIn(protocol)];
  if (ports.get(1)?.[0] !== wanted.protocol) return undefined;
  const from = readEnd(at.get(1) ?? at.get(3), ports.get(2));
  const to = readEnd(at.get(2) ?? at.get(4), ports.get(3));
  return from && to && { from, to, attributes };
}

/** Decodes an address of 4 or 16 bytes, and a port in network byte order. */
export function readEnd(
  address: Uint8Array | undefined,
  port: Uint8Array | undefined,
): End | undefined {
  if (address === undefined) return undefined;
  const [high = 0, low = 0] = port ?? [];
  const sockaddr = new Uint8Array(SOCKADDR_BYTES);
  sockaddr[0] = address.length === 4 ? AF_INET : AF_INET6;
  sockaddr.set(address, address.length === 4 ? 4 : 8);
  return { address: readAddress(sockaddr, 0), port: (high << 8) | low };
}

function hasEnded({ attributes }: DirectEntry): boolean {
  const info = attributes.get(PROTOCOL_STATE);
  const tcp = info && attributesIn(info).get(1);
  return ENDED_STATES.includes((tcp && attributesIn(tcp).get(1)?.[0]) ?? ESTABLISHED);
}

/** Identifies an entry: its original tuple and zone, as encoded by the kernel. */
function nameOf({ attributes }: DirectEntry): number[] {
  const [tuple, zone] = [attributes.get(TUPLE_ORIGINAL), attributes.get(ZONE)];
  return [
    ...encode([TUPLE_ORIGINAL | NESTED, tuple ?? []]),
    ...(zone === undefined ? [] : encode([ZONE, zone])),
  ];
}
