// Lists and deletes nftables tables, iptables-nft chains and ipsets over netlink
// (linux/netfilter/nf_tables.h, ipset/ip_set.h). The kernel keeps these objects when nft, iptables or
// ipset is uninstalled.
import {
  type Attribute,
  attributesIn,
  encode,
  firstError,
  HEADER_BYTES,
  message,
  netfilterSocket,
  text,
  transaction,
  word,
} from "./netfilter.ts";
import { dumpMessages, expressionsOf, numberOf, queryKernel, textOf } from "./nft-outline.ts";
import { type NetlinkSocket, NLM_F_DUMP, NLM_F_REQUEST } from "./socket.ts";

const NFTABLES = 10 << 8;
const [GET_TABLES, DELETE_TABLE] = [NFTABLES | 1, NFTABLES | 2];
const [GET_CHAINS, DELETE_CHAIN] = [NFTABLES | 4, NFTABLES | 5];
const [GET_RULES, DELETE_RULES] = [NFTABLES | 7, NFTABLES | 8];
const GET_GENERATION = NFTABLES | 16;
const [DESTROY_IPSET, LIST_IPSETS] = [(6 << 8) | 3, (6 << 8) | 7];
/** The first attribute of tables, chains and rules alike. */
const TABLE = 1;
const TABLE_OWNER = 7;
const CHAIN_NAME = 3;
const RULE = { chain: 2, handle: 3 } as const;
const IPSET_PROTOCOL: Attribute = [1, Uint8Array.of(6)];
const IPSET_NAME = 2;
const IPSET_NAMES_ONLY: Attribute = [0x4000 | 6, word(2)];
const ANY_FAMILY = 0;
const FAMILIES = { inet: 1, ip: 2, arp: 3, netdev: 5, bridge: 7, ip6: 10 } as const;
/** For a transaction, and for one datagram of a dump. */
const BUFFER_BYTES = 32_768;
const EIO = 5;

type Family = keyof typeof FAMILIES;

export interface KernelTable {
  readonly family: Family;
  readonly table: string;
  /** The netlink port of the only process that may change it. The table ends with that process. */
  readonly owner?: number | undefined;
}

export interface KernelChain extends KernelTable {
  readonly name: string;
}

/** A list is undefined if the kernel did not complete it. A change returns 0 or an errno. */
export class NetfilterObjects {
  #socket: NetlinkSocket | undefined;

  tables(): readonly KernelTable[] | undefined {
    return this.#dumpNft(GET_TABLES, ANY_FAMILY)?.map(({ family, table, all }) => ({
      family,
      table,
      owner: numberOf(all.get(TABLE_OWNER)),
    }));
  }

  /** In one transaction. */
  deleteTables(tables: readonly KernelTable[]): number {
    return this.#change(transaction(...tables.map((one) => deletion(DELETE_TABLE, one))));
  }

  chains(family: Family): readonly KernelChain[] | undefined {
    return this.#dumpNft(GET_CHAINS, FAMILIES[family])?.map(({ table, all }) => ({
      family,
      table,
      name: textOf(all.get(CHAIN_NAME)),
    }));
  }

  /** Deletes the chains and all jumps to them, in one transaction. */
  deleteChains(family: Family, chains: readonly KernelChain[]): number {
    const rules = this.#dumpNft(GET_RULES, FAMILIES[family]);
    if (rules === undefined) return EIO;
    const jumps = rules.flatMap(({ table, all }) => {
      const [from, handle, to] = [all.get(RULE.chain), all.get(RULE.handle), targetOf(all)];
      const isDeleted = (name: string): boolean =>
        chains.some((chain) => chain.table === table && chain.name === name);
      if (!from || !handle || !isDeleted(to) || isDeleted(textOf(from))) return [];
      return deletion(DELETE_RULES, { family, table }, [RULE.chain, from], [RULE.handle, handle]);
    });
    const flushes = chains.map((one) => deletion(DELETE_RULES, one, [RULE.chain, text(one.name)]));
    const rest = chains.map((one) => deletion(DELETE_CHAIN, one, [CHAIN_NAME, text(one.name)]));
    return this.#change(transaction(...jumps, ...flushes, ...rest));
  }

  /** Empty also if the kernel has no ipsets, or denies access. */
  ipsets(): readonly string[] {
    const listed = this.#dump(LIST_IPSETS, ANY_FAMILY, [IPSET_PROTOCOL, IPSET_NAMES_ONLY]) ?? [];
    return listed.map((one) => textOf(attributesIn(one, HEADER_BYTES).get(IPSET_NAME)));
  }

  destroyIpset(name: string): number {
    const body = [...encode(IPSET_PROTOCOL), ...encode([IPSET_NAME, text(name)])];
    return this.#change(message(DESTROY_IPSET, NLM_F_REQUEST, ANY_FAMILY, body));
  }

  get #opened(): NetlinkSocket {
    this.#socket ??= netfilterSocket(BUFFER_BYTES, BUFFER_BYTES);
    return this.#socket;
  }

  #dump(type: number, family: number, body: readonly Attribute[] = []) {
    const request = message(type, NLM_F_REQUEST | NLM_F_DUMP, family, body.flatMap(encode));
    return dumpMessages(() => queryKernel(request, this.#opened));
  }

  /** Empty if the kernel has no nftables, or denies access. It then also reports no generation. */
  #dumpNft(type: number, family: number) {
    const hasNftables = (): boolean =>
      this.#change(message(GET_GENERATION, NLM_F_REQUEST, 0, [])) === 0;
    return (this.#dump(type, family) ?? (hasNftables() ? undefined : []))?.flatMap((one) => {
      const all = attributesIn(one, HEADER_BYTES);
      const named = (Object.keys(FAMILIES) as Family[]).filter((it) => FAMILIES[it] === one[16]);
      return named.map((name) => ({ family: name, table: textOf(all.get(TABLE)), all }));
    });
  }

  #change(messages: Uint8Array): number {
    const socket = this.#opened;
    const isSent = socket.send(messages);
    const error = firstError(() => socket.receive(), socket.words.subarray(socket.responseAt >> 2));
    return isSent ? error : EIO;
  }
}

function deletion(type: number, { family, table }: KernelTable, ...more: Attribute[]): Buffer {
  const body = [...encode([TABLE, text(table)]), ...more.flatMap(encode)];
  return message(type, NLM_F_REQUEST, FAMILIES[family], body);
}

/** The chain that a rule enters, or "". The data (2) of `immediate` hold a verdict (2) with a chain (2). */
function targetOf(rule: ReadonlyMap<number, Uint8Array>): string {
  const inner = (bytes: Uint8Array | undefined) => bytes && attributesIn(bytes).get(2);
  return textOf(inner(inner(inner(expressionsOf(rule, "immediate").at(-1)))));
}
