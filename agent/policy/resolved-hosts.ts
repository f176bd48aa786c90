// Messages between an agent's threads about DNS resolution of endpoint host names. One data thread
// resolves a name, the main thread caches the last good result, and all threads dial its addresses.

export type ResolutionEvent =
  | {
      readonly is: "resolved";
      readonly name: string;
      /** IPv4 first, each family in the order of its response. Empty: the name has no addresses. */
      readonly addresses: readonly string[];
      /** Forbidden addresses that were dropped, each with the reason. */
      readonly refused: readonly string[];
      readonly ttlSeconds: number;
      readonly resolver: string;
    }
  | { readonly is: "failed"; readonly name: string; readonly reason: string }
  /** The name is no longer in use. */
  | { readonly is: "unused"; readonly name: string };

/** The resolution of one name, as sent to all threads. */
export interface ResolvedHost {
  readonly name: string;
  /**
   * Addresses by position. An address keeps its position, and therefore its counters, across
   * responses. Undefined: the name is no longer resolved.
   */
  readonly positions: readonly (string | undefined)[] | undefined;
  /** The address that a LOGICAL_DNS endpoint uses. */
  readonly first: string | undefined;
}
