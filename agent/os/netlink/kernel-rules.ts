// What the redirect's watch asks the kernel about once a second, without starting a program.
import { LegacyTables } from "./legacy-tables.ts";
import { isTransaction, NetfilterSocket } from "./netfilter.ts";
import { AsyncNetfilterSocket } from "./netfilter-async.ts";
import { type NftObject, NftSocket } from "./nft-socket.ts";
import { RouteSocket } from "./route-socket.ts";

export class KernelRules {
  readonly #nft = new NftSocket();
  readonly #routes = new RouteSocket();
  readonly #legacy = new LegacyTables();
  readonly #ipsets = new NetfilterSocket();
  readonly #transactions = new AsyncNetfilterSocket();
  /** Transactions by tell(). */
  #own = 0;

  /** See NetfilterSocket and NetfilterAside. */
  send(messages: Uint8Array): number {
    if (!isTransaction(messages)) return this.#ipsets.send(messages);
    const error = this.#transactions.send(messages);
    if (error === 0) this.#own++;
    return error;
  }

  /** Changes when a program changes tables of nftables, but not by tell(). Undefined: the kernel does not say. */
  generation(): number | undefined {
    const generation = this.#nft.generation();
    return generation === undefined ? undefined : (generation - this.#own) >>> 0;
  }

  /** Returns a function whose result changes with generation(), with these counters and with the sizes of these ipsets. Undefined: the kernel does
   *  not say. */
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

  /** See NftSocket. */
  isDormant(table: string): boolean {
    return this.#nft.isDormant(table);
  }

  /** See NftSocket. */
  resetQuota(quota: NftObject): void {
    this.#nft.resetQuota(quota);
  }

  /** See NftSocket. */
  elementsOfIpset(name: string): number | undefined {
    return this.#nft.elementsOfIpset(name);
  }

  /** How many rules a table of legacy iptables has, everybody's. Undefined: there is no such table. */
  legacyEntries(family: "ip" | "ip6", table: string): number | undefined {
    return this.#legacy.entries(family, table);
  }

  /** How many routes and routing rules of ours there are. */
  routes(): readonly number[] {
    return this.#routes.count();
  }
}
