// When credentials are renewed, and when their expiry needs attention. Each threshold depends on the
// credential's own lifetime, so that a fresh one never warns. docs/monitoring/alerts.yml repeats them.

/** How long before its expiry a credential warns: its last quarter, but at most `maxMs`. */
export const warningPeriodMs = (lifetimeMs: number, maxMs: number): number =>
  Math.min(lifetimeMs / 4, maxMs);

const DAY_MS = 86_400_000;

/** The upper bound of `--certificate-lifetime`. Every revocation is listed for at least this long. */
export const LEAF_LIFETIME_MAX_MS = 7 * DAY_MS;

/**
 * The age from which a mesh certificate is renewed: half of its lifetime, but at most 12 hours. All
 * further lifetime thus adds to the time that the mesh lasts without a server.
 */
export const renewalAgeMs = (lifetimeMs: number): number => Math.min(lifetimeMs, DAY_MS) / 2;

/** A mesh certificate with less time left has missed its renewal, whatever the jitter was. */
export const overdueLeftMs = (lifetimeMs: number): number =>
  lifetimeMs - 1.4 * renewalAgeMs(lifetimeMs);
