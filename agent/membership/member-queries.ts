// The protocol by which a member fetches another host's own results without a config server
// (docs/design/gossip.md). Its owners decide when to query, and what a reply means.
//
//   hint  HOST                  HOST's results have changed
//   query [KEY] NONCE CLIENT    to the address that the server lists for HOST
//   reply [KEY] NONCE WORD...   to the address that the server lists for CLIENT
//
// A key names the subject of a query, and begins with its host. Any member can forge a hint, so it
// only causes queries. Only HOST learns the nonce, so only HOST can reply.
import type { Clock } from "#agent/base/clock.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { Roster } from "./roster.ts";

const NONCE_CHARS_MAX = 36;

export interface MemberQueriesConfig {
  readonly name: string;
  /** The words of a key in a message. 0: the key is only the host, and is not sent. */
  readonly keyWords: number;
  /** For each sender, client and key. A member must not flood another through this host. */
  readonly replies: Budget;
}

export interface MemberQueriesDeps {
  readonly clock: Clock;
  roster(): Roster | undefined;
  newNonce(): string;
  send(host: string, text: string): void;
  onHint(host: string, sender: string): void;
  /** The texts of this host's reply, which are read only within the budget. Undefined: no reply. */
  repliesTo(key: readonly string[]): Iterable<string> | undefined;
  /** One text of the reply to an open query. The query stays open until close(). */
  onReply(key: string, words: readonly string[]): void;
}

export class MemberQueries {
  readonly #config: MemberQueriesConfig;
  readonly #deps: MemberQueriesDeps;
  readonly #replies: KeyedRateLimiter;
  /** The open queries, in both directions. */
  readonly #nonceByKey = new Map<string, string>();
  readonly #keyByNonce = new Map<string, string>();

  constructor(config: MemberQueriesConfig, deps: MemberQueriesDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#replies = new KeyedRateLimiter(config.replies, deps.clock);
  }

  hint(member: string): void {
    this.#deps.send(member, `hint ${this.#config.name}`);
  }

  /** Opens a query, or repeats the open one with its nonce. */
  query(key: string): void {
    const { name, keyWords } = this.#config;
    const nonce = this.#nonceByKey.getOrInsertComputed(key, this.#deps.newNonce);
    this.#keyByNonce.set(nonce, key);
    const words = key.split(" ");
    this.#deps.send(words[0] ?? "", ["query", ...words.slice(0, keyWords), nonce, name].join(" "));
  }

  isOpen(key: string): boolean {
    return this.#nonceByKey.has(key);
  }

  /** Ignores further replies to the open query. */
  close(key: string): void {
    this.#keyByNonce.delete(this.#nonceByKey.get(key) ?? "");
    this.#nonceByKey.delete(key);
  }

  receive(text: string, sender: string): void {
    const [kind, ...words] = text.split(" ");
    const [nonce = "", ...rest] = words.slice(this.#config.keyWords);
    const openKey = this.#keyByNonce.get(nonce);
    if (kind === "hint") this.#deps.onHint(words[0] ?? "", sender);
    else if (kind === "reply" && openKey !== undefined) this.#deps.onReply(openKey, rest);
    else if (kind === "query")
      this.#reply(words.slice(0, this.#config.keyWords), nonce, rest[0] ?? "", sender);
  }

  #reply(key: readonly string[], nonce: string, client: string, sender: string): void {
    if (nonce.length > NONCE_CHARS_MAX || this.#deps.roster()?.get(client) === undefined) return;
    const texts = this.#deps.repliesTo(key);
    if (texts === undefined || this.#replies.take(`${sender} ${client} ${key}`) > 0) return;
    for (const text of texts) this.#deps.send(client, ["reply", ...key, nonce, text].join(" "));
  }
}
