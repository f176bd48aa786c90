// Computes the hash for a DestinationRule's consistentHash from a client or a request. Undefined
// means that there is nothing to hash, so any endpoint may be used, as in Envoy.
import { isLoopback, isVirtual } from "#agent/base/net/ip-text.ts";
import type { HashBy } from "#agent/policy/clusters.ts";
import { cookiesNamed } from "#agent/policy/jwt/token-locations.ts";
import { queryValueOf } from "#agent/policy/lookup/query-values.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { keyHash } from "#agent/resilience/consistent-hash.ts";

function valueIn(
  head: RequestHead,
  by: Exclude<HashBy, { readonly is: "source_ip" }>,
): string | undefined {
  if (by.is === "header") return head.joined(by.name);
  return by.is === "query" ? queryValueOf(head.target, by.name) : cookiesNamed(head, by.name)[0];
}

export class HashKey {
  readonly #by: HashBy;
  readonly #hostAddress: string;

  /** `hostAddress` is hashed for clients that have only a loopback address. */
  constructor(by: HashBy, hostAddress: string) {
    this.#by = by;
    this.#hostAddress = hostAddress;
  }

  /** Returns the hash for a TCP connection or a UDP flow. */
  ofSource(address: string): number | undefined {
    if (this.#by.is !== "source_ip") return undefined;
    // These source addresses are the same on every host.
    const isOfNoHost = isLoopback(address) || isVirtual(address);
    return keyHash(isOfNoHost ? this.#hostAddress : address);
  }

  ofRequest(head: RequestHead, source: { readonly peerAddress: string }): number | undefined {
    const by = this.#by;
    if (by.is === "source_ip") return this.ofSource(source.peerAddress);
    const value = valueIn(head, by);
    return value === undefined ? undefined : keyHash(value);
  }

  /**
   * Generates an affinity cookie for a client that has none. Returns its hash and Set-Cookie field,
   * or undefined if the rule sets no cookie. As in Envoy, the value depends on the connection, so
   * that a page's first requests reach one endpoint.
   */
  newCookie(
    address: string,
    port: number,
  ): { readonly hash: number; readonly field: string } | undefined {
    const by = this.#by;
    if (by.is !== "cookie" || by.sets === undefined) return undefined;
    const hex = (text: string): string => (keyHash(text) >>> 0).toString(16).padStart(8, "0");
    const value = hex(`${this.#hostAddress} ${address} ${port}`) + hex(`${port} ${address}`);
    return { hash: keyHash(value), field: `set-cookie: ${by.name}="${value}"; ${by.sets}\r\n` };
  }
}
