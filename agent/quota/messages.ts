// The messages of mesh-wide rate limits: between a data thread and the main thread, and between an
// agent and the leading config server. See docs/design/quotas.md.

export const BATCH_REQUESTS_MAX = 256;
export const KEY_CHARS_MAX = 320;
/** Maximum tokens that a host holds for one key. The token table stores them in 23 bits. */
export const TOKENS_MAX = 2 ** 23 - 1;
/** An agent sends at most one token request in this time, on average. */
export const REQUEST_GAP_MS = 0.25;
/** The key of the bucket that all keys share for which an agent or the server has no capacity. */
export const OVERFLOW_KEY = "(overflow)";

/** An agent sends a JSON list of these. An empty list is a heartbeat. */
export interface TokenRequest {
  readonly id: number;
  /** `NAMESPACE/RATELIMIT:LIMIT` */
  readonly limit: string;
  readonly key: string;
  /** Tokens for waiting requests and unpaid costs. */
  readonly needed: number;
  /** Further tokens, for expected requests. */
  readonly prefetch: number;
  readonly returned: number;
  /** Tokens that the host keeps after this return. */
  readonly kept: number;
  /** Tokens that the host's demand needs in an outage (lease.ts). Absent: it wants no lease. */
  readonly lease?: number | undefined;
  /** Requests over the limit since the last report. Only for display. */
  readonly denied: number;
}

export interface Grant {
  readonly tokens: number;
  /** Tokens that the host may keep without demand. */
  readonly lease: number;
  /** Tokens left in the server's bucket and in other hosts' leases. */
  readonly remaining: number;
  /** 0, or the time until the bucket may have more tokens for this host. */
  readonly retryMs: number;
}

/** Without a grant, the server does not know the limit for this host, or cannot store its use. */
export interface TokenResponse {
  readonly id: number;
  readonly grant?: Grant | undefined;
}

export type QuotaServerMessage =
  /** The leader sends one at the start of a connection, and at least one for each list. */
  | { readonly responses: readonly TokenResponse[] }
  /** The URLs of the leader, if known. The sender then closes the connection. */
  | { readonly leader: readonly string[] };

export type Verdict = "granted" | "denied" | "unavailable";

/** One bucket of a limit. `client` caused its use, and is charged for its entry in the table. */
export interface BucketName {
  readonly limit: string;
  readonly key: string;
  readonly client: string;
}

/** An entry of the token table. The generation changes when the entry is released. */
export interface EntryRef {
  readonly index: number;
  readonly generation: number;
}

export type QuotaFromThread =
  /** The reply is a QuotaToThread with this id. */
  | { readonly is: "acquire"; readonly id: number; readonly bucket: BucketName }
  /** Negative tokens are a refund. */
  | { readonly is: "charge"; readonly tokens: number; readonly bucket: BucketName }
  /** The entry's tokens have fallen to its low-water mark. */
  | { readonly is: "low"; readonly index: number };

export interface QuotaToThread {
  readonly id: number;
  readonly verdict: Verdict;
  readonly entry?: EntryRef | undefined;
  /** The token table, in the first reply to a thread. */
  readonly memory?: SharedArrayBuffer | undefined;
}
