// The kernel queries that the redirect's DriftDetector makes once a second, without starting a
// process.
import { LegacyTables } from "./legacy-tables.ts";
import { isTransaction, NetfilterSocket } from "./netfilter.ts";
import { AsyncNetfilterSocket } from "./netfilter-async.ts";
import { type NftObject, NftSocket, type NftTable, type TableState } from "./nft-socket.ts";
import { RouteSocket } from "./route-socket.ts";

export class KernelRules {
  readonly #nft = new NftSocket();
  readonly #routes = new RouteSocket();
  readonly #legacy = new LegacyTables();
  readonly #ipsets = new NetfilterSocket();
  readonly #transactions = new AsyncNetfilterSocket();
  /** Number of transactions made by send(). */
  #own = 0;

  /** See NetfilterSocket and AsyncNetfilterSocket. */
  send(messages: Uint8Array): number {
    if (!isTransaction(messages)) return this.#ipsets.send(messages);
    const error = this.#transactions.send(messages);
    if (error === 0) this.#own++;
    return error;
  }

  /**
   * Changes whenever nftables is modified, except by send(). Undefined if the kernel does not
   * report it.
   */
  generation(): number | undefined {
    const generation = this.#nft.generation();
    return generation === undefined ? undefined : (generation - this.#own) >>> 0;
  }

  /**
   * Returns a function whose result changes with generation(), these counters and the sizes of
   * these ipsets. The result is undefined if the kernel does not respond.
   */
  fingerprint(counters: readonly NftObject[], ipsets: readonly string[]): () => number | undefined {
    const read = this.#nft.fingerprint(counters, ipsets);
    return () => read(this.#own);
  }

  /** See NftSocket. */
  packets(counters: readonly NftObject[]): readonly (number | undefined)[] {
    return this.#nft.packets(counters);
  }

  /** See NftSocket. */
  chainState(chain: NftObject): string | undefined {
    return this.#nft.chainState(chain);
  }

  hasChain(chain: NftObject): boolean {
    return this.#nft.hasChain(chain);
  }

  /** See NftSocket. */
  tableState(table: NftTable): TableState | undefined {
    return this.#nft.tableState(table);
  }

  /** See NftSocket. */
  resetQuota(quota: NftObject): void {
    this.#nft.resetQuota(quota);
  }

  /** See NftSocket. */
  elementsOfIpset(name: string): number | undefined {
    return this.#nft.elementsOfIpset(name);
  }

  /**
   * Total number of rules in a legacy iptables table, including those of other programs. Undefined
   * if the table does not exist.
   */
  legacyEntries(family: "ip" | "ip6", table: string): number | undefined {
    return this.#legacy.entries(family, table);
  }

  /** Counts our routes and routing rules. */
  routes(): readonly number[] {
    return this.#routes.count();
  }
}
