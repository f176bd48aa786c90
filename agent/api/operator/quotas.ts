// The use of mesh-wide rate limits, for `meshctl policy quota` and the dashboard.

/** The query of GET /v1/quotas. Each value is a text that the name must contain. */
export interface QuotasQuery {
  readonly limit?: string | undefined;
  readonly consumer?: string | undefined;
}

export interface QuotaRow {
  /** `NAMESPACE/RATELIMIT:LIMIT` */
  readonly limit: string;
  /** As in the policy: "1000/30d". */
  readonly rate: string;
  readonly isDryRun: boolean;
  /** The bucket's key, with a header's value as its hash. Names in parentheses are not keys. */
  readonly consumer: string;
  /** Tokens missing from the full bucket, including those that hosts hold. */
  readonly used: number;
  readonly remaining: number;
  /** The average of the last seconds. */
  readonly tokensPerSecond: number;
  /** Requests over the limit, since the current leader has tracked this bucket. */
  readonly denied: number;
  /** Hosts that have recently requested tokens. */
  readonly hosts: number;
  readonly fullInMs: number;
}

/** The response is 503 `quota_unavailable` while no server leads. */
export interface QuotasResponse {
  /** By limit, and then the most used first. */
  readonly rows: readonly QuotaRow[];
  /** Sentences about rows that are omitted or hidden. */
  readonly notes: readonly string[];
}
