// Reads the flags, chains, rule comments and set names of an nftables table over netlink
// (linux/netfilter/nf_tables.h), in cases where nft is slow. To print a cgroup rule, nft searches
// /sys/fs/cgroup for the cgroup's id, and scans all of it if the cgroup is gone. With thousands of
// cgroups a listing takes many seconds.
import type { ChainBase } from "#agent/io/nft-listing.ts";
import { attributesIn, encode, HEADER_BYTES, message, netfilterSocket, text } from "./netfilter.ts";
import {
  forEachAttribute,
  type NetlinkSocket,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_ERROR,
} from "./socket.ts";

const GET_TABLES = (10 << 8) | 1;
const GET_CHAINS = (10 << 8) | 4;
const GET_RULES = (10 << 8) | 7;
const GET_SETS = (10 << 8) | 10;
/** A transaction interrupted the dump, so it may have gaps. */
const NLM_F_DUMP_INTR = 0x10;
/** Offset of the errno in that message, after struct nlmsghdr. */
const ERRNO_AT = 16;
const INET = 1;
/** The first attribute of tables, chains, rules and sets alike. */
const TABLE = 1;
const TABLE_FLAGS = 2;
const TABLE_IS_DORMANT = 1;
const CHAIN = { name: 3, hook: 4, policy: 5, type: 7 } as const;
const HOOK = { number: 1, priority: 2 } as const;
/** By number (linux/netfilter.h). */
const HOOK_NAMES = ["prerouting", "input", "forward", "output", "postrouting", "ingress"];
const NF_DROP = 0;
const RULE = { chain: 2, expressions: 4, userData: 7 } as const;
const SET = { name: 2, flags: 3 } as const;
const SET_IS_ANONYMOUS = 1;
const SOCKET_CGROUPV2 = 3;
const COMMENT = 0;

const REQUEST_BYTES = 1_024;
/** Maximum size of one datagram of a dump. */
const RESPONSE_BYTES = 32_768;
const TRIES_MAX = 5;

export interface TableOutline {
  readonly isDormant: boolean;
  /** By chain; undefined for a chain without a hook. */
  readonly bases: ReadonlyMap<string, ChainBase | undefined>;
  /** Comments of each chain's rules, in order; empty for a rule without one. */
  readonly chains: ReadonlyMap<string, readonly string[]>;
  readonly setNames: readonly string[];
}

type Attributes = ReadonlyMap<number, Uint8Array>;

let opened: NetlinkSocket | undefined;

function ownSocket(): NetlinkSocket {
  opened ??= netfilterSocket(REQUEST_BYTES, RESPONSE_BYTES);
  return opened;
}

export const queryOwnSocket = (request: Buffer): readonly Buffer[] =>
  queryKernel(request, ownSocket());

/**
 * `table` is an inet table in this process's network namespace. Returns undefined if it has no
 * cgroup rule, or the kernel does not respond.
 */
export function readCgroupTable(table: string): TableOutline | undefined {
  const rules = dump(GET_RULES, table);
  if (rules?.some(matchesCgroup) !== true) return undefined;
  const [own] = dump(GET_TABLES, table) ?? [];
  const [allChains, sets] = [dump(GET_CHAINS, table), dump(GET_SETS, table)];
  if (own === undefined || allChains === undefined || sets === undefined) return undefined;
  const isDormant = ((numberOf(own.get(TABLE_FLAGS)) ?? 0) & TABLE_IS_DORMANT) !== 0;
  const bases = new Map(allChains.map((one) => [textOf(one.get(CHAIN.name)), baseOf(one)]));
  const chains = new Map([...bases.keys()].map((name) => [name, [] as string[]]));
  for (const rule of rules)
    chains.get(textOf(rule.get(RULE.chain)))?.push(commentIn(rule.get(RULE.userData)));
  const named = sets.filter((set) => ((set.get(SET.flags)?.at(-1) ?? 0) & SET_IS_ANONYMOUS) === 0);
  return { isDormant, bases, chains, setNames: named.map((set) => textOf(set.get(SET.name))) };
}

function baseOf(chain: Attributes): ChainBase | undefined {
  const nested = chain.get(CHAIN.hook);
  if (nested === undefined) return undefined;
  const hook = attributesIn(nested);
  return {
    type: textOf(chain.get(CHAIN.type)),
    hook: HOOK_NAMES[numberOf(hook.get(HOOK.number)) ?? -1] ?? "unknown",
    priority: numberOf(hook.get(HOOK.priority)) ?? Number.NaN,
    policy: numberOf(chain.get(CHAIN.policy)) === NF_DROP ? "drop" : "accept",
  };
}

/** Returns undefined if the kernel rejected the request or the response is incomplete. */
export function dump(
  type: number,
  table: string,
  query = queryOwnSocket,
): readonly Attributes[] | undefined {
  const request = message(type, NLM_F_REQUEST | NLM_F_DUMP, INET, encode([TABLE, text(table)]));
  return dumpMessages(() => query(request))
    ?.map((one) => attributesIn(one, HEADER_BYTES))
    .filter((one) => textOf(one.get(TABLE)) === table); // not every kernel filters
}

/** Like dump(), for any request. `query` sends it. */
export function dumpMessages(query: () => readonly Buffer[]): readonly Buffer[] | undefined {
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    const responses = query();
    // Messages after an error are the rest of an earlier dump.
    if (responses.some((one) => one.readUInt16LE(4) === NLMSG_ERROR)) continue;
    const last = responses.at(-1);
    const isWhole = last?.readUInt16LE(4) === NLMSG_DONE && last.readInt32LE(ERRNO_AT) === 0;
    if (!isWhole) return undefined;
    if (responses.some((one) => (one.readUInt16LE(6) & NLM_F_DUMP_INTR) !== 0)) continue;
    return responses.slice(0, -1);
  }
  return undefined;
}

/**
 * Returns all messages of the response. The kernel queues each datagram of a dump during the
 * preceding call, so an empty queue marks the end.
 */
export function queryKernel(request: Buffer, socket: NetlinkSocket): readonly Buffer[] {
  const { bytes } = socket;
  const responses: Buffer[] = [];
  socket.send(request);
  while (socket.receiveMessages((at, end) => responses.push(Buffer.from(bytes.subarray(at, end)))));
  return responses;
}

/**
 * The data of a rule's expressions with this name. Expressions are a list whose attributes all have
 * the same type. Each holds a name (1) and data (2).
 */
export function expressionsOf(rule: Attributes, name: string): Uint8Array[] {
  const list = rule.get(RULE.expressions) ?? new Uint8Array();
  const found: Uint8Array[] = [];
  forEachAttribute(list, 0, list.length, (_, start, end) => {
    const expression = attributesIn(list.subarray(start, end));
    const data = expression.get(2);
    if (data !== undefined && textOf(expression.get(1)) === name) found.push(data);
  });
  return found;
}

/** A socket expression's data starts with its key (1). */
const matchesCgroup = (rule: Attributes): boolean =>
  expressionsOf(rule, "socket").some(
    (data) => attributesIn(data).get(1)?.at(-1) === SOCKET_CGROUPV2,
  );

/** A rule's user data are entries of a type, a length and a value (libnftnl's udata.h). */
function commentIn(data: Uint8Array = new Uint8Array()): string {
  for (let at = 0; at + 2 <= data.length; ) {
    const end = at + 2 + (data[at + 1] as number);
    if (data[at] === COMMENT) return textOf(data.subarray(at + 2, end));
    at = end;
  }
  return "";
}

export const numberOf = (bytes: Uint8Array | undefined): number | undefined =>
  bytes?.length === 4 ? Buffer.from(bytes).readInt32BE() : undefined;

/** Decodes a string without its terminating zero. */
export const textOf = (bytes: Uint8Array | undefined): string =>
  Buffer.from(bytes?.subarray(0, -1) ?? []).toString();
