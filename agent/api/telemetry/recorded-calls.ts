// An agent's record of distinct calls, which the config server replays to predict the effect of a
// change (ADR 129). It holds no query, no body, and no header value except the host.

/** Limits of one data thread, and of an agent's reply. */
export const CALL_GROUPS_MAX = 1_024;
export const RECORDED_REQUESTS_MAX = 4_096;
/** A call leaves the record this long after it was last seen. That covers a monthly job. */
export const CALL_RETENTION_MS = 35 * 86_400_000;
/** The main thread collects the data threads' calls, and stores the record, at least this often. */
export const CALL_STORE_INTERVAL_MS = 3_600_000;

/** Other values are not recorded. None has a character that a policy or a terminal interprets. */
export const RECORDED_METHOD = /^[A-Z-]{1,20}$/;
export const RECORDED_NAME = /^[\w.:[\]-]{0,253}$/;
export const RECORDED_IDENTITY = /^spiffe:\/\/[\w./-]{1,512}$/;
