// Operations on iptables' tables in nftables that neither iptables nor nft offers
// (linux/netfilter/nf_tables.h). They act in this process's network namespace.
import { encode, message, NetfilterSocket, text, transaction } from "./netfilter.ts";
import { FAMILY, NftSocket, type NftTable } from "./nft-socket.ts";
import { NLM_F_REQUEST } from "./socket.ts";

const DELETE_TABLE = (10 << 8) | 2;
const DELETE_CHAIN = (10 << 8) | 5;
/** The deletion fails with EBUSY if the object has content (Linux 4.14). */
const NLM_F_NONREC = 0x100;
const TABLE_NAME = 1;
const CHAIN_NAME = 3;

const queries = new NftSocket();
const changes = new NetfilterSocket();

/** False if the table does not exist. */
export const isDormant = (table: NftTable): boolean =>
  queries.tableState(table)?.isDormant ?? false;

/**
 * Deletes the chains and their table in one transaction. Changes nothing and returns false if a
 * chain has a rule, or the table has other content.
 */
export function deleteEmptyTable({ family, table }: NftTable, chains: readonly string[]): boolean {
  const inTable = encode([TABLE_NAME, text(table)]);
  const deletion = (type: number, body: readonly number[]): Buffer =>
    message(type, NLM_F_REQUEST | NLM_F_NONREC, FAMILY[family], body);
  const ofChains = chains.map((name) =>
    deletion(DELETE_CHAIN, [...inTable, ...encode([CHAIN_NAME, text(name)])]),
  );
  return changes.send(transaction(...ofChains, deletion(DELETE_TABLE, inTable))) === 0;
}
